//! TS.QUERYINDEX and TS.QUERYLABELS, which return names and read no samples.

use super::filter::Filter;
use super::row::{self, RowReader};
use crate::errors::{tsdb, wrong_arity};
use capstan_node_datatype::command::selection::{FindLinked, Label, Row, Selection};
use capstan_node_datatype::command::{Args, Outcome};
use capstan_node_datatype::erased::AnyValue;
use capstan_node_datatype::resp::{Error, Reply};
use std::collections::BTreeSet;

enum Listed {
    Keys,
    LabelNames,
    /// The values of the label with this name.
    Values(Vec<u8>),
}

struct Names {
    filter: Filter,
    listed: Listed,
}

/// `TS.QUERYINDEX filterExpr ...`
pub(super) fn query_index(args: Args<'_>) -> Result<Box<dyn Selection>, Error> {
    Ok(Box::new(Names { filter: Filter::parse(args.from(1))?, listed: Listed::Keys }))
}

/// `TS.QUERYLABELS LABELS | VALUES label [FILTER filterExpr ...]`
pub(super) fn query_labels(args: Args<'_>) -> Result<Box<dyn Selection>, Error> {
    let (listed, filter_at) = if args.is(1, "LABELS") {
        (Listed::LabelNames, 2)
    } else if args.is(1, "VALUES") {
        let name = args.get(2).ok_or_else(|| wrong_arity(args))?;
        (Listed::Values(name.to_vec()), 3)
    } else {
        return Err(tsdb("unknown subtype, must be one of LABELS|VALUES"));
    };
    let filter = match args.len() - filter_at {
        0 => Filter::default(),
        _ if !args.is(filter_at, "FILTER") => return Err(tsdb("unknown argument, expected FILTER")),
        1 => return Err(tsdb("FILTER given with no filter expressions")),
        _ => Filter::parse(args.from(filter_at + 1))?,
    };
    let filter = if let Listed::Values(name) = &listed { filter.with_label(name) } else { filter };
    Ok(Box::new(Names { filter, listed }))
}

impl Selection for Names {
    fn required_labels(&self) -> Vec<Vec<Label<'_>>> {
        self.filter.required_labels()
    }

    fn selects(&self, value: AnyValue<'_>) -> bool {
        self.filter.selects(value)
    }

    fn follows_links(&self) -> bool {
        false
    }

    fn work(&self, _: AnyValue<'_>) -> usize {
        1
    }

    fn write_row(&self, _: &[u8], value: AnyValue<'_>, _: FindLinked<'_, '_>, out: &mut Vec<u8>) -> Outcome {
        match &self.listed {
            Listed::Keys => {}
            Listed::LabelNames => value.labels(&mut |label| row::put_text(out, Some(label.name))),
            Listed::Values(name) => value.labels(&mut |label| {
                if label.name == name {
                    row::put_text(out, Some(label.value));
                }
            }),
        }
        Ok(())
    }

    fn reply(&self, rows: &[Row], out: &mut Reply) -> Outcome {
        if matches!(self.listed, Listed::Keys) {
            out.set(rows.len());
            rows.iter().for_each(|row| out.bulk(&row.key));
            return Ok(());
        }
        let mut names = BTreeSet::new();
        for mut row in rows.iter().map(|row| RowReader(&row.bytes)) {
            while !row.is_at_end() {
                names.insert(row.text()?);
            }
        }
        out.set(names.len());
        names.into_iter().for_each(|name| out.bulk(name));
        Ok(())
    }
}
