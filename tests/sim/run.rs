//! One run of the failover, outage, lag or plain scenario: applies the plan, heals every fault, and waits
//! for the cluster to recover.
//!
//! The cluster must recover by itself, with two exceptions. If the primary and all its witnesses have
//! vanished and one of them returns from a copy of its directory, nothing shows that the original has
//! stopped. The operator then states with `capstan confirm-stopped` that their processes are gone, which
//! gives up no disk.
//!
//! And if a strict shard has lost the processes of its primary and its whole in-sync set, the operator
//! accepts the loss with `capstan failover --force`.

use crate::faults::LINKS_SETTLE_MS;
use crate::healed;
use crate::plan::Plan;
use crate::stage::Outcome;
use crate::world::{World, machine_of};
use capstan_proto::rules::Rules;
use std::sync::atomic::Ordering::Relaxed;

/// The time that a healed cluster has to recover. After a reboot of a primary and its witnesses, it waits for
/// a new leader's grace period, then to fence, and then to confirm the fence. Each takes up to 7 s.
const RECOVERY_MS: u64 = 30_000;
/// The number of steps for which the recovered cluster must stay so. Each shard must execute a command
/// meanwhile.
const STABLE_STEPS: u64 = 400;
/// The time that the replicas have to catch up once the clients are quiet, and the operator to read the
/// history.
const QUIET_MS: u64 = 8_000;
/// The interval between checks of a condition that the run waits for.
const CHECK_INTERVAL_MS: u64 = 100;

/// Runs a plan to its end, or to the first violation.
pub(crate) fn run(seed: u64, plan: &Plan, rules: Rules, aloud: bool) -> Outcome {
    let mut world = World::new(seed, plan, rules, aloud);
    world.stage.event(&format!("{:?}", plan.setup));
    world.within(plan.heal_ms, |_| false);
    world.heal();
    let served_since_ms = world.recover();
    world.stage.set_quiet();
    world.within(QUIET_MS, |world| {
        healed::not_level(&world.stage).is_none() && healed::is_history_read(&world.stage)
    });
    if !world.stage.is_broken() {
        healed::check(&world.stage, served_since_ms);
    }
    world.stage.count_more("virtual seconds", world.ms / 1000);
    world.stage.outcome(seed)
}

impl World {
    /// Steps until `holds` is true, for at most `limit_ms`, and returns whether it is. A violation ends the
    /// wait.
    fn within(&mut self, limit_ms: u64, mut holds: impl FnMut(&Self) -> bool) -> bool {
        let until = self.ms + limit_ms;
        while self.ms < until && !self.stage.is_broken() {
            self.step();
            if self.ms.is_multiple_of(CHECK_INTERVAL_MS) && holds(self) {
                return true;
            }
        }
        false
    }

    /// Waits until every shard has recovered and stayed so, and returns since when.
    fn recover(&mut self) -> u64 {
        let (settled_ms, stable_ms) = (self.ms + LINKS_SETTLE_MS, STABLE_STEPS * self.stage.setup.step_ms);
        let mut since_ms = self.ms;
        let mut is_stable = |world: &Self| {
            if healed::not_recovered(&world.stage).is_some() {
                since_ms = world.ms;
            }
            world.ms >= settled_ms.max(since_ms + stable_ms)
        };
        let mut has_recovered = self.within(RECOVERY_MS, &mut is_stable);
        let shards = 0..self.stage.setup.layout.shards();
        let stuck: Vec<usize> = shards.clone().filter(|shard| self.needs_operator(*shard)).collect();
        if !has_recovered && !stuck.is_empty() {
            self.stage.count_more("healed: a shard needed the operator", stuck.len() as u64);
            self.stage.wishes(|wishes| wishes.stopped.extend(stuck));
            has_recovered = self.within(RECOVERY_MS, &mut is_stable);
        }
        let stuck: Vec<usize> = shards.filter(|shard| self.needs_consent(*shard)).collect();
        if !has_recovered && !stuck.is_empty() {
            self.stage.count_more("healed: a strict shard needed consent", stuck.len() as u64);
            self.stage.wishes(|wishes| wishes.failovers.extend(stuck.into_iter().map(|shard| (shard, true))));
            has_recovered = self.within(RECOVERY_MS, &mut is_stable);
        }
        if !has_recovered && !self.stage.is_broken() {
            let why = healed::not_recovered(&self.stage);
            self.stage
                .broken(why.unwrap_or_else(|| "liveness: the cluster does not stay recovered".to_owned()));
        }
        self.ms.saturating_sub(stable_ms)
    }

    /// Returns whether `shard` is strict, and no process of its primary or its in-sync set is left.
    fn needs_consent(&self, shard: usize) -> bool {
        let shared = self.stage.shared.lock();
        let Some(row) = shared.shard_of(shard).filter(|_| self.stage.setup.layout.is_strict()) else {
            return false;
        };
        let members = row.safety.in_sync.members.iter().map(|member| (member.node, member.incarnation));
        let all: Vec<_> = members.chain([(row.primary, row.incarnation)]).collect();
        shared.processes.values().filter_map(|process| process.incarnation()).all(|id| !all.contains(&id))
    }

    /// Returns whether the primary of `shard` and all its witnesses have vanished, and the directory of one
    /// of them has been copied.
    fn needs_operator(&self, shard: usize) -> bool {
        let shared = self.stage.shared.lock();
        let Some(row) = shared.shard_of(shard).filter(|row| row.witness_set.may_serve()) else {
            return false;
        };
        let witnesses = row.witness_set.listed().iter().map(|witness| (witness.node, witness.incarnation));
        let all: Vec<_> = witnesses.chain([(row.primary, row.incarnation)]).collect();
        let was_copied =
            |node| self.copies.get(&machine_of(node, 'b')).is_some_and(|it| it.load(Relaxed) > 0);
        shared.processes.values().filter_map(|process| process.incarnation()).all(|id| !all.contains(&id))
            && all.iter().filter_map(|(node, _)| shared.place_of(*node)).any(was_copied)
    }
}
