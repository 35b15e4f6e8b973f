//! The RDB form of a vector set, which includes its graph.
//!
//! The header has the dimensions, the number of elements, quantisation + 256 × M, flags, and with REDUCE the input
//! dimensions and the matrix. An element has its name, its attributes if any element has some, its stored vector, and a
//! counted list of numbers: its id; its top layer, with a version in bits 24 to 31; for each layer the count and the
//! capacity of its links, their ids, and in version 1 the farthest one's position and distance; and its [`Scale`].
//!
//! Redis takes only a graph in which every link has a reverse one, and in which each element is a vertex. So the writer
//! adds the missing reverse links. Elements that share a vertex are chained, and also get its links, so that Redis can
//! remove any of them. The writer uses version 0, which needs no distances.
//!
//! An element that waits to be linked again has room for one link more than usual in its bottom layer.

use crate::set::VectorSet;
use crate::shape::{Quantization, Scale, Shape};
use capstan_hnsw::{LAYERS_MAX, VertexId};
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module::{read_text, read_unsigned, write_text, write_unsigned};
use capstan_node_datatype::rdb::{Foreign, FormatError};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};

const HAS_MATRIX: usize = 1;
const HAS_ATTRIBUTES: usize = 2;
/// The most reverse links that are added to a list. Redis refuses one with more than 16,384 links.
const REVERSE_LINKS_MAX: usize = 1024;
/// How many elements at each end of a chain link to a neighbour with a shorter chain.
const CHAIN_END_LEN: usize = 4;
const BAD_GRAPH: FormatError = FormatError::Corrupt("invalid graph in a vector set");

/// The differences between a set's graph and the written one.
#[derive(Default)]
struct ReverseLinks {
    /// By vertex and layer.
    added: BTreeMap<(VertexId, usize), Vec<VertexId>>,
    /// The links whose reverse does not fit, as source, target and layer.
    dropped: BTreeSet<(VertexId, VertexId, usize)>,
}

impl ReverseLinks {
    fn of(set: &VectorSet) -> Self {
        let (graph, mut links) = (&set.graph, Self::default());
        for (from, layer) in
            set.vertices().flat_map(|from| (0..=graph.top_layer(from)).map(move |layer| (from, layer)))
        {
            for to in graph.neighbours(from, layer).filter(|to| !graph.has_link(*to, from, layer)) {
                match links.added.entry((to, layer)).or_default() {
                    added if added.len() < REVERSE_LINKS_MAX => added.push(from),
                    _ => _ = links.dropped.insert((from, to, layer)),
                }
            }
        }
        links
    }

    /// The own links of `vertex` come first, so that a reader keeps those.
    fn written(&self, set: &VectorSet, vertex: VertexId, layer: usize) -> Vec<VertexId> {
        let own =
            set.graph.neighbours(vertex, layer).filter(|to| !self.dropped.contains(&(vertex, *to, layer)));
        own.chain(self.added.get(&(vertex, layer)).into_iter().flatten().copied()).collect()
    }
}

/// Returns the ranks in a neighbour's chain of `other_len` to which `rank` in a chain of `len` links. Equal ranks are
/// linked, and the last of the shorter chain stands in for those that it lacks. The relation is symmetric.
fn linked_ranks(rank: usize, len: usize, other_len: usize) -> impl Iterator<Item = usize> {
    let is_at_end = rank < CHAIN_END_LEN || rank + CHAIN_END_LEN >= len;
    let other_ends = (0..CHAIN_END_LEN.min(other_len))
        .chain(other_len.saturating_sub(CHAIN_END_LEN).max(CHAIN_END_LEN)..other_len);
    let counterpart = (rank < other_len || is_at_end).then_some(rank.min(other_len - 1));
    counterpart.into_iter().chain(other_ends.filter(move |other| rank + 1 == len && *other >= len))
}

/// Returns the capacity of a list with `count` links.
fn link_capacity(shape: Shape, layer: usize, count: usize, is_pending: bool) -> usize {
    if layer == 0 { count.max(2 * shape.m) + usize::from(is_pending) } else { count.max(shape.m) }
}

