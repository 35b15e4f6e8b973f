//! Keeps one link of a standby's primary up: connects to the primary of one of the source's shards, passes its
//! messages to a [`Link`], and connects again after a failure.
//!
//! The source answers STANDBY LINK with an empty bulk string, and then sends one bulk string for each message.
//! An error reply ends the link. After the first reply the standby sends only clock lines.

use super::clock_line::ClockLine;
use super::coordinator::mirror;
use super::dial::{Failure, PeerConnection, PeerError, Replies};
use super::lineage::{self, LineageError};
use super::status::SharedRecord;
use crate::control::Control;
use crate::control::backoff::jittered;
use bytes::Bytes;
use capstan_node_engine::standby::{FollowError, Follower, Link, UPDATE_BYTES_MAX};
use capstan_proto::ids::ShardId;
use capstan_proto::lineage::{Ancestry, Descent, EARLIER_STATES_MAX};
use capstan_proto::rpc::v1;
use capstan_resp_connection::Writer;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The interval between clock lines, by which the measured lag can exceed the real one.
const CLOCK_INTERVAL: Duration = Duration::from_millis(25);
/// The delay after a failure doubles from the first of these to the second.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// The delay after a failure that only an operator can resolve. It is long, because each retry may make the source
/// begin a copy.
const OPERATOR_DELAY: Duration = Duration::from_secs(5);
/// After this time, a link that cannot apply its first message no longer shows why the previous link has ended.
const WAITING_NOTICE_DELAY: Duration = Duration::from_secs(2);
/// The largest commit: four lists of up to 16,384 ranges of slots, at 8 bytes each, a descent at 40 bytes for each
/// state, a digest and a few numbers.
const COMMIT_BYTES_MAX: usize = 4 * 16_384 * 8 + EARLIER_STATES_MAX * 40 + 1024;

/// The primary of one of the source's shards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) shard_number: u32,
    pub(super) address: String,
}

/// Why a link has ended.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Follow(#[from] FollowError),
    #[error(transparent)]
    Lineage(#[from] LineageError),
}

impl LinkError {
    /// Returns whether the link only has to begin again, and nothing is wrong.
    const fn is_routine(&self) -> bool {
        matches!(self, Self::Follow(FollowError::Stopped | FollowError::Displaced))
    }

    const fn needs_operator(&self) -> bool {
        matches!(
            self,
            Self::Follow(FollowError::Memory { .. } | FollowError::Disk)
                | Self::Peer(PeerError { failure: Failure::LostData(_), .. })
                | Self::Lineage(LineageError::BelowLevel)
        )
    }
}

/// Returns the delay after `error`. `previous` is the delay before the failed link, and `lasted` is how long that
/// link ran.
fn retry_delay(error: &LinkError, previous: Duration, lasted: Duration) -> Duration {
    if error.needs_operator() {
        OPERATOR_DELAY
    } else if lasted >= RETRY_DELAY_MAX {
        RETRY_DELAY_MIN
    } else {
        (2 * previous).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX)
    }
}

/// Follows the source's shard `source` at the newest of `targets`, until their sender is dropped.
pub(super) async fn keep_up(
    core: Arc<Control>,
    follower: Arc<Follower>,
    source: ShardId,
    mut targets: watch::Receiver<Target>,
) {
    let record = core.standby.links.opened_to(source);
    let task = LinkTask { core, follower, source, record };
    loop {
        let target = targets.borrow_and_update().clone();
        tokio::select! {
            biased;
            changed = targets.changed() => if changed.is_err() {
                return;
            },
            () = task.retry(&target) => {}
        }
    }
}

/// What a link knows of the cluster state that its first commit names.
enum SourceState {
    Unknown,
    /// The state continues the one in this cluster's pairing.
    Later(Option<Descent>),
    /// The state in the pairing includes it.
    Recorded,
}

struct LinkTask {
    core: Arc<Control>,
    follower: Arc<Follower>,
    source: ShardId,
    record: SharedRecord,
}

impl LinkTask {
    /// Opens one link to `target` after another. Never returns.
    async fn retry(&self, target: &Target) {
        let (engine, mut delay) = (&self.core.engine, Duration::ZERO);
        self.note_target(target);
        loop {
            let began = engine.now();
            let Err(error) = self.follow(&target.address).await;
            self.note_end(&error);
            delay = retry_delay(&error, delay, engine.now().since(began));
            tokio::time::sleep(jittered(delay, engine.env.random.u64())).await;
        }
    }

    async fn follow(&self, address: &str) -> Result<!, LinkError> {
        lineage::check_not_stopped(&self.core.engine.topology())?;
        let (mut link, request) = Link::open(&self.follower, self.source).await?;
        self.record.lock().as_of_ms = link.as_of_ms();
        let mut connection = PeerConnection::open(&self.core, address).await?;
        connection.command(&[b"STANDBY", b"LINK", &request.encode_to_vec()]).await?;
        let (replies, writer) = connection.into_halves();
        tokio::select! {
            biased;
            never = self.send_clock(writer) => match never {},
            ended = self.receive(&mut link, replies) => ended,
        }
    }

