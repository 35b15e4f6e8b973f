//! Maintenance notifications (CLIENT MAINT_NOTIFICATIONS) about slot migrations and planned failovers. This
//! module does no I/O.
//!
//! A node has one [`Board`], which holds what is in progress in its shard and the slots that most recently
//! changed primary. Nothing is queued per client. A client is sent the difference between the board and its
//! [`NoticeCursor`], however old that is. Clients relax their timeouts between a start notification and its
//! end, and some count them, so each start is ended before the next is sent.

use super::{View, ViewSource};
use capstan_node_resp::Reply;
use capstan_proto::migration::{Migration, MigrationKind};
use capstan_proto::settings::HOLD_LIMIT;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{ShardPhase, ShardRow};
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of recent changes of slot owners that are kept for notifying clients. A client that has
/// missed more learns the rest through MOVED.
const OWNER_CHANGES_MAX: usize = 32;

/// Slots that have moved to another primary, keyed by the addresses of the old and the new primary.
type Moved = BTreeMap<[Address; 2], Vec<SlotRange>>;
/// A node's `host:port`, first for plain and then for TLS connections.
type Address = [String; 2];

/// What maintenance notifications currently have to announce: running migrations, a planned failover, and
/// slots that recently moved.
#[derive(Debug, Default)]
pub struct Board {
    /// The index of the version of the cluster state that last changed this `Board`.
    index: u64,
    /// The number of this node's shard.
    shard: u32,
    /// Slots that are being copied out of this shard.
    leaving: Vec<SlotRange>,
    /// During a planned failover of this shard: the longest pause of clients, in seconds.
    failing_over: Option<u64>,
    /// The recent changes of slot owners, oldest first. Each has the index of the version that made it, by
    /// which a client recognizes a change that another node has already reported.
    moved: VecDeque<(u64, Moved)>,
    /// The total number of entries ever added to `moved`.
    posted: usize,
}

/// Tracks which maintenance notifications one client has been sent.
#[derive(Debug)]
pub struct NoticeCursor {
    /// The client uses TLS, and is sent the TLS ports.
    pub is_tls: bool,
    posted: usize,
    migrating: bool,
    failing_over: bool,
}

impl Board {
    /// Records the migrations, planned failovers and owner changes between the views `before` and `after`.
    /// Returns whether there is anything new to tell clients.
    pub fn follow(&mut self, before: &View, after: &View) -> bool {
        if after.source() != ViewSource::Live {
            return false;
        }
        let leaving: Vec<SlotRange> = exports(after).flat_map(|export| export.slots.clone()).collect();
        let planned = after.shard().and_then(|shard| shard.phase.planned());
        let failing_over = planned.map(|_| after.topology().setting_number(HOLD_LIMIT).div_ceil(1000));
        let moved = moved(before, after);
        if moved.is_empty() && leaving == self.leaving && failing_over == self.failing_over {
            return false;
        }
        (self.index, self.leaving, self.failing_over) =
            (after.topology().version.index, leaving, failing_over);
        self.shard = after.shard().map_or(self.shard, |shard| shard.number);
        if !moved.is_empty() {
            self.moved.drain(..self.moved.len().saturating_sub(OWNER_CHANGES_MAX - 1));
            self.moved.push_back((self.index, moved));
            self.posted += 1;
        }
        true
    }

    /// Returns the cursor for a client that subscribes now.
    pub const fn new_cursor(&self) -> NoticeCursor {
        NoticeCursor { is_tls: false, posted: self.posted, migrating: false, failing_over: false }
    }

    /// Writes the notifications that end a maintenance: FAILED_OVER if a failover that was announced to the
    /// client has ended, and one SMIGRATED for all owner changes that it has not seen.
    pub fn write_ends(&self, cursor: &mut NoticeCursor, out: &mut Reply) {
        if cursor.failing_over && self.failing_over.is_none() {
            cursor.failing_over = false;
            head(out, "FAILED_OVER", self.index, 1);
            self.name_shard(out);
        }
        let unseen = self.moved.range(self.moved.len().saturating_sub(self.posted - cursor.posted)..);
        let Some((index, _)) = unseen.clone().next_back() else { return };
        (cursor.posted, cursor.migrating) = (self.posted, false);
        head(out, "SMIGRATED", *index, 1);
        out.array(unseen.clone().map(|(_, moved)| moved.len()).sum());
        for ([from, to], slots) in unseen.flat_map(|(_, moved)| moved) {
            out.array(3);
            let kind = usize::from(cursor.is_tls);
            [&from[kind], &to[kind], &listed(slots)].iter().for_each(|text| out.bulk(text.as_bytes()));
        }
    }