pub(crate) fn write(set: &VectorSet, out: &mut Vec<u8>) {
    let (shape, has_attributes) = (set.shape, set.attribute_count() > 0);
    let flags =
        shape.reduced_from.map_or(0, |_| HAS_MATRIX) | if has_attributes { HAS_ATTRIBUTES } else { 0 };
    let header = [shape.dimensions, set.elements().len(), shape.quantization as usize | shape.m << 8, flags];
    header.into_iter().chain(shape.reduced_from).for_each(|number| write_unsigned(out, number as u64));
    if shape.reduced_from.is_some() {
        write_text(out, &set.matrix);
    }
    let reverse_links = ReverseLinks::of(set);
    let mut chains = vec![Vec::new(); set.vertices().last().map_or(0, |last| last as usize + 1)];
    set.elements()
        .iter()
        .enumerate()
        .for_each(|(position, element)| chains[element.vertex as usize].push(position));
    for vertex in set.vertices() {
        let chain = &chains[vertex as usize];
        let layers = Vec::from_iter(
            (0..=set.graph.top_layer(vertex)).map(|layer| reverse_links.written(set, vertex, layer)),
        );
        for (rank, &position) in chain.iter().enumerate() {
            let element = &set.elements()[position];
            write_text(out, &element.name);
            if has_attributes {
                write_text(out, &element.attributes);
            }
            write_text(out, &set.graph.vector(vertex));
            // Ids start at 1.
            let mut numbers = vec![position + 1, layers.len() - 1];
            for (layer, neighbours) in layers.iter().enumerate() {
                let mut links = Vec::with_capacity(neighbours.len());
                for other in neighbours.iter().map(|neighbour| &chains[*neighbour as usize]) {
                    links.extend(linked_ranks(rank, chain.len(), other.len()).map(|rank| other[rank]));
                }
                // Steps of all powers of 4 keep the ends of a long chain within reach.
                for step in std::iter::successors(Some(1), |step| Some(step * 4))
                    .take_while(|step| *step < chain.len())
                {
                    links.extend(
                        [rank.wrapping_sub(step), rank + step].into_iter().filter_map(|rank| chain.get(rank)),
                    );
                }
                let capacity = link_capacity(shape, layer, links.len(), set.graph.is_pending(vertex));
                numbers.extend([links.len(), capacity]);
                numbers.extend(links.iter().map(|other| other + 1));
            }
            write_unsigned(out, numbers.len() as u64 + 1);
            numbers.into_iter().for_each(|number| write_unsigned(out, number as u64));
            write_unsigned(out, element.scale.to_bits());
        }
    }
}

fn read_size(input: &mut Input<'_>) -> Result<usize, FormatError> {
    read_unsigned(input).map(|number| number as usize)
}

