//! The elements of a set, by position, by name and by vertex. Elements with equal stored vectors share a vertex.

use crate::shape::{Scale, Shape};
use capstan_hnsw::{Graph, Parameters, VertexId};
use capstan_node_datatype::Done;
use capstan_node_datatype::memory::{Relocator, allocation_size};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

pub(crate) const ELEMENTS_MAX: usize = 1 << 31;
pub(crate) const DEFAULT_EF_CONSTRUCTION: usize = 200;
/// A higher M acts like this one, because the time to change a vertex's links grows with up to its cube.
const EFFECTIVE_M_MAX: usize = 64;
/// The mean cost of an entry in the trees, whose nodes are about half full.
const NAME_ENTRY_BYTES: usize = 40;
const SHARER_ENTRY_BYTES: usize = 20;

/// An index in the list of elements.
type Position = u32;
const NO_ELEMENT: Position = Position::MAX;

#[derive(Debug, Clone)]
pub(crate) struct Element {
    pub(crate) name: Arc<[u8]>,
    /// Empty if the element has none.
    pub(crate) attributes: Box<[u8]>,
    pub(crate) scale: Scale,
    pub(crate) vertex: VertexId,
}

const fn name_bytes(name: &[u8]) -> usize {
    allocation_size(2 * size_of::<usize>() + name.len()) + NAME_ENTRY_BYTES
}

#[derive(Debug, Clone)]
pub(crate) struct VectorSet {
    pub(crate) shape: Shape,
    /// The projection of REDUCE, or nothing.
    pub(crate) matrix: Vec<u8>,
    pub(crate) graph: Graph,
    /// A removal moves the last element into the gap, so an element's position never rises.
    elements: Vec<Element>,
    by_name: BTreeMap<Arc<[u8]>, Position>,
    /// For each vertex, one of its elements.
    representatives: Vec<Position>,
    /// The other elements of each vertex.
    sharers: BTreeSet<(VertexId, Position)>,
    attribute_count: usize,
    /// The memory of names and attributes.
    text_bytes: usize,
}

impl VectorSet {
    pub(crate) fn new(shape: Shape, matrix: &[u8]) -> Self {
        let parameters =
            Parameters { m: shape.m.min(EFFECTIVE_M_MAX), ef_construction: DEFAULT_EF_CONSTRUCTION };
        let (graph, matrix) = (Graph::new(shape.space(), Some(parameters)), matrix.to_vec());
        let (elements, by_name, representatives, sharers) = Default::default();
        Self {
            shape,
            matrix,
            graph,
            elements,
            by_name,
            representatives,
            sharers,
            attribute_count: 0,
            text_bytes: 0,
        }
    }

    pub(crate) fn elements(&self) -> &[Element] {
        &self.elements
    }