    /// Writes SMIGRATING if a migration is running and FAILING_OVER if a planned failover is, unless the
    /// client has already been told.
    pub fn write_starts(&self, cursor: &mut NoticeCursor, out: &mut Reply) {
        if !self.leaving.is_empty() && !cursor.migrating {
            cursor.migrating = true;
            head(out, "SMIGRATING", self.index, 1);
            out.bulk(listed(&self.leaving).as_bytes());
        }
        if let Some(seconds) = self.failing_over.filter(|_| !cursor.failing_over) {
            cursor.failing_over = true;
            head(out, "FAILING_OVER", self.index, 2);
            out.int(seconds as i64);
            self.name_shard(out);
        }
    }

    /// Writes the shard's number as a JSON list.
    fn name_shard(&self, out: &mut Reply) {
        out.bulk(format!("[\"{}\"]", self.shard).as_bytes());
    }
}

fn head(out: &mut Reply, kind: &str, index: u64, more: usize) {
    out.push(2 + more);
    out.bulk(kind.as_bytes());
    out.int(index as i64);
}

fn listed(slots: &[SlotRange]) -> String {
    slots.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

fn exports(view: &View) -> impl Iterator<Item = &Migration> {
    let own = view.shard().map(|shard| shard.id);
    view.topology()
        .migrations
        .values()
        .filter(move |it| it.way == MigrationKind::Copied && Some(it.id.source) == own)
}

/// Returns the address to which MOVED would redirect a client.
fn address(view: &View, shard: &ShardRow) -> Address {
    let Some(node) = view.topology().nodes.get(&shard.primary) else { return [":0"; 2].map(str::to_owned) };
    let host = view.endpoint(node, "").unwrap_or_default();
    [false, true].map(|is_tls| format!("{host}:{}", node.addresses.port_for(is_tls)))
}

/// Returns the owner changes between two views that clients should be notified of.
///
/// A client responds to each notification by fetching the whole slot map from some node, so two cases are
/// omitted. One is a single slot that has moved key by key, because thousands more usually follow. The other
/// is an unplanned failover, because clients might ask the failed primary for the map.
fn moved(before: &View, after: &View) -> Moved {
    let mut moved = Moved::new();
    let written = before.topology().shards.written_since(&after.topology().shards);
    let planned: Vec<_> =
        written.filter(|shard| shard.phase != ShardPhase::Steady).map(|shard| Some(shard.id)).collect();
    // Skip the comparison in the common case: both views share the same slot ranges, and no planned failover
    // has changed.
    let is_still = planned.is_empty() && std::ptr::eq(before.runs(), after.runs());
    for old in if is_still { &[] } else { before.runs() } {
        let from_here = after.runs().iter().skip(after.runs().partition_point(|new| new.last < old.first));
        for new in from_here.take_while(|new| new.first <= old.last) {
            if old.owner == new.owner && !planned.contains(&old.owner) {
                continue;
            }
            let (first, last) = (old.first.max(new.first), old.last.min(new.last));
            let (Some(from), Some(to)) = (before.owner(first), after.owner(first)) else { continue };
            let is_news = match from.id == to.id {
                true => from.primary != to.primary && matches!(from.phase, ShardPhase::Planned { .. }),
                false => first != last || !before.topology().open.contains_key(&(first, from.id)),
            };
            if is_news {
                let way = [address(before, from), address(after, to)];
                moved.entry(way).or_default().push(SlotRange { first, last });
            }
        }
    }
    // The protocol has no notification for an aborted migration, so report its slots as moved to the same
    // address.
    for over in exports(before).filter(|old| exports(after).all(|new| new.id != old.id)) {
        let stays = |run: &SlotRange| after.topology().owner(run.first) == Some(over.id.source);
        let source = after.topology().shards.get(&over.id.source);
        if let Some(source) = source.filter(|_| over.slots.iter().all(stays)) {
            moved.entry([(); 2].map(|()| address(after, source))).or_default().extend(&over.slots);
        }
    }
    moved
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples::{arrived, moving};
    use crate::view::samples::{cluster, node, seen_by, slot};
    use capstan_node_resp::Resp;
    use capstan_proto::ids::AttemptId;
    use capstan_proto::migration::Mark;
    use capstan_proto::topology::{Row, Topology};

    fn shard(primary: u8) -> ShardRow {
        cluster().led_by(node(primary)).expect("it leads").clone()
    }

    fn with(row: Row) -> Topology {
        let mut topology = cluster();
        topology.set(row);
        topology
    }

    /// Returns the notifications sent to a client of node `byte` that is updated after each `every` states.
    fn notifications(byte: u8, states: &[Topology], every: usize) -> String {
        let (mut board, mut out) = (Board::default(), Reply::over(Vec::new(), Resp::Three));
        let (mut heard, mut view) = (board.new_cursor(), seen_by(byte, cluster()));
        for some in states.chunks(every) {
            for state in some {
                let before = std::mem::replace(&mut view, seen_by(byte, state.clone()));
                board.follow(&before, &view);
            }
            board.write_ends(&mut heard, &mut out);
            board.write_starts(&mut heard, &mut out);
        }
        let text = String::from_utf8_lossy(out.bytes()).replace("10.0.0.1:", "");
        text.lines().filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
    }

    const BEGUN: &str = ">3 SMIGRATING :9 200";

    #[test]
    fn migration_start_is_notified_on_the_source_and_its_end_on_every_node() {
        let (states, ended) = ([moving(1), moving(1), arrived()], ">3 SMIGRATED :9 *1 *3 7001 7002 200");
        assert_eq!(notifications(1, &states, 1), format!("{BEGUN} {ended}"));
        assert_eq!(notifications(2, &states, 1), ended);
    }

    #[test]
    fn aborted_migration_is_notified_as_ended_before_the_next_one_starts() {
        let states = [moving(1), moving(2)];
        assert_eq!(
            notifications(1, &states, 1),
            format!("{BEGUN} >3 SMIGRATED :9 *1 *3 7001 7001 200 {BEGUN}")
        );
        assert_eq!(notifications(2, &states, 1), "");
    }

    #[test]
    fn lagging_client_gets_the_recent_moves_in_one_push() {
        let states: Vec<Topology> = (0..OWNER_CHANGES_MAX).flat_map(|_| [arrived(), cluster()]).collect();
        let all = " *3 7001 7002 200 *3 7002 7001 200".repeat(OWNER_CHANGES_MAX / 2);
        assert_eq!(
            notifications(1, &states, states.len()),
            format!(">3 SMIGRATED :9 *{OWNER_CHANGES_MAX}{all}")
        );
    }

    #[test]
    fn planned_failover_is_notified_but_a_lost_primary_or_an_open_slot_is_not() {
        let phase = ShardPhase::Planned { attempt: AttemptId(1), candidate: node(4) };
        let planned = with(Row::Shard(ShardRow { phase, ..shard(1) }));
        let promoted = with(Row::Shard(ShardRow { primary: node(4), replicas: vec![node(1)], ..shard(1) }));
        let both = r#">4 FAILING_OVER :9 :2 ["1"] >3 FAILED_OVER :9 ["1"]"#;
        assert_eq!(notifications(1, &[planned.clone(), cluster()], 1), both);
        let moved = format!("{both} >3 SMIGRATED :9 *1 *3 7001 7004 100-8191");
        assert_eq!(notifications(1, &[planned, promoted.clone()], 1), moved);
        assert_eq!(notifications(2, &[promoted], 1), "");
        let mark = Some(Mark::Migrating { to: shard(2).id });
        assert_eq!(
            notifications(1, &[with(Row::Open { slot: slot(200), shard: shard(1).id, mark }), arrived()], 1),
            ""
        );
    }
}
