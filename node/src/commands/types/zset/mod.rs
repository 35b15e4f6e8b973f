//! Sorted sets. Effects state a member's score; when the last member goes, so does the key.

mod add;
mod algebra;
mod blocking;
mod blocking_rows;
mod bounds;
mod pick;
mod pop;
mod range;
mod range_rows;
mod read;
mod remove;
mod rows;

pub(crate) use blocking_rows::ROWS as BLOCKING_ROWS;
pub(crate) use range_rows::ROWS as RANGE_ROWS;
pub(crate) use rows::ROWS;

use crate::key::Key;
use crate::numbers::text::parse_float;
use crate::resp::{Error, Reply, Resp};
use crate::store::Data;
use crate::store::events::Class;
use crate::store::object::zset::{Change, Element};
use crate::store::object::{Score, Zset};

/// An argument as a score.
fn score(text: &[u8]) -> Result<Score, Error> {
    parse_float(text).and_then(Score::new).ok_or(Error::NotFloat)
}

/// How elements are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shown {
    /// Members only.
    Members,
    /// Members with their scores: in RESP2 in turn, in RESP3 as pairs.
    Scores,
}

/// Writes the head of an array of elements.
fn begin(out: &mut Reply, len: usize, shown: Shown) {
    let flat = shown == Shown::Scores && out.resp() == Resp::Two;
    out.array(if flat { 2 * len } else { len });
}

/// Writes an element of such an array.
fn element(out: &mut Reply, (member, score): Element<'_>, shown: Shown) {
    if shown == Shown::Scores && out.resp() == Resp::Three {
        out.array(2);
    }
    out.bulk(member);
    if shown == Shown::Scores {
        out.double(score.value());
    }
}

/// The key holds exactly these elements from now on, or is gone if there are none.
fn replace(data: &mut Data<'_>, key: Key<'_>, event: &'static str, elements: &[(Box<[u8]>, Score)]) {
    let changes = elements.iter().map(|(member, score)| Change::Set { member, score: *score });
    data.notify_store((Class::ZSET, event), key, |data| data.build::<Zset>(key, changes));
}
