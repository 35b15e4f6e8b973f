//! WITHLABELS and SELECTED_LABELS: the labels that a reply shows for each series.

use super::row::{self, RowReader};
use crate::errors::tsdb;
use crate::reply;
use crate::series::Series;
use capstan_node_datatype::command::selection::Label;
use capstan_node_datatype::command::{Args, Outcome};
use capstan_node_datatype::erased::AnyValue;
use capstan_node_datatype::resp::{Error, Reply};

/// The maximum number of names after SELECTED_LABELS.
const SELECTED_MAX: usize = 128;
/// The number of names that can be compared in the time of one element of work.
const COMPARISONS_PER_ELEMENT: usize = 32;
/// The options that end the names after SELECTED_LABELS.
const ENDING_OPTIONS: [&str; 9] = [
    "FILTER",
    "WITHLABELS",
    "FILTER_BY_TS",
    "FILTER_BY_VALUE",
    "COUNT",
    "ALIGN",
    "AGGREGATION",
    "EXCLUDEEMPTY",
    "GROUPBY",
];

/// The name of a label, and its value if the series has it.
pub(super) type ShownLabel<'a> = (&'a [u8], Option<&'a [u8]>);

#[derive(Debug, Default)]
pub(super) enum ShownLabels {
    #[default]
    None,
    All,
    Selected(Vec<Vec<u8>>),
}

impl ShownLabels {
    /// Takes the option at `at` if it concerns labels, and returns the position after it.
    pub(super) fn parse_option(&mut self, args: Args<'_>, at: usize) -> Result<Option<usize>, Error> {
        let (shown, end) = if args.is(at, "WITHLABELS") {
            (Self::All, at + 1)
        } else if args.is(at, "SELECTED_LABELS") {
            let is_name = |at: &usize| !ENDING_OPTIONS.iter().any(|option| args.is(*at, option));
            let count = (at + 1..args.len()).take_while(is_name).count();
            if count == 0 {
                return Err(tsdb("SELECT_LABELS should have at least 1 parameter"));
            }
            if count > SELECTED_MAX {
                return Err(tsdb(format_args!("SELECTED_LABELS may have at most {SELECTED_MAX} labels")));
            }
            (Self::Selected(args.from(at + 1).take(count).map(Vec::from).collect()), at + 1 + count)
        } else {
            return Ok(None);
        };
        if matches!((&*self, &shown), (Self::All, Self::Selected(_)) | (Self::Selected(_), Self::All)) {
            return Err(tsdb("cannot accept WITHLABELS and SELECT_LABELS together"));
        }
        *self = shown;
        Ok(Some(end))
    }

    /// Returns those of `labels` that are shown. As in Redis, a selected name also matches in another case.
    pub(super) fn choose<'a>(&'a self, labels: &[Label<'a>]) -> Vec<ShownLabel<'a>> {
        let shown = |label: &Label<'a>| (label.name, Some(label.value));
        match self {
            Self::None => Vec::new(),
            Self::All => labels.iter().map(shown).collect(),
            Self::Selected(names) => Vec::from_iter(names.iter().map(|name| {
                let similar = || labels.iter().find(|label| label.name.eq_ignore_ascii_case(name));
                labels
                    .iter()
                    .find(|label| label.name == name)
                    .or_else(similar)
                    .map_or((&name[..], None), shown)
            })),
        }
    }

    /// Estimates the work of searching the labels of `series` for the selected names.
    pub(super) fn work(&self, series: &Series) -> usize {
        match self {
            Self::None | Self::All => 0,
            Self::Selected(names) => names.len() * series.labels.len() / COMPARISONS_PER_ELEMENT,
        }
    }

    /// Appends the shown labels of `series` to a row.
    pub(super) fn put(&self, series: AnyValue<'_>, out: &mut Vec<u8>) {
        let mut labels = Vec::new();
        if !matches!(self, Self::None) {
            series.labels(&mut |label| labels.push(label));
        }
        let shown = self.choose(&labels);
        row::put_number(out, shown.len());
        for (name, value) in shown {
            row::put_text(out, Some(name));
            row::put_text(out, value);
        }
    }
}

/// Writes the labels that [`ShownLabels::put`] has put into `row`.
pub(super) fn reply_from_row(row: &mut RowReader<'_>, out: &mut Reply) -> Outcome {
    let count = row.number()?;
    reply::map_header(out, count);
    for _ in 0..count {
        reply::label(out, row.text()?, row.optional_text()?);
    }
    Ok(())
}

pub(super) fn reply_with_labels(out: &mut Reply, labels: &[ShownLabel<'_>]) {
    reply::map_header(out, labels.len());
    labels.iter().for_each(|(name, value)| reply::label(out, name, *value));
}
