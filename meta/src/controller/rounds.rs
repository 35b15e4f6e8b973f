//! Quorum-confirmed rounds: all waiting heartbeats are answered together, from the state as read after a
//! quorum has confirmed this leader.
//!
//! This module only sets the pace: one round runs while heartbeats queue for the next, and rounds start at
//! least `pace::round_interval` apart. The lease table decides each answer.

use super::leader_state::LeaderState;
use super::{Controller, lateness, offsets, pace};
use crate::lease::{Answer, NodeStatus, Read, Refusal, RoundId, Verdict};
use bytes::Bytes;
use capstan_proto::autopilot::Mode;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::LeaderId;
use capstan_proto::rpc::v1;
use std::time::Duration;
use tonic::Status;

/// One in this many replies to a node has the members' addresses.
const REPLIES_PER_MEMBER_LIST: u64 = 4;

impl Controller {
    /// Answers heartbeats for as long as this server is the leader under `mine`.
    pub(super) async fn answer_rounds(&self, mine: LeaderId) {
        loop {
            let _ = tokio::time::timeout(lateness::IDLE_TICK, self.heartbeat_arrived.notified()).await;
            let pause = tokio::time::sleep(pace::round_interval(self.raft.state().topology().nodes.len()));
            let started = self.with_leader(mine, |leader, now| {
                leader.lateness.record_turn(now);
                leader.table.start_round()
            });
            let Some(started) = started else { return };
            let Some(round) = started else { continue };
            // Have a quorum confirm that this server still leads. The read must start after all heartbeats
            // that it will answer have arrived (docs/internals/leases.md).
            let confirmed = self.raft.read_index().await.is_ok();
            self.finish_round(mine, round, confirmed);
            pause.await;
        }
    }

    fn finish_round(&self, mine: LeaderId, round: RoundId, confirmed: bool) {
        let mut awaiting_successor = Vec::new();
        let answered = self.with_leader(mine, |leader, now| {
            // Read the cluster state after the quorum's confirmation and under the lock, so that it includes
            // the outcome of every proposal for which granting was stopped and has resumed (rule
            // `stop-granting-first`).
            let state = self.raft.state();
            let topology = state.topology();
            let read = Read { version: state.version(), ttl: Duration::from_millis(topology.lease_ttl_ms()) };
            let mut answers = if confirmed && self.raft.leads() == Some(mine) {
                leader.ready = true;
                leader.table.round_confirmed(round, read, |node| NodeStatus::of(topology, node), now)
            } else {
                leader.table.round_failed(round)
            };
            for answer in &mut answers {
                if let Verdict::Granted(grant) = &mut answer.verdict {
                    // Rule `grant-waits-for-version`: the primary must have seen the last change to its own
                    // shard and its configuration before it uses the grant, but not changes to other shards.
                    let shard = grant.holder.shard;
                    grant.version = state.grant_version(shard).max(state.config_version(shard));
                }
                note_first_grant(leader, &answer.verdict, now);
                if let Some(report) = leader.reports.get_mut(&answer.node) {
                    report.refused = refused_why(&answer.verdict);
                }
            }
            awaiting_successor.clone_from(&leader.awaiting_successor);
            (answers, topology.lease_ttl_ms(), state.version(), offsets::of(&leader.heartbeats))
        });
        let Some((answers, ttl_ms, version, all_offsets)) = answered else { return };
        let members = self.members_for_nodes();
        let mut streams = self.streams.lock();
        for answer in answers {
            match answer.verdict {
                // Close the stream, because the node would take a reply as a sign of a working leader. After
                // the error it tries the next server, which may know a newer leader.
                Verdict::Refused(why @ Refusal::NoQuorum) => {
                    streams.close(answer.stream, Some(Status::unavailable(why.to_string())));
                }
                Verdict::Granted(_) | Verdict::NothingClaimed | Verdict::Refused(_) => {
                    let offsets = offsets::share(&all_offsets, answer.sequence);
                    let names_members = answer.sequence.is_multiple_of(REPLIES_PER_MEMBER_LIST);
                    let reply = v1::HeartbeatReply {
                        meta_servers: if names_members { members.clone() } else { Vec::new() },
                        version: Some((&version).into()),
                        offsets,
                        successor_is_preparing: awaiting_successor.contains(&answer.node),
                        ..reply(&answer, ttl_ms)
                    };
                    streams.reply(answer.stream, reply);
                    self.vitals.note_answer();
                }
            }
        }
    }

    /// Returns the members' addresses if autopilot may replace them, because it cannot change the nodes'
    /// `--meta`.
    fn members_for_nodes(&self) -> Vec<String> {
        match self.raft.state().topology().autopilot.mode {
            Mode::Off => Vec::new(),
            Mode::On | Mode::Paused => self.raft.members().into_iter().map(|row| row.node.address).collect(),
        }
    }
}

/// Records when the primary of a new epoch got its first grant, for the history.
fn note_first_grant(leader: &mut LeaderState, verdict: &Verdict, now: BootInstant) {
    let Verdict::Granted(grant) = verdict else { return };
    let course = leader
        .promotion_times
        .get_mut(&grant.holder.shard)
        .filter(|course| course.epoch == grant.holder.epoch);
    if let Some(course) = course {
        course.granted.get_or_insert(now);
    }
}

fn refused_why(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Refused(refusal) => refusal.to_string(),
        Verdict::Granted(_) | Verdict::NothingClaimed => String::new(),
    }
}

fn reply(answer: &Answer, ttl_ms: u64) -> v1::HeartbeatReply {
    let grant = match &answer.verdict {
        Verdict::Granted(grant) => Some(v1::Grant {
            node: Bytes::copy_from_slice(&grant.holder.node.0),
            incarnation: Some((&grant.holder.incarnation).into()),
            shard: Bytes::copy_from_slice(&grant.holder.shard.0),
            epoch: grant.holder.epoch.0,
            duration_ms: u64::try_from(grant.duration.as_millis()).unwrap_or(u64::MAX),
            version: Some((&grant.version).into()),
        }),
        Verdict::NothingClaimed | Verdict::Refused(_) => None,
    };
    v1::HeartbeatReply {
        sequence: answer.sequence,
        grant,
        refused_why: refused_why(&answer.verdict),
        ttl_ms,
        is_node_ahead: Some(false),
        ..v1::HeartbeatReply::default()
    }
}
