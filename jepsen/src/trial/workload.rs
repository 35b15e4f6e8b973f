//! The workloads: builds the commands for each action, and parses the result from each reply. Pure.

use super::client::Request;
use super::{documents, moves};
use crate::history::{Action, Model, Step};
use capstan_jepsen::resp::Value;
use capstan_proto::slot::{SLOTS, Slot};
use std::collections::HashMap;

const GROUP: &str = "group";
const LISTS: u32 = 3;
/// The database of the workload `append-pinned`.
pub(super) const PINNED_DATABASE: u8 = 1;
const COMPARE_AND_SET: &str = "local held = redis.call('GET', KEYS[1]) if (held or '') == ARGV[1] then redis.call('SET', KEYS[1], ARGV[2]) end return held";
/// A script that acknowledges an entry only if its value matches, because the id of a lost entry can be
/// reused for another.
const ACKNOWLEDGE: &str = "local entry = redis.call('XRANGE', KEYS[1], ARGV[2], ARGV[2])[1] \
    return entry and entry[2][2] == ARGV[3] and redis.call('XACK', KEYS[1], ARGV[1], ARGV[2]) or 0";
const TRANSACTION: &str = "local out = {} for i, key in ipairs(KEYS) do \
    out[i] = ARGV[i] == '' and redis.call('LRANGE', key, 0, -1) or redis.call('RPUSH', key, ARGV[i]) end return out";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Workload {
    /// GET, SET, and compare-and-set by script
    Register,
    /// RPUSH and LRANGE on three lists between MULTI and EXEC; only with --plain are they in different slots
    AppendMulti,
    /// Like append-multi, but in a script
    AppendScript,
    /// SADD, SREM and SMEMBERS
    Set,
    /// INCR and GET
    Counter,
    /// RPUSH and LPOP
    Queue,
    /// XADD, XREADGROUP and XACK
    Stream,
    /// Like append-multi, with each list in another database; needs --plain
    AppendDatabases,
    /// A queue whose elements cross slots and databases by LMOVE, BLMOVE, MOVE and scripts; needs --plain
    ListMove,
    /// HSET and DEL of indexed hashes, with FT.SEARCH and FT.AGGREGATE on every node; needs Capstan
    Search,
    /// Like append-multi, in a pinned database and without a hash tag; needs --gateway
    AppendPinned,
}

impl Workload {
    pub(super) fn model(self) -> Model {
        match self {
            Self::Register => Model::Register,
            Self::AppendMulti | Self::AppendScript | Self::AppendDatabases | Self::AppendPinned => {
                Model::Append
            }
            Self::Set => Model::Set,
            Self::Counter => Model::Counter,
            Self::Queue | Self::ListMove => Model::Queue,
            Self::Stream => Model::Stream,
            Self::Search => Model::Search,
        }
    }

    pub(super) fn needs_databases(self) -> bool {
        matches!(self, Self::AppendDatabases | Self::ListMove)
    }

    /// The keys in the store for a key of the history.
    pub(super) fn stored_keys(self, key: &str) -> Vec<String> {
        match self.model() == Model::Append {
            true => (0..LISTS).map(|list| format!("{key}:{list}")).collect(),
            false => vec![key.to_owned()],
        }
    }
}

/// Hash tags with their slots, one in each of `count` equal ranges.
pub(super) fn tags(count: usize) -> Vec<(String, u16)> {
    let all = || {
        (0..u32::MAX).map(|number| number.to_string()).map(|tag| (Slot::of_key(tag.as_bytes()).number(), tag))
    };
    let in_range = |range| all().find(|(slot, _)| usize::from(*slot) * count / usize::from(SLOTS) == range);
    (0..count).filter_map(in_range).map(|(slot, tag)| (tag, slot)).collect()
}

