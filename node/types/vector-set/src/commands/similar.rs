//! VSIM.

use super::arguments::{
    EF, MATRIX_BYTES_PER_ELEMENT, VectorArgument, dimension_mismatch, not_finite, number_in,
    projection_mismatch, walk_work,
};
use super::read::{read_set, write_attributes};
use crate::filter::Filter;
use crate::nearest::Search;
use crate::set::{Element, VectorSet};
use capstan_node_datatype::command::{Args, Context, Outcome, work};
use capstan_node_datatype::resp::{Error, Reply, Resp};
use std::borrow::Cow;

const DEFAULT_COUNT: usize = 10;
const DEFAULT_EF: usize = 100;

#[derive(Default)]
struct Options<'a> {
    /// `None` with ELE.
    vector: Option<VectorArgument>,
    with_scores: bool,
    with_attributes: bool,
    is_exact: bool,
    count: usize,
    ef: usize,
    score_min: f64,
    filter: Option<&'a [u8]>,
    filter_ef: Option<usize>,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>) -> Result<Self, Error> {
        let vector = (!args.is(2, "ELE")).then(|| VectorArgument::at(args, 2)).transpose()?;
        let mut options = Self { vector, count: DEFAULT_COUNT, ef: DEFAULT_EF, ..Self::default() };
        let mut positions = vector.map_or(4, |vector| vector.end)..args.len();
        while let Some(option) = positions.next() {
            let is = |name| args.is(option, name);
            if is("WITHSCORES") {
                options.with_scores = true;
            } else if is("WITHATTRIBS") {
                options.with_attributes = true;
            } else if is("TRUTH") {
                options.is_exact = true;
            } else if !is("NOTHREAD") {
                match positions.next() {
                    Some(value) if is("COUNT") => {
                        options.count = number_in(args, value, 1..=usize::MAX, "COUNT")?
                    }
                    Some(value) if is("EF") => options.ef = number_in(args, value, EF, "EF")?,
                    Some(value) if is("FILTER") => options.filter = args.get(value),
                    Some(value) if is("FILTER-EF") => {
                        options.filter_ef = Some(number_in(args, value, 1..=usize::MAX, "FILTER-EF")?)
                    }
                    Some(value) if is("EPSILON") => {
                        let epsilon = args.float(value).ok().filter(|epsilon| *epsilon > 0.0);
                        options.score_min = 1.0 - epsilon.ok_or_else(|| Error::err("invalid EPSILON"))?;
                    }
                    _ => return Err(Error::err("syntax error in VSIM command")),
                }
            }
        }
        Ok(Self { ef: options.ef.max(options.count), ..options })
    }

    /// Returns the query in the form of a stored vector. With REDUCE, the client may have projected it already.
    fn stored_vector<'s>(&self, set: &'s VectorSet, args: Args<'_>) -> Result<Cow<'s, [u8]>, Error> {
        let Some(vector) = self.vector else {
            return Ok(set
                .graph
                .vector(set.get(args.at(3)).ok_or_else(|| Error::err("element not found in set"))?.vertex));
        };
        let matrix: &[u8] = match (vector.dimensions, set.shape.reduced_from) {
            (found, Some(expected)) if found == expected => &set.matrix,
            (found, _) if found == set.shape.dimensions => &[],
            (found, Some(expected)) => return Err(projection_mismatch(found, expected)),
            (found, None) => return Err(dimension_mismatch(found, set.shape.dimensions)),
        };
        Ok(set.shape.encode(matrix, &vector.bytes(args)?).ok_or_else(not_finite)?.0.into())
    }

    fn write(&self, found: &[(&Element, f64)], out: &mut Reply) {
        let details = usize::from(self.with_scores) + usize::from(self.with_attributes);
        let is_map = details > 0 && out.resp() == Resp::Three;
        if is_map {
            out.map(found.len())
        } else {
            out.array(found.len() * (1 + details))
        }
        for (element, score) in found {
            out.bulk(&element.name);
            if is_map && details > 1 {
                out.array(details);
            }
            if self.with_scores {
                out.double(*score);
            }
            if self.with_attributes {
                write_attributes(Some(element), out);
            }
        }
    }
}

pub(super) fn vsim(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let Some(set) = read_set(&mut ctx.data, args)? else {
        ctx.out.array(0);
        return Ok(());
    };
    let options @ Options { count, filter_ef, .. } = Options::parse(args)?;
    let (vector, filter) =
        (&*options.stored_vector(set, args)?, options.filter.map(Filter::parse).transpose()?);
    let ef = (!options.is_exact).then_some(options.ef);
    let mut found = Search { vector, count, ef, filter: filter.as_ref(), filter_ef }.run(set);
    if filter.is_some_and(|filter| filter.is_exhausted()) {
        return Err(Error::err("FILTER needs too much work on this set: shorten it, or set FILTER-EF"));
    }
    found.retain(|(_, score)| *score >= options.score_min);
    options.write(&found, ctx.out);
    Ok(())
}

pub(super) fn vsim_work(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let (Ok(options), Some(set)) = (Options::parse(args), value.view::<VectorSet>().flatten()) else {
        return 0;
    };
    match options.filter {
        None if !options.is_exact => walk_work(set, options.ef) + set.matrix.len() / MATRIX_BYTES_PER_ELEMENT,
        filter => work::all(args, value)
            .saturating_mul(1 + filter.unwrap_or_default().len() / work::BYTES_PER_ELEMENT),
    }
}
