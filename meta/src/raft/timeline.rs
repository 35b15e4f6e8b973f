//! Begins a timeline before a leader's first command (rule `same-lineage`, `capstan_proto::lineage`).
//!
//! The id exists only in this process' memory, so a server that is started from a copy of its directory draws
//! another one. That holds even if Raft lets the server go on leading in the same term.

use super::state_machine::Machine;
use crate::state::{Command, Operation};
use capstan_proto::env::Env;
use capstan_proto::ids::{LeaderId, RequestId};
use capstan_proto::level::Level;
use capstan_proto::lineage::TimelineId;
use std::sync::Arc;

/// The timeline in which this process writes while it leads.
pub(super) struct OwnTimeline {
    machine: Arc<Machine>,
    /// The newest leader id under which this process has written, and its timeline.
    drawn: Option<(LeaderId, TimelineId)>,
}

impl OwnTimeline {
    pub(super) const fn new(machine: Arc<Machine>) -> Self {
        Self { machine, drawn: None }
    }

    /// Returns the command that must precede the next entry of `leader`, or `None` if the leader's timeline has
    /// begun. It returns such a command until one is applied; the repetitions change nothing.
    pub(super) fn command_to_begin(&mut self, env: &Env, leader: LeaderId) -> Option<Command> {
        let state = Some(self.machine.state()).filter(|state| state.topology().level >= Level::ELEVENTH)?;
        self.drawn.take_if(|(drawn_by, _)| *drawn_by != leader);
        let (_, timeline) = *self.drawn.get_or_insert_with(|| (leader, TimelineId(env.random.u64())));
        if state.topology().lineage.current() == timeline {
            return None;
        }
        let mut request = [0; 16];
        env.random.fill(&mut request);
        // With a leader id, it would be rejected if the term changed just now, while the next entry could be
        // accepted, and would then land in the previous timeline.
        let command = Command {
            request: RequestId(request),
            author: format!("meta {}", leader.node),
            at: env.clock.wall(),
            leader: None,
            operation: Operation::BeginTimeline(timeline),
        };
        command.for_log(state.topology().level).ok()
    }
}
