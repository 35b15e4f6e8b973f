//! VADD, VREM and VSETATTR. As in Redis, they raise no keyspace events.

use super::arguments::{
    EF, MATRIX_BYTES_PER_ELEMENT, VectorArgument, dimension_mismatch, invalid_vector, not_finite, number_in,
    projection_mismatch, walk_work,
};
use crate::change::Change;
use crate::set::{DEFAULT_EF_CONSTRUCTION, ELEMENTS_MAX, VectorSet};
use crate::shape::{DIMENSIONS, M, MATRIX_BYTES_MAX, Quantization, Shape};
use capstan_hnsw::{Query, StoredLinks};
use capstan_node_datatype::Done;
use capstan_node_datatype::command::{Args, Context, IfMissing, Outcome, work};
use capstan_node_datatype::resp::Error;

const DEFAULT_M: usize = 16;
/// Fewer candidates would leave the graph in pieces.
const EF_CONSTRUCTION_MIN: usize = 16;

struct Addition<'a> {
    shape: Shape,
    vector: VectorArgument,
    name: &'a [u8],
    attributes: Option<&'a [u8]>,
    ef: usize,
}

impl<'a> Addition<'a> {
    fn parse(args: Args<'a>) -> Result<Self, Error> {
        let reduced_to = args
            .is(2, "REDUCE")
            .then(|| number_in(args, 3, DIMENSIONS, "vector specification"))
            .transpose()?;
        let vector = VectorArgument::at(args, if reduced_to.is_some() { 4 } else { 2 })?;
        if reduced_to > Some(vector.dimensions) {
            return Err(invalid_vector());
        }
        let (dimensions, reduced_from) =
            (reduced_to.unwrap_or(vector.dimensions), reduced_to.and(Some(vector.dimensions)));
        let shape = Shape { quantization: Quantization::Int8, m: DEFAULT_M, dimensions, reduced_from };
        if !shape.is_valid() {
            return Err(Error::err(format!(
                "the matrix of REDUCE would exceed {} MiB: use fewer dimensions",
                MATRIX_BYTES_MAX >> 20
            )));
        }
        let name = args.get(vector.end).ok_or_else(|| Error::WrongArity("vadd".into()))?;
        let mut addition = Self { shape, vector, name, attributes: None, ef: DEFAULT_EF_CONSTRUCTION };
        let mut positions = vector.end + 1..args.len();
        while let Some(option) = positions.next() {
            if let Some(quantization) =
                Quantization::ALL.into_iter().find(|known| args.is(option, known.option()))
            {
                addition.shape.quantization = quantization;
            } else if !args.is(option, "CAS") {
                match positions.next() {
                    Some(value) if args.is(option, "EF") => addition.ef = number_in(args, value, EF, "EF")?,
                    Some(value) if args.is(option, "M") => addition.shape.m = number_in(args, value, M, "M")?,
                    Some(value) if args.is(option, "SETATTR") => addition.attributes = args.get(value),
                    _ => return Err(Error::err("invalid option after element")),
                }
            }
        }
        Ok(addition)
    }

    fn check_shape(&self, existing: Shape) -> Outcome {
        let (asked, found) = (self.shape, self.vector.dimensions);
        Err(match (asked.reduced_from, existing.reduced_from) {
            _ if asked == existing => return Ok(()),
            _ if asked.quantization != existing.quantization => {
                Error::err("asked quantization mismatch with existing vector set")
            }
            _ if asked.m != existing.m => Error::err("asked M value mismatch with existing vector set"),
            (Some(_), None) => Error::err("cannot add projection to existing set without projection"),
            (Some(_), Some(expected)) if asked.dimensions == existing.dimensions => {
                projection_mismatch(found, expected)
            }
            (_, Some(expected)) => Error::err(format!(
                "Vector dimension mismatch - the set needs REDUCE {} and a vector of {expected} components",
                existing.dimensions
            )),
            (None, None) => dimension_mismatch(found, existing.dimensions),
        })
    }

    /// Checks that `input` can be added to `set`, and returns its links.
    fn plan<'b>(
        &self,
        set: &VectorSet,
        input: &[u8],
        buffer: &'b mut Vec<u8>,
    ) -> Result<StoredLinks<'b>, Error> {
        self.check_shape(set.shape)?;
        if set.elements().len() >= ELEMENTS_MAX {
            return Err(Error::err(format!(
                "the vector set has {ELEMENTS_MAX} elements, which is the limit"
            )));
        }
        let (vector, _) = &set.shape.encode(&set.matrix, input).ok_or_else(not_finite)?;
        // Each element draws a layer, as in Redis. A shared vertex rises to the highest.
        let (existing, top_layer) = (set.graph.find(vector), set.graph.top_layer_for(self.name));
        if let Some(vertex) = existing.filter(|vertex| set.graph.top_layer(*vertex) >= top_layer) {
            // A node that is still copying the set may lack the vertex, and then needs its links.
            return Ok(set.graph.write_links(vertex, buffer));
        }
        let replaced = set
            .get(self.name)
            .map(|element| element.vertex)
            .filter(|vertex| set.positions_at(*vertex).nth(1).is_none());
        let filter = &|vertex| ![replaced, existing].contains(&Some(vertex));
        Ok(set.graph.plan_links(
            &Query { vector, ef: self.ef.max(EF_CONSTRUCTION_MIN), radius: None, filter },
            top_layer,
            buffer,
        ))
    }
}

pub(super) fn vadd(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let addition @ Addition { shape, name, .. } = Addition::parse(args)?;
    let (input, mut buffer) = (&*addition.vector.bytes(args)?, Vec::new());
    let done = ctx.data.edit::<VectorSet, _>(args.key(0), IfMissing::Create, |edit| {
        let links = if let Some(set) = edit.view().flatten() {
            addition.plan(set, input, &mut buffer)?
        } else {
            ctx.node.check_memory(shape.matrix_bytes())?;
            let empty = VectorSet::new(shape, &shape.new_matrix());
            let links = addition.plan(&empty, input, &mut buffer)?;
            edit.apply(Change::Create { shape, matrix: &empty.matrix });
            links
        };
        let done = edit.apply(Change::Add { shape, links, input, name });
        if let Some(attributes) = addition.attributes {
            edit.apply(Change::SetAttributes { name, attributes });
        }
        Ok(done)
    })?;
    ctx.out.boolean(done == Done::Added);
    Ok(())
}

pub(super) fn vadd_work(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let Ok(Addition { shape, ef, .. }) = Addition::parse(args) else { return 0 };
    shape.matrix_bytes() / MATRIX_BYTES_PER_ELEMENT
        + value.view::<VectorSet>().flatten().map_or(0, |set| walk_work(set, ef))
}

pub(super) fn vrem(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    change_element(ctx, args, Change::Remove { name: args.at(2) })
}

pub(super) fn vrem_work(_: Args<'_>, value: &work::Value<'_>) -> usize {
    // Each of up to 2 × M neighbours measures the others.
    value.view::<VectorSet>().flatten().map_or(0, |set| walk_work(set, 4 * set.shape.m))
}

pub(super) fn vsetattr(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    change_element(ctx, args, Change::SetAttributes { name: args.at(2), attributes: args.at(3) })
}

/// Applies `change`, and replies whether its element existed.
fn change_element(ctx: &mut Context<'_>, args: Args<'_>, change: Change<'_>) -> Outcome {
    let done =
        ctx.data.edit::<VectorSet, _>(args.key(0), IfMissing::Ignore, |edit| Ok(edit.apply(change)))?;
    ctx.out.boolean(done != Done::Nothing);
    Ok(())
}
