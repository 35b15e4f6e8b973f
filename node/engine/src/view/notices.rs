//! What clients that have asked for it (CLIENT MAINT_NOTIFICATIONS) are told of moves and planned failovers. Pure.
//!
//! A node has one [`Board`]: what is under way in its shard, and the last slots that have found another primary. Nothing is
//! queued for a client: it is told the difference between the board and what it has [`Heard`], however long ago that was.
//! Clients are patient from a beginning to its end, and some count the two, so each beginning is ended before the next.

use super::{View, ViewSource};
use crate::resp::Reply;
use capstan_proto::migration::{Migration, Way};
use capstan_proto::settings::HOLD_LIMIT;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{ShardPhase, ShardRow};
use std::collections::{BTreeMap, VecDeque};

/// So many changes of owners are remembered. Who has missed more learns the rest by MOVED.
const KEPT: usize = 32;

/// Slots, by the addresses that clients had and have for them.
type Moved = BTreeMap<[Address; 2], Vec<SlotRange>>;
/// `host:port` for plain and for TLS connections.
type Address = [String; 2];

/// All that there is to tell.
#[derive(Debug, Default)]
pub struct Board {
    /// The index of the last cluster state that changed any of it.
    index: u64,
    /// The number of this node's shard.
    shard: u32,
    /// Slots that are being copied out of it.
    leaving: Vec<SlotRange>,
    /// It fails over, which holds clients for so many seconds at most.
    failing_over: Option<u64>,
    /// Oldest first, each with the index of its cluster state: by that a client knows what another node has told it already.
    moved: VecDeque<(u64, Moved)>,
    /// How many of those there ever were.
    posted: usize,
}

/// What one client knows of the board.
#[derive(Debug)]
pub struct Heard {
    /// It is told the TLS ports.
    pub is_tls: bool,
    posted: usize,
    migrating: bool,
    failing_over: bool,
}

impl Board {
    /// Takes over what has changed from one view to the next. Whether that is anything.
    pub fn follow(&mut self, before: &View, after: &View) -> bool {
        if after.standing() != ViewSource::Live {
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
            self.moved.drain(..self.moved.len().saturating_sub(KEPT - 1));
            self.moved.push_back((self.index, moved));
            self.posted += 1;
        }
        true
    }

    /// For a client that listens from now on.
    pub const fn newcomer(&self) -> Heard {
        Heard { is_tls: false, posted: self.posted, migrating: false, failing_over: false }
    }

    /// FAILED_OVER, and one SMIGRATED for all that has moved.
    pub fn tell_ends(&self, heard: &mut Heard, out: &mut Reply) {
        if heard.failing_over && self.failing_over.is_none() {
            heard.failing_over = false;
            head(out, "FAILED_OVER", self.index, 1);
            self.name_shard(out);
        }
        let unheard = self.moved.range(self.moved.len().saturating_sub(self.posted - heard.posted)..);
        let Some((index, _)) = unheard.clone().next_back() else { return };
        (heard.posted, heard.migrating) = (self.posted, false);
        head(out, "SMIGRATED", *index, 1);
        out.array(unheard.clone().map(|(_, moved)| moved.len()).sum());
        for ([from, to], slots) in unheard.flat_map(|(_, moved)| moved) {
            out.array(3);
            let kind = usize::from(heard.is_tls);
            [&from[kind], &to[kind], &listed(slots)].iter().for_each(|text| out.bulk(text.as_bytes()));
        }
    }

    /// SMIGRATING and FAILING_OVER.
    pub fn tell_beginnings(&self, heard: &mut Heard, out: &mut Reply) {
        if !self.leaving.is_empty() && !heard.migrating {
            heard.migrating = true;
            head(out, "SMIGRATING", self.index, 1);
            out.bulk(listed(&self.leaving).as_bytes());
        }
        if let Some(seconds) = self.failing_over.filter(|_| !heard.failing_over) {
            heard.failing_over = true;
            head(out, "FAILING_OVER", self.index, 2);
            out.int(seconds as i64);
            self.name_shard(out);
        }
    }

    /// As a list in JSON.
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
    view.topology().migrations.values().filter(move |it| it.way == Way::Copied && Some(it.id.source) == own)
}