pub(crate) fn read(input: &mut Input<'_>) -> Result<VectorSet, FormatError> {
    const UNSUPPORTED: FormatError = FormatError::Foreign(Foreign::Unsupported(
        "a vector set with unknown options, or beyond the limits of its dimensions",
    ));
    let [dimensions, count, options, flags] =
        [read_size(input)?, read_size(input)?, read_size(input)?, read_size(input)?];
    let shape = Shape {
        quantization: *Quantization::ALL.get(options & 0xff).ok_or(UNSUPPORTED)?,
        m: options >> 8,
        dimensions,
        reduced_from: (flags & HAS_MATRIX != 0).then(|| read_size(input)).transpose()?,
    };
    if !shape.is_valid() || flags > HAS_MATRIX | HAS_ATTRIBUTES {
        return Err(UNSUPPORTED);
    }
    let matrix = if flags & HAS_MATRIX != 0 { read_text(input)? } else { Cow::default() };
    if matrix.len() != shape.matrix_bytes() {
        return Err(FormatError::Corrupt("wrong size of a vector set's matrix"));
    }
    // Links may name later elements, so they are read again afterwards.
    let (mut set, mut vertex_by_id, mut vertex_inputs) =
        (VectorSet::new(shape, &matrix), HashMap::new(), Vec::new());
    for _ in 0..count {
        let name = read_text(input)?;
        let attributes = if flags & HAS_ATTRIBUTES != 0 { read_text(input)? } else { Cow::default() };
        let vector = read_text(input)?;
        if vector.len() != shape.space().vector_bytes() || set.get(&name).is_some() {
            return Err(FormatError::Corrupt("wrong vector size or duplicate element in a vector set"));
        }
        vertex_inputs.push(*input);
        let ((id, scale), vertex) =
            (read_vertex(input, shape, &mut VertexLinks::default())?, set.graph.insert(&vector));
        vertex_by_id.insert(id, vertex);
        // Redis writes arbitrary bits for a range that it does not use.
        let range = if shape.quantization == Quantization::Int8 { scale.range } else { 0.0 };
        set.put(&name, vertex, Scale { range, ..scale });
        set.set_attributes(&name, &attributes);
    }
    for vertex in Vec::from_iter(set.vertices()) {
        let mut links = VertexLinks::default();
        set.positions_at(vertex).try_for_each(|position| {
            read_vertex(&mut vertex_inputs[position], shape, &mut links).map(drop)
        })?;
        let layers: Option<Vec<_>> = links
            .layers
            .iter()
            .map(|ids| ids.iter().map(|id| vertex_by_id.get(id).copied()).collect())
            .collect();
        set.graph.adopt_links(vertex, &layers.ok_or(BAD_GRAPH)?);
        if links.is_pending {
            set.graph.make_pending(vertex);
        }
    }
    set.graph.reclaim();
    set.graph.finish_copy();
    Ok(set)
}

/// The links of the elements that share a vertex.
#[derive(Default)]
struct VertexLinks {
    /// The ids of the neighbours, by layer.
    layers: Vec<Vec<u64>>,
    is_pending: bool,
}

/// Returns the id and the scale of an element, and adds its links to `vertex`.
fn read_vertex(
    input: &mut Input<'_>,
    shape: Shape,
    vertex: &mut VertexLinks,
) -> Result<(u64, Scale), FormatError> {
    let VertexLinks { layers, is_pending } = vertex;
    let mut remaining = read_unsigned(input)?;
    let mut next = || {
        remaining = remaining.checked_sub(1).ok_or(BAD_GRAPH)?;
        read_unsigned(input)
    };
    let (id, layer_and_version) = (next()?, next()?);
    let (layer_count, version) = (usize::from(layer_and_version as u8) + 1, layer_and_version >> 24);
    if layer_count > LAYERS_MAX || version > 1 {
        return Err(BAD_GRAPH);
    }
    layers.resize(layers.len().max(layer_count), Vec::new());
    for (layer, links) in layers[..layer_count].iter_mut().enumerate() {
        let (count, capacity) = (next()?, next()?);
        (0..count).try_for_each(|_| next().map(|id| links.push(id)))?;
        *is_pending |= layer == 0 && capacity == link_capacity(shape, layer, count as usize, true) as u64;
        if version == 1 {
            next()?;
        }
    }
    let scale = Scale::from_bits(next()?);
    if remaining == 0 { Ok((id, scale)) } else { Err(BAD_GRAPH) }
}

#[test]
fn links_between_chains_are_reciprocal_and_reach_both_ends() {
    let pairs = |len, other_len| {
        (0..len).flat_map(move |rank| linked_ranks(rank, len, other_len).map(move |other| (rank, other)))
    };
    for (len, other_len) in (1..12).flat_map(|len| (1..12).map(move |other_len| (len, other_len))) {
        let reversed = BTreeSet::from_iter(pairs(other_len, len).map(|(other, rank)| (rank, other)));
        assert!(reversed.contains(&(0, 0)) && reversed.contains(&(len - 1, other_len - 1)));
        assert!(pairs(len, other_len).eq(reversed), "{len} and {other_len}");
    }
}