/// Appends a hash tag in the home of [`PINNED_DATABASE`]. Faults then aim at that slot too, and the checkers find
/// it in the keys of the history. Tags that a serving trace could not tell from it are removed.
pub(super) fn add_home_tag(tags: &mut Vec<(String, u16)>) {
    let Some(home) = Slot::home_of(PINNED_DATABASE) else { return };
    let tag = (0..u32::MAX).map(|number| number.to_string()).find(|tag| Slot::of_key(tag.as_bytes()) == home);
    tags.retain(|(_, slot)| slot % documents::LANES != home.number() % documents::LANES);
    tags.extend(tag.map(|tag| (tag, home.number())));
}

pub(super) fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

pub(super) fn create_group(key: &str) -> Request {
    Request::One(words(&["XGROUP", "CREATE", key, GROUP, "0", "MKSTREAM"]))
}

/// `entry` is the id of the stream entry that an acknowledgement names.
pub(super) fn request(workload: Workload, key: &str, action: &Action, entry: &str) -> Request {
    Request::One(match action {
        Action::Read { .. } | Action::Count { .. } => words(&["GET", key]),
        Action::Write { value } => words(&["SET", key, &value.to_string()]),
        Action::Cas { from, to, .. } => {
            let from = from.map(|from| from.to_string()).unwrap_or_default();
            words(&["EVAL", COMPARE_AND_SET, "1", key, &from, &to.to_string()])
        }
        Action::Txn { steps } => return transaction(workload, key, steps),
        Action::Pop { .. } if workload == Workload::ListMove => moves::pop(key),
        Action::Rest { .. } if workload == Workload::ListMove => moves::read(key),
        Action::Add { value } => words(&["SADD", key, &value.to_string()]),
        Action::Remove { value } => words(&["SREM", key, &value.to_string()]),
        Action::Members { .. } => words(&["SMEMBERS", key]),
        Action::Incr { .. } => words(&["INCR", key]),
        Action::Push { value } => words(&["RPUSH", key, &value.to_string()]),
        Action::Pop { .. } => words(&["LPOP", key]),
        Action::Rest { .. } => words(&["LRANGE", key, "0", "-1"]),
        Action::Publish { value } => words(&["XADD", key, "*", "value", &value.to_string()]),
        Action::Deliver { .. } => {
            words(&["XREADGROUP", "GROUP", GROUP, "consumer", "COUNT", "1", "STREAMS", key, ">"])
        }
        Action::Ack { value } => words(&["EVAL", ACKNOWLEDGE, "1", key, GROUP, entry, &value.to_string()]),
        Action::Store { document, value } => documents::store_command(key, *document, *value),
        Action::Search(search) => documents::search_command(key, search.query),
        Action::Audit { .. } => {
            let pending = words(&["XPENDING", key, GROUP, "-", "+", "100000000"]);
            return Request::Transaction(vec![
                words(&["XRANGE", key, "-", "+"]),
                pending,
                words(&["XINFO", "GROUPS", key]),
            ]);
        }
    })
}

fn transaction(workload: Workload, key: &str, steps: &[Step]) -> Request {
    let steps = steps.iter().map(|step| match step {
        Step::Append(list, value) => (*list, value.to_string()),
        Step::Read(list, _) => (*list, String::new()),
    });
    let key = if workload == Workload::AppendPinned { key.replace(['{', '}'], "") } else { key.to_owned() };
    let name = |list: u32| format!("{key}:{list}");
    let command = |(list, value): (u32, String)| match value.is_empty() {
        true => words(&["LRANGE", &name(list), "0", "-1"]),
        false => words(&["RPUSH", &name(list), &value]),
    };
    let select = |database: u32| words(&["SELECT", &database.to_string()]);
    if workload == Workload::AppendScript {
        let (lists, values): (Vec<_>, Vec<_>) = steps.map(|(list, value)| (name(list), value)).unzip();
        Request::One([words(&["EVAL", TRANSACTION, &lists.len().to_string()]), lists, values].concat())
    } else if workload == Workload::AppendDatabases {
        Request::Transaction(
            steps.flat_map(|step| [select(step.0), command(step)]).chain([select(0)]).collect(),
        )
    } else if workload == Workload::AppendPinned {
        Request::PinnedTransaction(steps.map(command).collect())
    } else {
        Request::Transaction(steps.map(command).collect())
    }
}

