//! TS.MRANGE and TS.MREVRANGE.

use super::filter::Filter;
use super::groups::Grouping;
use super::row::{self, RowReader};
use super::shown_labels::{self, ShownLabels};
use crate::errors::tsdb;
use crate::range::{self, Options, Parser};
use crate::reply;
use crate::samples::Direction;
use crate::series::Series;
use capstan_node_datatype::command::selection::{FindLinked, Label, Row, Selection};
use capstan_node_datatype::command::{Args, Outcome};
use capstan_node_datatype::erased::AnyValue;
use capstan_node_datatype::resp::{Error, Reply, Resp};

/// The work of a series without samples.
const SERIES_WORK: usize = 3;

struct Ranges {
    filter: Filter,
    options: Options,
    shown: ShownLabels,
    excludes_empty: bool,
    grouping: Option<Grouping>,
}

/// `TS.MRANGE from to [options] FILTER filterExpr ... [GROUPBY label REDUCE reducer]`. As in Redis, unknown words before
/// FILTER are ignored.
pub(super) fn parse(args: Args<'_>, direction: Direction) -> Result<Box<dyn Selection>, Error> {
    let mut parser = Parser::new(args, 1, direction)?;
    let (mut shown, mut excludes_empty, mut at) = (ShownLabels::None, false, 3);
    let last_filter_at = (at..args.len()).rfind(|at| args.is(*at, "FILTER"));
    while at < args.len() && !args.is(at, "FILTER") {
        if args.is(at, "GROUPBY") && last_filter_at > Some(at) {
            return Err(tsdb("GROUPBY should always come after filter"));
        }
        excludes_empty |= args.is(at, "EXCLUDEEMPTY");
        at = match parser.option(at)? {
            Some(next) => next,
            None => shown.parse_option(args, at)?.unwrap_or(at + 1),
        };
    }
    let options = parser.finish()?;
    if at >= args.len() {
        return Err(tsdb("missing FILTER argument"));
    }
    let group_at = (at..args.len()).find(|later| args.is(*later, "GROUPBY"));
    let expression_count = group_at.unwrap_or(args.len()) - (at + 1);
    if expression_count == 0 {
        return Err(tsdb("missing labels for filter argument"));
    }
    let mut filter = Filter::parse(args.from(at + 1).take(expression_count))?;
    let grouping = group_at.map(|at| Grouping::parse(args, at)).transpose()?;
    if let Some(grouping) = &grouping {
        if excludes_empty {
            return Err(tsdb("EXCLUDEEMPTY is not allowed with GROUPBY"));
        }
        if options.width() > 1 {
            return Err(tsdb("GROUPBY is not allowed when multiple aggregators are specified"));
        }
        filter = filter.with_label(&grouping.label);
    }
    Ok(Box::new(Ranges { filter, options, shown, excludes_empty, grouping }))
}

impl Selection for Ranges {
    fn required_labels(&self) -> Vec<Vec<Label<'_>>> {
        self.filter.required_labels()
    }

    fn selects(&self, value: AnyValue<'_>) -> bool {
        self.filter.selects(value)
    }

    fn follows_links(&self) -> bool {
        self.options.wants_latest
    }

    fn work(&self, value: AnyValue<'_>) -> usize {
        Series::of(value)
            .map_or(0, |series| range::work(series, &self.options).saturating_add(self.shown.work(series)))
            .saturating_add(SERIES_WORK)
    }

    /// A row has the shown labels, or with GROUPBY the value of the group's label, and then the samples. A series that
    /// EXCLUDEEMPTY leaves out has an empty row.
    fn write_row(
        &self,
        key: &[u8],
        value: AnyValue<'_>,
        linked: FindLinked<'_, '_>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        let series = Series::of(value).ok_or(Error::WrongType)?;
        let latest = self.options.wants_latest.then(|| super::latest(key, series, linked)).flatten();
        let samples = range::rows(series, latest, &self.options)?;
        match &self.grouping {
            Some(grouping) => {
                let label = series.labels.iter().find(|label| label.name == grouping.label);
                row::put_text(out, label.map(|label| label.value));
            }
            None if self.excludes_empty && samples.len() == 0 => {}
            None => self.shown.put(value, out),
        }
        out.reserve(samples.len() * (1 + samples.width) * row::WORD_BYTES);
        samples.iter().for_each(|(time, values)| row::put_sample(out, time, values));
        Ok(())
    }

    fn reply(&self, rows: &[Row], out: &mut Reply) -> Outcome {
        if let Some(grouping) = &self.grouping {
            return grouping.reply(rows, &self.options, &self.shown, out);
        }
        let aggregators = self.options.aggregation.as_ref().map_or(&[][..], |it| &it.aggregators);
        let included = rows.iter().filter(|row| !row.bytes.is_empty());
        reply::map_header(out, included.clone().count());
        for Row { key, bytes } in included {
            let mut row = RowReader(bytes);
            super::begin_entry(out, key, 1);
            shown_labels::reply_from_row(&mut row, out)?;
            if out.resp() == Resp::Three {
                super::reply_with_list(out, "aggregators", aggregators.iter().map(|it| it.name().as_bytes()));
            }
            let samples = row.samples(self.options.width())?;
            out.array(samples.len());
            samples.for_each(|sample| sample.reply(out));
        }
        Ok(())
    }
}
