//! The commands for the effects on streams. No command sets a consumer's activity times, or the tokens of
//! idempotent XADD in a way that both Redis and Valkey know, so those are not sent.

use super::output::{Output, decimal};
use crate::object::stream::{Change, Counters, Delivery, Id, Progress, RawId};

/// Sets the progress of group `ARGV[1]`. XGROUP CREATE fails if the group exists, and SETID if it does not.
const SET_GROUP: &[u8] = b"redis.pcall('XGROUP', 'CREATE', KEYS[1], ARGV[1], 0) \
    redis.call('XGROUP', 'SETID', KEYS[1], ARGV[1], ARGV[2], 'ENTRIESREAD', ARGV[3])";

/// Releases the entries from `ARGV[3]` on in group `ARGV[1]`, with the delivery count `ARGV[2]`. On a replica that
/// lacks XNACK, a script fails without aborting its transaction.
const RELEASE: &[u8] = b"for i = 3, #ARGV do \
    redis.call('XNACK', KEYS[1], ARGV[1], 'FAIL', 'IDS', 1, ARGV[i], 'RETRYCOUNT', ARGV[2], 'FORCE') end";

pub(super) fn write(out: &mut Output, key: &[u8], change: Change<'_>, placeholder: &[u8]) {
    match change {
        Change::Add { id, fields, .. } => {
            let id = text(id);
            out.command(&Vec::from_iter([b"XADD", key, &id].into_iter().chain(fields.texts())));
        }
        Change::Delete(id) => out.command(&[b"XDEL", key, &text(id)]),
        Change::Trim(last_removed) => match last_removed.next() {
            Some(first_kept) => out.command(&[b"XTRIM", key, b"MINID", &text(first_kept)]),
            None => out.command(&[b"XTRIM", key, b"MAXLEN", b"0"]),
        },
        Change::Counters(Counters { last, max_deleted, added }) => {
            // This creates the stream if it is missing, and otherwise changes nothing.
            out.command(&[b"XGROUP", b"CREATE", key, placeholder, b"0", b"MKSTREAM"]);
            out.command(&[b"XGROUP", b"DESTROY", key, placeholder]);
            out.command(&[
                b"XSETID",
                key,
                &text(last),
                b"ENTRIESADDED",
                &decimal(added),
                b"MAXDELETEDID",
                &text(max_deleted),
            ]);
        }
        Change::Group { group, progress: Progress { last, read } } => {
            let read = read.map_or_else(|| b"-1".to_vec(), decimal);
            out.command(&[b"EVAL", SET_GROUP, b"1", key, group, &text(last), &read]);
        }
        Change::DestroyGroup(group) => out.command(&[b"XGROUP", b"DESTROY", key, group]),
        Change::Consumer { group, name, .. } => {
            out.command(&[b"XGROUP", b"CREATECONSUMER", key, group, name])
        }
        Change::DeleteConsumer { group, name } => out.command(&[b"XGROUP", b"DELCONSUMER", key, group, name]),
        Change::Deliver { group, owner: Some(owner), delivery: Delivery { time, count }, ids } => {
            let options: [&[u8]; 6] =
                [b"TIME", &decimal(time), b"RETRYCOUNT", &decimal(count), b"FORCE", b"JUSTID"];
            with_ids(out, &[b"XCLAIM", key, group, owner, b"0"], ids, &options);
        }
        Change::Deliver { group, owner: None, delivery, ids } => {
            with_ids(out, &[b"EVAL", RELEASE, b"1", key, group, &decimal(delivery.count)], ids, &[]);
        }
        Change::Acknowledge { group, ids } => with_ids(out, &[b"XACK", key, group], ids, &[]),
        Change::IndexByTime(_) | Change::Idempotency(_) | Change::Token { .. } | Change::ForgetTokens => {}
    }
}

/// Writes a command that has `ids` between the words `before` and `after`, unless there are none.
fn with_ids(out: &mut Output, before: &[&[u8]], ids: &[RawId], after: &[&[u8]]) {
    let ids = Vec::from_iter(ids.iter().map(|id| text(Id::of_raw(*id))));
    if !ids.is_empty() {
        out.command(&[before, &Vec::from_iter(ids.iter().map(Vec::as_slice)), after].concat());
    }
}

fn text(id: Id) -> Vec<u8> {
    id.text(&mut [0; 41]).to_vec()
}
