//! Answers the commands on the whole of database 0, and FLUSHALL, from all shards (rule `slot-counts-once`).
//! `commands/keys/scan/scoped.rs` is each shard's part.

use super::{GATHERED_BYTES_MAX, caller_of, partial, timed_out, too_large};
use crate::clients::Client;
use crate::clients::peer::PeerState;
use crate::commands::framework::session::Session;
use crate::commands::types::cursor::Cursor;
use crate::commands::{Args, Flags, Spec};
use crate::core::NodeCore;
use crate::gateway::frames;
use crate::gateway::link::{Ending, LINK_BROKE};
use crate::gateway::wire::{self, Caller, Control, Marker, Scope, ScopeRole};
use crate::gathering::{self, Answer, Failure, Holder, Question, Role, Share};
use bytes::Bytes;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::slot::Slot;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// A command on a whole database, ready to be sent.
pub(crate) struct DatabaseCommand {
    core: Arc<NodeCore>,
    client: Option<Arc<Client>>,
    caller: Caller,
    name: &'static str,
    is_flush: bool,
    encoded: Vec<u8>,
    slots: SlotSet,
    /// The positions of the flushes that have run.
    written: Arc<Mutex<Vec<(ShardId, Position)>>>,
}

/// The result of a [`DatabaseCommand`].
pub(crate) struct Gathered {
    /// The reply, or `None` if the client has left or the outcome of a flush is unknown.
    pub(crate) reply: Option<Bytes>,
    pub(crate) written: Vec<(ShardId, Position)>,
}

pub(crate) struct ShardReply {
    slots: SlotSet,
    reply: Bytes,
    /// Whether the slots are open, so that another reply may have some of the same keys.
    is_open: bool,
}

impl DatabaseCommand {
    pub(crate) fn new(core: &Arc<NodeCore>, session: &Session, spec: &'static Spec, args: Args<'_>) -> Self {
        let mut encoded = Vec::new();
        wire::encode_command(args.from(0), &mut encoded);
        // Any node can say that a cursor is invalid.
        let cursor_at = if spec.container.is_empty() { 1 } else { 2 };
        let slot_of_cursor =
            || Cursor::parse(args.at(cursor_at)).and_then(|it| Slot::new(it.place)).unwrap_or(Slot::FIRST);
        Self {
            core: Arc::clone(core),
            client: session.client.clone(),
            caller: Caller { db: 0, ..caller_of(session) },
            name: spec.name,
            is_flush: spec.flags.contains(Flags::WRITE),
            encoded,
            slots: if spec.name == "scan" { SlotSet::from_iter([slot_of_cursor()]) } else { SlotSet::all() },
            written: Arc::default(),
        }
    }

    /// Returns a DBSIZE that the gateway sends for itself.
    pub(crate) fn key_count(core: &Arc<NodeCore>, session: &Session) -> Self {
        let (name, mut encoded) = ("dbsize", Vec::new());
        wire::encode_command([name.as_bytes()].into_iter(), &mut encoded);
        let (core, client, caller) = (Arc::clone(core), session.client.clone(), Caller::default());
        Self {
            core,
            client,
            caller,
            name,
            is_flush: false,
            encoded,
            slots: SlotSet::all(),
            written: Arc::default(),
        }
    }

    /// Asks the shards, and writes the reply into `out`.
    pub(crate) async fn run(self, mut out: Reply) -> Gathered {
        let (core, name, written) = (Arc::clone(&self.core), self.name, Arc::clone(&self.written));
        let (timeout, slots) = (core.config().gateway_timeout(), self.slots.clone());
        let (mut replies, mut bytes) = (Vec::new(), 0);
        let collect = |answer: ShardReply| {
            bytes += answer.reply.len();
            replies.push(answer);
            if bytes > GATHERED_BYTES_MAX { Err(Failure::Refused(too_large().to_string())) } else { Ok(()) }
        };
        let deadline = core.now().after(timeout);
        let gathered = gathering::gather(&core.engine, self, slots, Holder::Primary, deadline, collect).await;
        let (counters, written) = (&core.gateway.counters, std::mem::take(&mut *written.lock()));
        let timed_out = |cause: &str| {
            counters.timeouts.fetch_add(1, Relaxed);
            timed_out(timeout, cause)
        };
        let error = match gathered {
            Ok(()) => None,
            Err(Failure::Stopped) => return Gathered { reply: None, written },
            Err(Failure::SlotsMoving) => Some(timed_out("slots kept moving")),
            Err(Failure::Unavailable(cause)) => Some(timed_out(&cause)),
            Err(Failure::Unserved(_)) => Some(Error::SlotNotServed),
            Err(Failure::Refused(text)) => Some(Error::Custom(text.into())),
        };
        match error {
            None => write_merged(name, &replies, core.engine.env.random.u64(), &mut out),
            Some(error) if written.is_empty() => out.error(&error),
            Some(error) => {
                counters.partial_writes.fetch_add(1, Relaxed);
                out.error(&partial(&error.to_string()));
            }
        }
        Gathered { reply: Some(out.into_bytes().into()), written }
    }
}