/// Information in a reply besides the action's result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    Done,
    /// There was nothing to remove or acknowledge.
    NoEffect,
    /// A stream entry with this id was delivered.
    Entry(String),
}

/// Fills in an action's result. Nothing if the command cannot return this reply.
pub(super) fn interpret(action: &mut Action, reply: &Value) -> Option<Answer> {
    let numbers = |reply: &Value| reply.items()?.iter().map(Value::integer).collect::<Option<Vec<_>>>();
    match action {
        Action::Read { value }
        | Action::Count { value }
        | Action::Pop { value }
        | Action::Cas { found: value, .. } => {
            *value = if *reply == Value::Null { None } else { Some(reply.integer()?) };
        }
        Action::Incr { value } => *value = Some(reply.integer()?),
        Action::Write { .. } => reply.is_ok().then_some(())?,
        Action::Add { .. } | Action::Push { .. } => (reply.integer()? > 0).then_some(())?,
        Action::Publish { .. } => entry_id(reply).map(drop)?,
        Action::Remove { .. } | Action::Ack { .. } if reply.integer()? == 0 => return Some(Answer::NoEffect),
        Action::Remove { .. } | Action::Ack { .. } => {}
        Action::Members { values } | Action::Rest { values } => *values = numbers(reply)?,
        Action::Txn { steps } => {
            // OK is the reply to SELECT.
            let replies = Vec::from_iter(reply.items()?.iter().filter(|reply| !reply.is_ok()));
            (replies.len() == steps.len()).then_some(())?;
            for (step, reply) in steps.iter_mut().zip(replies) {
                match step {
                    Step::Append(..) => reply.integer().map(drop)?,
                    Step::Read(_, values) => *values = numbers(reply)?,
                }
            }
        }
        Action::Store { .. } => reply.integer().map(drop)?,
        Action::Search(search) => documents::interpret(search, reply)?,
        Action::Deliver { .. } if *reply == Value::Null => {}
        Action::Deliver { value } => {
            let ((time, sequence), number) =
                entry(reply.items()?.first()?.items()?.get(1)?.items()?.first()?)?;
            *value = Some(number);
            return Some(Answer::Entry(format!("{time}-{sequence}")));
        }
        Action::Audit { entries, pending, undelivered } => {
            let [range, waiting, groups] = reply.items()? else { return None };
            let all: Vec<_> = range.items()?.iter().map(entry).collect::<Option<_>>()?;
            let group = groups.items()?.first()?.items()?;
            let last =
                group.chunks(2).find(|field| field[0].text().as_deref() == Some("last-delivered-id"))?;
            let (last, by_id) = (entry_id(last.get(1)?)?, all.iter().copied().collect::<HashMap<_, _>>());
            let value_of = |row: &Value| by_id.get(&entry_id(row.items()?.first()?)?).copied();
            *pending = waiting.items()?.iter().map(value_of).collect::<Option<_>>()?;
            *entries = all.iter().map(|(_, value)| *value).collect();
            *undelivered = all.iter().filter(|(id, _)| *id > last).map(|(_, value)| *value).collect();
        }
    }
    Some(Answer::Done)
}

fn entry_id(id: &Value) -> Option<(u64, u64)> {
    let id = id.text()?;
    let (time, sequence) = id.split_once('-')?;
    Some((time.parse().ok()?, sequence.parse().ok()?))
}

fn entry(entry: &Value) -> Option<((u64, u64), i64)> {
    let [id, fields] = entry.items()? else { return None };
    Some((entry_id(id)?, fields.items()?.get(1)?.integer()?))
}
