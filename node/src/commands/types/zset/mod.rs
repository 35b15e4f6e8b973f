//! Sorted set commands. Effects contain a member's resulting score, not the increment. Removing the last
//! member deletes the key.

mod add;
mod algebra;
mod blocking;
mod blocking_rows;
mod bounds;
mod move_rows;
mod moves;
mod pick;
mod pop;
mod range;
mod range_rows;
mod read;
mod remove;
mod rows;

pub(crate) use blocking_rows::ROWS as BLOCKING_ROWS;
pub(crate) use move_rows::ROWS as MOVE_ROWS;
pub(crate) use range_rows::ROWS as RANGE_ROWS;
pub(crate) use rows::ROWS;

use capstan_node_resp::key::Key;
use capstan_node_resp::numbers::text::parse_float;
use capstan_node_resp::{Error, Reply, Resp};
use capstan_node_store::Data;
use capstan_node_store::events::Class;
use capstan_node_store::object::zset::{Change, Element};
use capstan_node_store::object::{Score, Zset};

/// Parses a score argument.
fn score(text: &[u8]) -> Result<Score, Error> {
    parse_float(text).and_then(Score::new).ok_or(Error::NotFloat)
}

/// What a reply contains for each element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplyFormat {
    /// Members only.
    Members,
    /// Members with their scores: alternating in RESP2, and as pairs in RESP3.
    Scores,
}

/// Writes the header of an array of `len` elements.
fn begin(out: &mut Reply, len: usize, shown: ReplyFormat) {
    let flat = shown == ReplyFormat::Scores && out.resp() == Resp::Two;
    out.array(if flat { 2 * len } else { len });
}

/// Writes one element of an array that `begin` has started.
fn element(out: &mut Reply, (member, score): Element<'_>, shown: ReplyFormat) {
    if shown == ReplyFormat::Scores && out.resp() == Resp::Three {
        out.array(2);
    }
    out.bulk(&member);
    if shown == ReplyFormat::Scores {
        out.double(score.value());
    }
}

/// Replaces the key's value with `elements`, or deletes the key if `elements` is empty.
fn replace(data: &mut Data<'_>, key: Key<'_>, event: &'static str, elements: &[(Box<[u8]>, Score)]) {
    let changes = elements.iter().map(|(member, score)| Change::Set { member, score: *score });
    data.notify_store(Class::ZSET, event, key, |data| data.build::<Zset>(key, changes));
}
