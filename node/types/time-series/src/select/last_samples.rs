//! TS.MGET.

use super::filter::Filter;
use super::row::{self, RowReader};
use super::shown_labels::{self, ShownLabels};
use crate::errors::wrong_arity;
use crate::reply;
use crate::series::Series;
use capstan_node_datatype::command::selection::{FindLinked, Label, Row, Selection};
use capstan_node_datatype::command::{Args, Outcome};
use capstan_node_datatype::erased::AnyValue;
use capstan_node_datatype::resp::{Error, Reply};

struct LastSamples {
    filter: Filter,
    shown: ShownLabels,
    wants_latest: bool,
}

/// `TS.MGET [LATEST] [WITHLABELS | SELECTED_LABELS label ...] FILTER filterExpr ...`. As in Redis, unknown words before
/// FILTER are ignored.
pub(super) fn mget(args: Args<'_>) -> Result<Box<dyn Selection>, Error> {
    let (mut shown, mut wants_latest, mut at) = (ShownLabels::None, false, 1);
    while !args.is(at, "FILTER") {
        if at >= args.len() {
            return Err(wrong_arity(args));
        }
        wants_latest |= args.is(at, "LATEST");
        at = shown.parse_option(args, at)?.unwrap_or(at + 1);
    }
    Ok(Box::new(LastSamples { filter: Filter::parse(args.from(at + 1))?, shown, wants_latest }))
}

impl Selection for LastSamples {
    fn required_labels(&self) -> Vec<Vec<Label<'_>>> {
        self.filter.required_labels()
    }

    fn selects(&self, value: AnyValue<'_>) -> bool {
        self.filter.selects(value)
    }

    fn follows_links(&self) -> bool {
        self.wants_latest
    }

    fn work(&self, value: AnyValue<'_>) -> usize {
        2 + Series::of(value).map_or(0, |series| self.shown.work(series))
    }

    fn write_row(
        &self,
        key: &[u8],
        value: AnyValue<'_>,
        linked: FindLinked<'_, '_>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        let series = Series::of(value).ok_or(Error::WrongType)?;
        self.shown.put(value, out);
        let latest = self.wants_latest.then(|| super::latest(key, series, linked)).flatten();
        if let Some(sample) = latest.or_else(|| series.samples.last()) {
            row::put_sample(out, sample.time, &[sample.value]);
        }
        Ok(())
    }

    fn reply(&self, rows: &[Row], out: &mut Reply) -> Outcome {
        reply::map_header(out, rows.len());
        for Row { key, bytes } in rows {
            let mut row = RowReader(bytes);
            super::begin_entry(out, key, 0);
            shown_labels::reply_from_row(&mut row, out)?;
            match row.samples(1)?.next() {
                Some(sample) => sample.reply(out),
                None => out.array(0),
            }
        }
        Ok(())
    }
}