impl Question for DatabaseCommand {
    type Answer = ShardReply;

    async fn ask(&self, share: Share) -> Result<ShardReply, Failure> {
        let primary_of = |shard| Some(self.core.engine.topology().shards.get(&shard)?.primary);
        let node = share.shard.and_then(primary_of).ok_or(Failure::SlotsMoving)?;
        let role = match share.role {
            Role::Owner | Role::Replica => ScopeRole::Owner,
            Role::Source { target } => ScopeRole::Source { target },
            Role::Target { .. } => ScopeRole::Target,
        };
        let mut commands = Vec::new();
        Control::Scope(Scope { slots: share.slots, role }).encode(&mut commands);
        commands.extend_from_slice(&self.encoded);
        let mut response = self.core.gateway.links.call(node, self.caller.clone(), &commands).await;
        let is_flush = self.changes_data();
        let (marker, reply) = match (response.ending, response.replies.pop()) {
            (Ending::Marker(Marker { stop: Some(stop), .. }), _) => {
                return Err(Failure::Unavailable(stop.cause().into()));
            }
            (Ending::Marker(marker), Some(reply)) => (marker, reply),
            (Ending::NotSent(cause), _) => return Err(Failure::Unavailable(cause)),
            (Ending::Broken | Ending::Marker(_), _) if is_flush => {
                self.core.gateway.counters.unknown_outcomes.fetch_add(1, Relaxed);
                return Err(Failure::Stopped);
            }
            (Ending::Broken | Ending::Marker(_), _) => return Err(Failure::Unavailable(LINK_BROKE.into())),
        };
        if let Some(text) = frames::error_text(&reply) {
            return Err(Failure::Refused(text));
        }
        let slots = marker.covered.filter(|slots| !slots.is_empty()).ok_or(Failure::SlotsMoving)?;
        self.written.lock().extend(marker.written.filter(|_| is_flush));
        Ok(ShardReply { slots, reply, is_open: role != ScopeRole::Owner })
    }

    fn changes_data(&self) -> bool {
        self.is_flush
    }

    /// Fails if the client has left (rule `retry-needs-client`).
    fn check_may_repeat(&self) -> Result<(), Failure> {
        self.core.gateway.counters.retries.fetch_add(1, Relaxed);
        if self.changes_data() && self.client.as_ref().is_some_and(|client| client.is_killed()) {
            // The server has closed the connection, and the client must learn whether some shards were flushed.
            return Err(Failure::Refused(super::closing().to_string()));
        }
        let has_left = self.client.as_ref().is_some_and(|client| client.peer_state() == PeerState::Closed);
        if has_left { Err(Failure::Stopped) } else { Ok(()) }
    }
}

impl Answer for ShardReply {
    fn slots(&self) -> &SlotSet {
        &self.slots
    }

    /// The keys of open slots are counted once here, in [`write_merged`], and not by their target.
    fn take_counted_keys(&mut self) -> Vec<Vec<u8>> {
        Vec::new()
    }
}

/// Writes the reply of the command `name`, given those of the shards.
fn write_merged(name: &str, replies: &[ShardReply], random: u64, out: &mut Reply) {
    let of = |is_open: bool| replies.iter().filter(move |it| it.is_open == is_open).map(|it| &it.reply[..]);
    // The reply to SCAN is a cursor and the keys.
    let keys_in =
        |reply| if name == "scan" { frames::elements(reply).nth(1).unwrap_or_default() } else { reply };
    let moving_keys = || BTreeSet::from_iter(of(true).map(keys_in).flat_map(frames::elements));
    let count_of_others = || of(false).map(keys_in).filter_map(frames::number).sum::<i64>() as usize;
    match name {
        "dbsize" => out.count(count_of_others() + moving_keys().len()),
        "keys" | "scan" => {
            if let Some(first) = replies.first().filter(|_| name == "scan") {
                out.array(2);
                out.raw(frames::elements(&first.reply).next().unwrap_or_default());
            }
            let moving_keys = moving_keys();
            out.array(count_of_others() + moving_keys.len());
            of(false).map(keys_in).for_each(|keys| out.raw(frames::body(keys)));
            moving_keys.iter().for_each(|key| out.raw(key));
        }
        "randomkey" => {
            let keys = Vec::from_iter(replies.iter().filter(|it| !frames::is_null(&it.reply)));
            match keys.get(random as usize % keys.len().max(1)) {
                Some(chosen) => out.raw(&chosen.reply),
                None => out.null(),
            }
        }
        _ => out.ok(),
    }
}