    /// Returns the number of elements with attributes.
    pub(crate) const fn attribute_count(&self) -> usize {
        self.attribute_count
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.graph.memory_bytes()
            + allocation_size(self.matrix.len())
            + self.elements.capacity() * size_of::<Element>()
            + self.representatives.capacity() * size_of::<Position>()
            + self.sharers.len() * SHARER_ENTRY_BYTES
            + self.text_bytes
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&Element> {
        self.by_name.get(name).map(|position| &self.elements[*position as usize])
    }

    /// Returns the names from `start` on, in the order of their bytes.
    pub(crate) fn names_from(&self, start: Bound<&[u8]>) -> impl Iterator<Item = &[u8]> {
        self.by_name.range::<[u8], _>((start, Bound::Unbounded)).map(|(name, _)| &**name)
    }

    /// Returns the position of the element that stands for `vertex` in lists of links.
    pub(crate) fn representative(&self, vertex: VertexId) -> usize {
        self.representatives[vertex as usize] as usize
    }

    /// Returns the positions of the elements of `vertex`, the representative first.
    pub(crate) fn positions_at(&self, vertex: VertexId) -> impl Iterator<Item = usize> {
        let sharers = self.sharers.range((vertex, 0)..(vertex, NO_ELEMENT));
        std::iter::once(self.representative(vertex)).chain(sharers.map(|(_, position)| *position as usize))
    }

    pub(crate) fn elements_at(&self, vertex: VertexId) -> impl Iterator<Item = &Element> {
        self.positions_at(vertex).map(|position| &self.elements[position])
    }

    pub(crate) fn vertices(&self) -> impl Iterator<Item = VertexId> {
        (0..)
            .zip(&self.representatives)
            .filter_map(|(vertex, representative)| (*representative != NO_ELEMENT).then_some(vertex))
    }

    /// Adds an element at `vertex`, or moves it there with its attributes.
    pub(crate) fn put(&mut self, name: &[u8], vertex: VertexId, scale: Scale) -> Done {
        if let Some(&position) = self.by_name.get(name) {
            let element = &mut self.elements[position as usize];
            element.scale = scale;
            let old_vertex = std::mem::replace(&mut element.vertex, vertex);
            if old_vertex != vertex {
                self.attach(vertex, position);
                self.detach(old_vertex, position);
            }
            return Done::Changed;
        }
        let (position, name) = (self.elements.len() as Position, Arc::<[u8]>::from(name));
        self.text_bytes += name_bytes(&name);
        self.by_name.insert(Arc::clone(&name), position);
        if self.elements.len() == self.elements.capacity() {
            self.elements.reserve_exact(self.elements.len() / 4 + 1);
        }
        self.elements.push(Element { name, attributes: Box::default(), scale, vertex });
        self.attach(vertex, position);
        Done::Added
    }

    pub(crate) fn set_attributes(&mut self, name: &[u8], attributes: &[u8]) -> Done {
        let Some(&position) = self.by_name.get(name) else { return Done::Nothing };
        let old = std::mem::replace(&mut self.elements[position as usize].attributes, attributes.into());
        self.attribute_count =
            self.attribute_count + usize::from(old.is_empty()) - usize::from(attributes.is_empty());
        self.text_bytes = self.text_bytes + allocation_size(attributes.len()) - allocation_size(old.len());
        Done::Changed
    }

    pub(crate) fn remove(&mut self, name: &[u8]) -> Done {
        self.set_attributes(name, &[]);
        let Some(position) = self.by_name.remove(name) else { return Done::Nothing };
        self.text_bytes -= name_bytes(name);
        let removed = self.elements.swap_remove(position as usize);
        self.detach(removed.vertex, position);
        if let Some(moved) = self.elements.get(position as usize) {
            let vertex = moved.vertex;
            self.by_name.insert(Arc::clone(&moved.name), position);
            self.attach(vertex, position);
            self.detach(vertex, self.elements.len() as Position);
        }
        if self.elements.len() <= self.elements.capacity() / 2 {
            self.elements.shrink_to_fit();
            while self.representatives.pop_if(|representative| *representative == NO_ELEMENT).is_some() {}
            self.representatives.shrink_to_fit();
        }
        Done::Removed
    }

    fn attach(&mut self, vertex: VertexId, position: Position) {
        self.representatives.resize(self.representatives.len().max(vertex as usize + 1), NO_ELEMENT);
        match &mut self.representatives[vertex as usize] {
            representative @ &mut NO_ELEMENT => *representative = position,
            _ => _ = self.sharers.insert((vertex, position)),
        }
    }

    /// Takes an element from `vertex`, which is removed with its last element.
    fn detach(&mut self, vertex: VertexId, position: Position) {
        if !self.sharers.remove(&(vertex, position)) {
            let next_representative =
                self.positions_at(vertex).nth(1).map_or(NO_ELEMENT, |sharer| sharer as Position);
            self.representatives[vertex as usize] = next_representative;
            if !self.sharers.remove(&(vertex, next_representative)) {
                self.graph.remove_now(vertex);
            }
        }
    }

    /// Moves vectors, links and attributes. The names stay, because two tables share them.
    pub(crate) fn relocate_elements(&mut self, from: usize, relocator: &mut dyn Relocator) -> Option<u64> {
        for (position, element) in self.elements.iter_mut().enumerate().skip(from) {
            if position > from && !relocator.has_budget() {
                return Some(position as u64);
            }
            let mut attributes = std::mem::take(&mut element.attributes).into_vec();
            relocator.visit_vec(&mut attributes);
            element.attributes = attributes.into();
            if self.representatives[element.vertex as usize] as usize == position {
                self.graph.relocate(element.vertex, relocator);
            }
        }
        None
    }
}