    async fn send_clock(&self, mut writer: Writer) -> ! {
        loop {
            let clock_ms = self.core.engine.wall_time().0;
            let lag_ms = self.record.lock().lag_ms(clock_ms);
            let line = ClockLine { clock_ms, lag_ms }.encode();
            if writer.send(line.as_bytes()).await.is_err() {
                // The receiving half fails too, and may first get the source's reason.
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(CLOCK_INTERVAL).await;
        }
    }

    async fn receive(&self, link: &mut Link, mut replies: Replies) -> Result<!, LinkError> {
        let (mut source_state, mut digest) = (SourceState::Unknown, Bytes::new());
        loop {
            let message = replies.next(UPDATE_BYTES_MAX + COMMIT_BYTES_MAX).await?;
            let (bytes, copied_before) = (message.len() as u64, link.copied_slots());
            let mut update = v1::LinkUpdate::decode(message).map_err(|_| replies.error(Failure::Garbled))?;
            if let Some(commit) = &mut update.commit {
                source_state = self.check_source(source_state, link, commit).await?;
                if !commit.definitions_digest.is_empty() {
                    // A copy, so that the message's buffer is freed.
                    digest = Bytes::copy_from_slice(&commit.definitions_digest);
                }
                commit.as_of_ms = mirror::cap_at_mirrored_time(&self.core, commit.as_of_ms, &digest).await;
            }
            tokio::select! {
                biased;
                received = link.receive(update) => received?,
                never = self.note_waiting() => match never {},
            }
            self.note_message(link, bytes, link.copied_slots() - copied_before);
        }
    }

    /// Fails unless the source's cluster state continues the recorded one. Only a commit that enters an epoch waits
    /// for a new record, so a link can otherwise resume while this cluster's meta group is down.
    async fn check_source(
        &self,
        known: SourceState,
        link: &Link,
        commit: &v1::LinkCommit,
    ) -> Result<SourceState, LinkError> {
        lineage::check_not_stopped(&self.core.engine.topology())?;
        let theirs = match known {
            SourceState::Unknown => Descent::read(commit.descent.as_ref()).map_err(FollowError::from)?,
            SourceState::Later(descent) => descent,
            SourceState::Recorded => return Ok(SourceState::Recorded),
        };
        let ancestry = lineage::ancestry(&self.core.engine.topology(), theirs.as_ref())?;
        if ancestry == Ancestry::Later && !link.enters_epoch(commit) {
            return Ok(SourceState::Later(theirs));
        }
        lineage::record(&self.core, theirs.as_ref()).await?;
        Ok(SourceState::Recorded)
    }

    /// Replaces the reason why the link is down, if it stays down although a message has arrived. Never returns.
    async fn note_waiting(&self) -> ! {
        if !self.record.lock().status.is_up {
            tokio::time::sleep(WAITING_NOTICE_DELAY).await;
            self.record.lock().status.trouble =
                "connected, and waiting for the former shard of moved slots, or for keys to be set aside"
                    .to_owned();
        }
        std::future::pending().await
    }

    fn note_target(&self, target: &Target) {
        let status = &mut self.record.lock().status;
        status.peer = super::dial::printable(target.address.as_bytes());
        (status.source_shard, status.is_up) = (target.shard_number, false);
    }

    fn note_message(&self, link: &Link, bytes: u64, copied_slots: u64) {
        let mut record = self.record.lock();
        record.as_of_ms = link.as_of_ms();
        let status = &mut record.status;
        status.bytes += bytes;
        status.copied_slots += copied_slots;
        if !std::mem::replace(&mut status.is_up, true) {
            status.trouble.clear();
            tracing::info!(source_shard = status.source_shard, peer = %status.peer, "the link to the source is up");
        }
    }

    /// Records why the link has ended, and logs a reason that differs from the previous one.
    fn note_end(&self, error: &LinkError) {
        let (mut record, why) = (self.record.lock(), error.to_string());
        let status = &mut record.status;
        status.is_up = false;
        if error.is_routine() {
            tracing::debug!(source_shard = status.source_shard, %why, "the link to the source begins again");
        } else if status.trouble != why {
            tracing::warn!(source_shard = status.source_shard, %why, "the link to the source is down: retrying");
            status.trouble = why;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_its_limit_and_starts_again_after_a_link_that_lasted() {
        let (error, mut delay) = (LinkError::from(FollowError::Displaced), Duration::ZERO);
        let delays = [0, 0, 0, 0, 0, 0, 0, 0, 60].map(|lasted_s| {
            delay = retry_delay(&error, delay, Duration::from_secs(lasted_s));
            delay.as_millis()
        });
        assert_eq!(delays, [20, 40, 80, 160, 320, 640, 1000, 1000, 20]);
        let full = LinkError::from(FollowError::Memory { limit: 1 });
        assert_eq!(retry_delay(&full, Duration::ZERO, Duration::from_secs(60)), OPERATOR_DELAY);
    }

    #[test]
    fn largest_message_is_within_the_limit() {
        let runs =
            Vec::from_iter((0..16_384).map(|slot| v1::SlotRun { first: slot, last: slot, owner: None }));
        let version = Some(v1::Version { generation: u64::MAX, index: u64::MAX });
        let state = v1::StateId { timeline: u64::MAX, version };
        let commit = v1::LinkCommit {
            descent: Some(v1::Descent { state: Some(state), earlier: vec![state; EARLIER_STATES_MAX] }),
            has_diverged: true,
            position: Some(v1::Position { epoch: u64::MAX, batch: u64::MAX }),
            left: runs.clone(),
            disowned: runs.clone(),
            begun: runs.clone(),
            begun_bytes: u64::MAX,
            ends_copy: true,
            joined: runs,
            as_of_ms: u64::MAX,
            final_attempt: u64::MAX,
            loss_bound: Some(v1::Position { epoch: u64::MAX, batch: u64::MAX }),
            definitions_digest: Bytes::from(vec![0; 32]),
        };
        let half = bytes::Bytes::from(vec![0; UPDATE_BYTES_MAX / 2]);
        let update = v1::LinkUpdate {
            effects: half.clone(),
            copy: half,
            is_copy_of_all: true,
            commit: Some(commit),
            present_bytes: Some(u64::MAX),
        };
        assert!(update.encoded_len() <= UPDATE_BYTES_MAX + COMMIT_BYTES_MAX);
    }
}