/// Returns the lines of INFO's section Keyspace that sum up those in the `replies` of all primaries.
///
/// While slots move, a key may be in two replies, or in none. `first_database_keys` then has the exact number for
/// database 0. For a pinned database, the highest count of any primary is taken.
pub(crate) fn sum_keyspaces(replies: &[Bytes], first_database_keys: Option<u128>) -> String {
    let mut totals = std::collections::BTreeMap::<u8, [u128; 3]>::new();
    for text in replies.iter().filter_map(|reply| std::str::from_utf8(frames::string(reply)?).ok()) {
        for (db, fields) in text.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')) {
            let mut numbers =
                fields.split(',').filter_map(|field| field.split_once('=')?.1.parse::<u128>().ok());
            let [keys, expiring, average_ttl] = std::array::from_fn(|_| numbers.next().unwrap_or(0));
            let (db, counts) = (db.parse().unwrap_or_default(), [keys, expiring, expiring * average_ttl]);
            let total = totals.entry(db).or_default();
            *total =
                if db == 0 { std::array::from_fn(|at| total[at] + counts[at]) } else { counts.max(*total) };
        }
    }
    if let Some(keys) = first_database_keys {
        totals.entry(0).or_default()[0] = keys;
    }
    let line = |(db, [keys, expiring, ttl_sum]): (u8, [u128; 3])| {
        format!("db{db}:keys={keys},expires={},avg_ttl={}\r\n", expiring.min(keys), ttl_sum / expiring.max(1))
    };
    totals.into_iter().filter(|(_, [keys, ..])| *keys > 0).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_resp::Resp;

    fn merged(name: &str, replies: &[(&'static str, bool)]) -> String {
        let reply = |&(reply, is_open): &(&'static str, bool)| ShardReply {
            slots: SlotSet::default(),
            reply: reply.into(),
            is_open,
        };
        let mut out = Reply::over(Vec::new(), Resp::Two);
        write_merged(name, &Vec::from_iter(replies.iter().map(reply)), 0, &mut out);
        String::from_utf8(out.into_bytes()).unwrap()
    }

    #[test]
    fn key_in_both_shards_of_an_open_slot_counts_once() {
        let (source, target) = (("*2\r\n$1\r\na\r\n$1\r\nb\r\n", true), ("*1\r\n$1\r\nb\r\n", true));
        assert_eq!(merged("dbsize", &[(":5\r\n", false), source, target]), ":7\r\n");
        let keys = merged("keys", &[("*1\r\n$1\r\nc\r\n", false), source, target]);
        assert_eq!(keys, "*3\r\n$1\r\nc\r\n$1\r\na\r\n$1\r\nb\r\n");
    }

    #[test]
    fn scan_of_an_open_slot_has_the_keys_of_both_shards() {
        let source = ("*2\r\n$1\r\n7\r\n*1\r\n$1\r\na\r\n", true);
        let target = ("*2\r\n$1\r\n7\r\n*1\r\n$1\r\nb\r\n", true);
        assert_eq!(merged("scan", &[source, target]), "*2\r\n$1\r\n7\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n");
    }

    #[test]
    fn keys_that_two_shards_report_count_once() {
        let text = b"db0:keys=4,expires=4,avg_ttl=1\r\ndb2:keys=3,expires=0,avg_ttl=0\r\n";
        let info = crate::forwarding::encoded(Resp::Two, |out| out.bulk(text));
        assert_eq!(sum_keyspaces(&[info.clone(), info], Some(4)).as_bytes(), text);
    }

    #[test]
    fn average_ttl_is_weighted_by_the_expiring_keys() {
        let info = |text: &str| crate::forwarding::encoded(Resp::Two, |out| out.bulk(text.as_bytes()));
        let first =
            info("# Keyspace\r\ndb0:keys=4,expires=3,avg_ttl=10\r\ndb2:keys=1,expires=0,avg_ttl=0\r\n");
        let sum = sum_keyspaces(&[first, info("# Keyspace\r\ndb0:keys=2,expires=1,avg_ttl=50\r\n")], None);
        assert_eq!(sum, "db0:keys=6,expires=4,avg_ttl=20\r\ndb2:keys=1,expires=0,avg_ttl=0\r\n");
    }
}
