//! The commands that select series by their labels. The node finds the series on all shards.
//!
//! Each shard aggregates its series into a [`row`] each. The client's node writes the reply, and reduces the [`groups`].

mod filter;
mod groups;
mod last_samples;
mod names;
mod ranges;
mod row;
mod rows;
mod shown_labels;

pub(crate) use rows::{MGET, MRANGE, MREVRANGE, QUERYINDEX, QUERYLABELS};

use crate::samples::Sample;
use crate::series::Series;
use capstan_node_datatype::command::selection::FindLinked;
use capstan_node_datatype::resp::{Reply, Resp};

/// Returns the open bucket of the rule whose destination is `series`, which is stored at `key`.
fn latest(key: &[u8], series: &Series, linked: FindLinked<'_, '_>) -> Option<Sample> {
    series.latest(key, Series::of(linked(series.source()?)?)?)
}

/// Begins the entry of one series or group. Its labels and its samples must follow, and between them in RESP3 as many
/// maps as `resp3_maps` says.
fn begin_entry(out: &mut Reply, name: &[u8], resp3_maps: usize) {
    if out.resp() == Resp::Two {
        out.array(3);
        out.bulk(name);
    } else {
        out.bulk(name);
        out.array(2 + resp3_maps);
    }
}

/// Writes a map whose only entry is `name`, with the array of `items`.
fn reply_with_list<'a>(out: &mut Reply, name: &str, items: impl ExactSizeIterator<Item = &'a [u8]>) {
    out.map(1);
    out.bulk(name.as_bytes());
    out.array(items.len());
    items.for_each(|item| out.bulk(item));
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