/// Where MOVED would send a client.
fn address(view: &View, shard: &ShardRow) -> Address {
    let Some(node) = view.topology().nodes.get(&shard.primary) else { return [":0"; 2].map(str::to_owned) };
    let host = view.endpoint(node, "").unwrap_or_default();
    [false, true].map(|is_tls| format!("{host}:{}", node.addresses.port_for(is_tls)))
}

/// Clients answer each of these by asking some node for all owners. So neither a slot that has moved key by key is among
/// them, since thousands follow it, nor the loss of a primary, which may be the node that they would ask.
fn moved(before: &View, after: &View) -> Moved {
    let mut moved = Moved::new();
    let written = before.topology().shards.written_since(&after.topology().shards);
    let planned: Vec<_> =
        written.filter(|shard| shard.phase != ShardPhase::Steady).map(|shard| Some(shard.id)).collect();
    // Most versions share their owners with the one before, and end no planned failover.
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
    // There is no word for a move that was undone: its slots have gone to where they are.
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
    use crate::resp::Resp;
    use crate::view::samples::{arrived, moving};
    use crate::view::samples::{cluster, node, seen_by, slot};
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

    /// The words that a client of a node is told, which listens after every so many states.
    fn told(byte: u8, states: &[Topology], every: usize) -> String {
        let (mut board, mut out) = (Board::default(), Reply::over(Vec::new(), Resp::Three));
        let (mut heard, mut view) = (board.newcomer(), seen_by(byte, cluster()));
        for some in states.chunks(every) {
            for state in some {
                let before = std::mem::replace(&mut view, seen_by(byte, state.clone()));
                board.follow(&before, &view);
            }
            board.tell_ends(&mut heard, &mut out);
            board.tell_beginnings(&mut heard, &mut out);
        }
        let text = String::from_utf8_lossy(out.bytes()).replace("10.0.0.1:", "");
        text.lines().filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
    }

    const BEGUN: &str = ">3 SMIGRATING :9 200";

    #[test]
    fn clients_of_the_owner_hear_that_a_move_begins_and_all_that_it_has_ended() {
        let (states, ended) = ([moving(1), moving(1), arrived()], ">3 SMIGRATED :9 *1 *3 7001 7002 200");
        assert_eq!(told(1, &states, 1), format!("{BEGUN} {ended}"));
        assert_eq!(told(2, &states, 1), ended);
    }

    #[test]
    fn a_move_that_is_undone_ends_where_it_began_before_the_next_begins() {
        let states = [moving(1), moving(2)];
        assert_eq!(told(1, &states, 1), format!("{BEGUN} >3 SMIGRATED :9 *1 *3 7001 7001 200 {BEGUN}"));
        assert_eq!(told(2, &states, 1), "");
    }

    #[test]
    fn who_has_not_listened_for_long_is_told_the_last_moves_in_one_push() {
        let states: Vec<Topology> = (0..KEPT).flat_map(|_| [arrived(), cluster()]).collect();
        let all = " *3 7001 7002 200 *3 7002 7001 200".repeat(KEPT / 2);
        assert_eq!(told(1, &states, states.len()), format!(">3 SMIGRATED :9 *{KEPT}{all}"));
    }

    #[test]
    fn a_planned_failover_moves_its_slots_and_neither_a_loss_nor_an_open_slot_is_told() {
        let phase = ShardPhase::Planned { attempt: AttemptId(1), candidate: node(4) };
        let planned = with(Row::Shard(ShardRow { phase, ..shard(1) }));
        let promoted = with(Row::Shard(ShardRow { primary: node(4), replicas: vec![node(1)], ..shard(1) }));
        let both = r#">4 FAILING_OVER :9 :2 ["1"] >3 FAILED_OVER :9 ["1"]"#;
        assert_eq!(told(1, &[planned.clone(), cluster()], 1), both);
        let moved = format!("{both} >3 SMIGRATED :9 *1 *3 7001 7004 100-8191");
        assert_eq!(told(1, &[planned, promoted.clone()], 1), moved);
        assert_eq!(told(2, &[promoted], 1), "");
        let mark = Some(Mark::Migrating { to: shard(2).id });
        assert_eq!(
            told(1, &[with(Row::Open { slot: slot(200), shard: shard(1).id, mark }), arrived()], 1),
            ""
        );
    }
}
