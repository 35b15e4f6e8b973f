//! The arguments that VADD and VSIM share, and their estimate of work.

use crate::nearest::DISTANCES_PER_VERTEX;
use crate::set::VectorSet;
use crate::shape::DIMENSIONS;
use capstan_node_datatype::command::Args;
use capstan_node_datatype::resp::Error;
use std::borrow::Cow;
use std::ops::RangeInclusive;

pub(super) const EF: RangeInclusive<usize> = 1..=1_000_000;
/// How many bytes of vectors, and of a matrix, take as long as one element of another type.
const VECTOR_BYTES_PER_ELEMENT: usize = 1024;
pub(super) const MATRIX_BYTES_PER_ELEMENT: usize = 128;

/// `FP32 bytes`, or `VALUES count number...`.
#[derive(Clone, Copy)]
pub(super) struct VectorArgument {
    start: usize,
    /// The position of the argument after it.
    pub(super) end: usize,
    pub(super) dimensions: usize,
}

pub(super) fn invalid_vector() -> Error {
    Error::err("invalid vector specification")
}

pub(super) fn not_finite() -> Error {
    Error::err(
        "invalid vector specification: the components and the sum of their squares must be finite in FLOAT32",
    )
}

pub(super) fn dimension_mismatch(found: usize, expected: usize) -> Error {
    Error::err(format!("Vector dimension mismatch - got {found} but set has {expected}"))
}

pub(super) fn projection_mismatch(found: usize, expected: usize) -> Error {
    Error::err(format!(
        "Input dimension mismatch for projection - got {found} but projection expects {expected}"
    ))
}

/// Returns the number at `position`, or the error `invalid <what>`.
pub(super) fn number_in(
    args: Args<'_>,
    position: usize,
    range: RangeInclusive<usize>,
    what: &str,
) -> Result<usize, Error> {
    let number = args.get(position).and_then(|_| usize::try_from(args.int(position).ok()?).ok());
    number.filter(|number| range.contains(number)).ok_or_else(|| Error::err(format!("invalid {what}")))
}

impl VectorArgument {
    pub(super) fn at(args: Args<'_>, start: usize) -> Result<Self, Error> {
        let bytes = args.get(start + 1).ok_or_else(invalid_vector)?.len();
        let vector = if args.is(start, "FP32") && bytes.is_multiple_of(size_of::<f32>()) {
            Self { start, end: start + 2, dimensions: bytes / size_of::<f32>() }
        } else if args.is(start, "VALUES") {
            let dimensions = number_in(args, start + 1, DIMENSIONS, "vector specification")?;
            Self { start, end: start + 2 + dimensions, dimensions }
        } else {
            return Err(invalid_vector());
        };
        if DIMENSIONS.contains(&vector.dimensions) && vector.end <= args.len() {
            Ok(vector)
        } else {
            Err(invalid_vector())
        }
    }

    /// Returns the components as FLOAT32.
    pub(super) fn bytes(self, args: Args<'_>) -> Result<Cow<'_, [u8]>, Error> {
        if args.is(self.start, "FP32") {
            return Ok(args.at(self.start + 1).into());
        }
        let components: Result<Vec<_>, _> = (self.start + 2..self.end)
            .map(|position| args.float(position).map(|number| (number as f32).to_le_bytes()))
            .collect();
        Ok(components.map_err(|_| invalid_vector())?.into_flattened().into())
    }
}

/// Estimates the work of a walk that keeps `ef` vertices, and that also measures each pending one. Linking
/// some of those takes about twice as long again.
pub(super) fn walk_work(set: &VectorSet, ef: usize) -> usize {
    let distances =
        ef.saturating_mul(DISTANCES_PER_VERTEX.max(set.shape.m)).saturating_add(3 * set.graph.queue_len());
    distances.min(set.elements().len() * DISTANCES_PER_VERTEX)
        * (1 + set.shape.space().vector_bytes() / VECTOR_BYTES_PER_ELEMENT)
}
