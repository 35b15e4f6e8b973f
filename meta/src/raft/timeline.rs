//! Puts each entry of a leader into that leader's timeline (rule `same-lineage`, `capstan_proto::lineage`).
//!
//! Every entry names the timeline, not only the first. If some meta servers were put back, another one may get only their
//! leader's later entries, and must not take them for a part of the timeline that it has.
//!
//! The id exists only in this process' memory, so a server that is started from a copy of its directory draws
//! another one. That holds even if Raft lets the server go on leading in the same term.
//!
//! A snapshot of a virtual machine can include the memory, and so the id. The leader therefore also draws a new id
//! at either sign of such a snapshot: its wall clock jumps, or a node has seen more of the timeline than the leader.

use super::state_machine::Machine;
use crate::state::{Command, Operation};
use capstan_proto::env::{BootInstant, Env, UnixMs};
use capstan_proto::ids::LeaderId;
use capstan_proto::level::Level;
use capstan_proto::lineage::TimelineId;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The wall clock has jumped if it has gained this much on the clock that counts from boot, between two commands.
const CLOCK_JUMP_MIN: Duration = Duration::from_secs(5);

/// The timeline in which this process writes while it leads.
pub(super) struct OwnTimeline {
    machine: Arc<Machine>,
    drawn: Mutex<Option<DrawnTimeline>>,
}

struct DrawnTimeline {
    /// The random number from which the timeline's id is derived.
    seed: u64,
    /// The newest leader id under which this process has written.
    leader: LeaderId,
    /// Both clocks at the last command.
    used_at: (BootInstant, UnixMs),
}

impl DrawnTimeline {
    fn has_clock_jumped(&self, (boot, wall): (BootInstant, UnixMs)) -> bool {
        let wall_elapsed = Duration::from_millis(wall.0.saturating_sub(self.used_at.1.0));
        wall_elapsed.saturating_sub(boot.since(self.used_at.0)) >= CLOCK_JUMP_MIN
    }
}

impl OwnTimeline {
    pub(super) const fn new(machine: Arc<Machine>) -> Self {
        Self { machine, drawn: Mutex::new(None) }
    }

    /// Makes the next command begin another timeline, if this process writes in `timeline`.
    pub(super) fn abandon(&self, timeline: TimelineId) {
        let state = self.machine.state();
        let lineage = &state.topology().lineage;
        self.drawn.lock().take_if(|drawn| (lineage.current(), lineage.seed()) == (timeline, drawn.seed));
    }

    /// Returns the seed of the timeline for a command that `leader` writes now.
    fn seed_for_next_command(&self, env: &Env, leader: LeaderId) -> u64 {
        let now = (env.clock.boot(), env.clock.wall());
        let mut drawn = self.drawn.lock();
        let kept = drawn.take().filter(|drawn| drawn.leader == leader && !drawn.has_clock_jumped(now));
        let seed = kept.map_or_else(|| env.random.u64(), |drawn| drawn.seed);
        *drawn = Some(DrawnTimeline { seed, leader, used_at: now });
        seed
    }

    /// Returns the entry with which `leader` writes `command`.
    pub(super) fn entry_for(&self, env: &Env, leader: LeaderId, command: Command) -> Command {
        if self.machine.state().topology().level < Level::LINEAGE {
            return command;
        }
        let (seed, request, at) = (self.seed_for_next_command(env, leader), command.request, command.at);
        let operation = Operation::InTimeline { seed, command: Box::new(command) };
        Command { request, author: String::new(), at, leader: None, operation }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_gain_of_the_wall_clock_counts_as_a_jump() {
        let leader = LeaderId { term: 1, node: capstan_proto::ids::MetaId(1) };
        let drawn = DrawnTimeline { seed: 1, leader, used_at: (BootInstant(0), UnixMs(100_000)) };
        let a_minute_later = BootInstant(0).after(Duration::from_secs(60));
        let has_jumped = |wall_ms| drawn.has_clock_jumped((a_minute_later, UnixMs(wall_ms)));
        assert_eq!([0, 160_000, 164_999, 165_000].map(has_jumped), [false, false, false, true]);
    }
}
