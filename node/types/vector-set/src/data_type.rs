//! Connects [`VectorSet`] to the node.
//!
//! A copy goes from the last element to the first, which misses none when a removal moves one. Its position is
//! [`COPY_END`] minus the number of elements that remain.

use crate::change::Change;
use crate::rdb;
use crate::set::{Element, VectorSet};
use crate::shape::Quantization;
use capstan_node_datatype::checksum::{in_any_order, in_order};
use capstan_node_datatype::memory::Relocator;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{FormatError, Owner};
use capstan_node_datatype::{DataType, Descriptor, Done, NoCommand, Place, SendCommand, Stored};
use std::ops::Range;

const COPY_END: u64 = 1 << 32;
/// With its links, an element takes as long to dump or to copy as this many of another type.
const ELEMENT_WEIGHT: usize = 32;

impl VectorSet {
    pub(crate) fn apply_change(&mut self, change: Change<'_>) -> Option<Done> {
        Some(match change {
            Change::Add { shape, links, input, name } if shape == self.shape => {
                let (vector, scale) = shape.encode(&self.matrix, input)?;
                let (vertices_before, vertex) = (self.graph.vector_count(), self.graph.insert(&vector));
                if self.graph.vector_count() > vertices_before
                    || links.top_layer() > self.graph.top_layer(vertex)
                {
                    self.graph.adopt_stored_links(vertex, links);
                    self.graph.add_back_links(vertex);
                }
                self.graph.relink_one();
                self.put(name, vertex, scale)
            }
            Change::CopyElement { scale, links, vector, name, attributes }
                if vector.len() == self.shape.space().vector_bytes()
                    && (self.shape.quantization == Quantization::Int8 || scale.range.to_bits() == 0) =>
            {
                let vertex = self.graph.insert(vector);
                if self.graph.is_pending(vertex) {
                    self.graph.adopt_copied_links(vertex, links);
                }
                self.put(name, vertex, scale);
                self.set_attributes(name, attributes)
            }
            Change::SetAttributes { name, attributes } => self.set_attributes(name, attributes),
            Change::Remove { name } => self.remove(name),
            Change::EndCopy { element_count } => {
                if self.elements().len() == element_count as usize {
                    self.graph.finish_copy();
                }
                Done::Changed
            }
            Change::Create { .. } | Change::Add { .. } | Change::CopyElement { .. } => return None,
        })
    }
}

impl DataType for VectorSet {
    const DESCRIPTOR: &'static Descriptor = &crate::VECTOR_SET;
    /// `None` for a blank value.
    type View<'a> = Option<&'a Self>;
    type Change<'a> = Change<'a>;

    fn view(stored: Stored<'_, Self>) -> Option<&Self> {
        stored.large()
    }

    fn is_empty(set: Option<&Self>) -> bool {
        Self::len(set) == 0
    }

    fn len(set: Option<&Self>) -> usize {
        set.map_or(0, |set| set.elements().len() * ELEMENT_WEIGHT)
    }

    fn memory(&self) -> usize {
        self.memory_bytes()
    }

    fn relocate(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        self.relocate_elements(from as usize, relocator)
    }

    fn encode(change: Change<'_>, out: &mut Vec<u8>) -> u8 {
        change.encode(out)
    }

    fn decode(op: u8, bytes: &[u8]) -> Option<Change<'_>> {
        Change::decode(op, bytes)
    }

    fn creates(change: Change<'_>) -> bool {
        matches!(change, Change::Create { .. })
    }

    fn apply(mut place: Place<'_, Self>, change: Change<'_>) -> Done {
        if let Change::Create { shape, matrix } = change {
            place.set_large(Self::new(shape, matrix));
            return Done::Changed;
        }
        place.large_mut().and_then(|set| set.apply_change(change)).unwrap_or(Done::Nothing)
    }

    fn end(_: Option<&Self>) -> u64 {
        COPY_END
    }

    fn describe(
        set: Option<&Self>,
        positions: Range<u64>,
        bytes: usize,
        each: &mut dyn FnMut(Change<'_>),
    ) -> Option<u64> {
        let (set, mut buffer, mut described) = (set?, Vec::new(), 0);
        if positions.start == 0 {
            each(Change::Create { shape: set.shape, matrix: &set.matrix });
        }
        let remaining = set.elements().len().min(COPY_END.saturating_sub(positions.start) as usize);
        for (position, Element { name, attributes, scale, vertex }) in
            set.elements()[..remaining].iter().enumerate().rev()
        {
            buffer.clear();
            let (vector, links) =
                (&*set.graph.vector(*vertex), set.graph.write_copied_links(*vertex, &mut buffer));
            each(Change::CopyElement { scale: *scale, links, vector, name, attributes });
            described += links.bytes().len() + vector.len() + name.len() + attributes.len();
            if described >= bytes && position > 0 {
                return Some(COPY_END - position as u64);
            }
        }
        // A checkpoint may copy a set that is itself half copied.
        if !set.graph.has_absent() {
            each(Change::EndCopy { element_count: set.elements().len() as u32 });
        }
        None
    }

    fn write_rdb(set: Option<&Self>, _: Owner<'_>, out: &mut Vec<u8>) {
        set.into_iter().for_each(|set| rdb::write(set, out));
    }

    fn read_rdb(input: &mut Input<'_>, _: u16, mut place: Place<'_, Self>) -> Result<(), FormatError> {
        rdb::read(input).map(|set| place.set_large(set))
    }

    fn commands(change: Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
        match change {
            // The first VADD creates the follower's set.
            Change::Create { .. } => {}
            Change::Add { shape, input, name, .. } => {
                let [dimensions, m] =
                    [shape.dimensions, shape.m].map(|number| number.to_string().into_bytes());
                let mut words = vec![b"VADD", key];
                words.extend(shape.reduced_from.iter().flat_map(|_| [b"REDUCE", &dimensions[..]]));
                words.extend([b"FP32", input, name, shape.quantization.option().as_bytes(), b"M", &m]);
                send(&words);
            }
            Change::SetAttributes { name, attributes } => send(&[b"VSETATTR", key, name, attributes]),
            Change::Remove { name } => send(&[b"VREM", key, name]),
            Change::CopyElement { .. } | Change::EndCopy { .. } => return Err(NoCommand),
        }
        Ok(())
    }

    fn checksum(set: Option<&Self>) -> u64 {
        let Some(set) = set else { return 0 };
        let elements =
            in_any_order(set.elements().iter().map(|Element { name, attributes, scale, vertex }| {
                in_order([&**name, attributes, &scale.to_bits().to_le_bytes(), &set.graph.vector(*vertex)])
            }));
        in_order([set.shape.to_bytes().as_flattened(), &set.matrix, &elements.to_le_bytes()])
    }
}
