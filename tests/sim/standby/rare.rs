//! The episodes that need a certain order of events, which random faults seldom produce.

use super::plan::{Fault, Kind};
use super::run::{Checked, require};
use super::world::{LAYOUT, World};
use crate::operator::at;
use capstan_proto::pairing::{PairRole, SWITCHOVER_TIMEOUT};
use capstan_proto::rpc::v1::pairing_change::Change;
use capstan_proto::slot::Slot;

const SEPARATION: Fault = fault(Kind::Separate, 0, 0);
const TIMEOUT_MS: u64 = SWITCHOVER_TIMEOUT.as_millis() as u64;

const fn fault(kind: Kind, side: usize, index: usize) -> Fault {
    Fault { kind, side, index, at_ms: 0, for_ms: 0, drops: false }
}

impl World {
    pub(super) fn cut_off(&mut self) -> Checked {
        self.begin(&SEPARATION);
        self.pass(1_000)?;
        let serial = self.users.book.lock().serial;
        self.pass(2_000)?;
        self.check_acknowledged(serial).map_err(|why| format!("cut off: {why}"))?;
        self.end(&SEPARATION);
        self.settle()?;
        self.stages[0].count("cut off");
        self.check_copies(None)
    }

    pub(super) fn cut_off_and_promote(&mut self) -> Checked {
        let old = self.source()?;
        self.begin(&SEPARATION);
        self.pass(500)?;
        self.give_up_writes_of(old)?;
        self.promote(1 - old)?;
        self.pass(1_000)?;
        self.end(&SEPARATION);
        self.stages[0].count("forced promotions");
        self.rejoin(old)
    }

    pub(super) fn lose_shard(&mut self) -> Checked {
        let old = self.source()?;
        let losses = self.pairing(old)?.losses;
        let kills = self.members(old)?.map(|node| fault(Kind::Kill, old, node));
        self.give_up_writes_of(old)?;
        self.users.book.lock().emptied_side = Some(old);
        kills.iter().for_each(|kill| self.begin(kill));
        self.pass(500)?;
        kills.iter().for_each(|kill| self.end(kill));
        self.until(|world| require(world.pairing(old)?.losses > losses, "the source counts no loss"))?;
        self.until(Self::check_healthy)?;
        // The clients keep reading the standby, whose links have time to connect again.
        self.pass(5_000)?;
        self.promote(1 - old)?;
        self.rejoin(old)?;
        self.users.book.lock().emptied_side = None;
        self.stages[0].count("losses at the source");
        self.settle()
    }

    pub(super) fn cut_at_decision(&mut self) -> Checked {
        let (old, deadline_ms) = (self.source()?, self.ms + TIMEOUT_MS);
        self.request(1 - old, Change::BeginSwitchover(true));
        while self
            .pairing(1 - old)?
            .switchover
            .as_ref()
            .is_none_or(|ends| ends.standby_ends.len() < LAYOUT.shards())
        {
            require(self.ms < deadline_ms, "liveness: the standby does not catch up")?;
            self.step()?;
        }
        self.begin(&SEPARATION);
        self.pass(TIMEOUT_MS + 3_000)?;
        self.end(&SEPARATION);
        self.stages[0].count("cuts at a decision");
        self.settle()
    }

    pub(super) fn promote_outdated_replica(&mut self) -> Checked {
        let old = self.source()?;
        let [primary, replica] = self.members(old)?;
        let isolation = Fault { drops: true, ..fault(Kind::Isolate, old, replica) };
        let kill = fault(Kind::Kill, old, primary);
        self.begin(&isolation);
        self.pass(20_000)?;
        self.request(1 - old, Change::BeginSwitchover(true));
        self.until(|world| require(world.source()? != old, "the clusters do not switch over"))?;
        self.begin(&kill);
        self.end(&isolation);
        self.pass(3_000)?;
        self.stages[old].wishes(|wishes| wishes.failovers.push_back((replica, true)));
        self.until(|world| require(world.members(old)?[0] == replica, "the replica is not promoted"))?;
        self.end(&kill);
        self.stages[0].count("outdated replicas promoted");
        self.settle()
    }

    /// Returns the primary and the replica of the shard that owns the last slot on `side`.
    fn members(&self, side: usize) -> Result<[usize; 2], String> {
        let state = self.state(side);
        let shard = Slot::all().last().and_then(|slot| state.shards.get(&state.owner(slot)?));
        let shard = shard.ok_or("the last slot has no owner")?;
        let rows = (0..LAYOUT.nodes()).filter_map(|node| Some((node, at(&state, node)?)));
        let members = rows.filter(|(_, row)| row.shard == Some(shard.id));
        let (primaries, replicas): (Vec<_>, Vec<_>) = members.partition(|(_, row)| row.id == shard.primary);
        match (&primaries[..], &replicas[..]) {
            ([(primary, _)], [(replica, _)]) => Ok([*primary, *replica]),
            _ => Err("a shard does not have one primary and one replica".to_owned()),
        }
    }

    /// Tells the book that the writes of the source `side` may be lost from now on.
    fn give_up_writes_of(&self, side: usize) -> Checked {
        let next_generation = self.pairing(side)?.generation.number + 1;
        self.users.book.lock().force(next_generation);
        Ok(())
    }

    fn promote(&mut self, side: usize) -> Checked {
        self.request(side, Change::Promote(true));
        self.until(|world| require(world.pairing(side)?.role == PairRole::Active, "nobody is promoted"))
    }

    fn rejoin(&mut self, side: usize) -> Checked {
        self.until(|world| require(world.pairing(side)?.role == PairRole::Fenced, "nobody is fenced"))?;
        self.follow(side)
    }
}
