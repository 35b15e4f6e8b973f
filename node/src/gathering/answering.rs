//! The checks around this node's answer. They are those of the reply to a read (rule `reply-under-lease`, I8).
//!
//! The checks happen here and not in a client's outbox, so a lost lease leads to another question and not to a
//! closed connection. The code that reads the keys must itself leave out the slots that this node does not serve.

use super::{Failure, Holder};
use capstan_node_engine::engine::Engine;
use capstan_node_engine::engine::outbox::ReplyConditions;
use capstan_node_engine::services::Services;
use capstan_node_engine::view::View;
use capstan_node_engine::view::serving::ReplyAction;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::ShardId;
use capstan_proto::migration::Mark;
use std::time::Duration;

const GATE_POLL_INTERVAL: Duration = Duration::from_micros(100);

/// The state of this node when it began to work out an answer.
pub(crate) struct Answering {
    conditions: ReplyConditions,
    rewinds: Option<u64>,
}

impl Answering {
    /// Checks that this node may read its keys as `holder`.
    pub(crate) fn begin(services: &Services, holder: Holder, now: BootInstant) -> Result<Self, Failure> {
        let (engine, under_lease) = (&services.engine, holder == Holder::Primary);
        let conditions = ReplyConditions { batch: 0, under_lease, tenure: engine.serving.tenure(now) };
        if services.disk.is_loading() {
            return Err(Failure::Unavailable("a primary was loading its data".into()));
        }
        if under_lease && !engine.serving.covers(now) {
            return Err(no_lease());
        }
        let checked = engine.view().check_standby_read(None, services.standby.is_too_stale());
        checked.map_err(|error| Failure::Refused(error.to_string()))?;
        Ok(Self { conditions, rewinds: engine.readers.completed_rewinds() })
    }

    /// Makes the answer wait for every write so far.
    pub(crate) fn depend_on_writes(&mut self, engine: &Engine) {
        self.conditions.batch = engine.lanes.open_batch().newest();
    }

    /// Checks that no rewind has overlapped the work, and returns the conditions for [`await_release`].
    pub(crate) fn finish(self, engine: &Engine) -> Result<ReplyConditions, Failure> {
        if self.rewinds.is_none() || self.rewinds != engine.readers.completed_rewinds() {
            return Err(Failure::Unavailable("a replica was being rewound".into()));
        }
        Ok(self.conditions)
    }
}

/// Checks that `slots` are migrating from this node's shard to `target`, where the asking node will look for their
/// other keys.
pub(crate) fn check_migrating(view: &View, slots: &SlotSet, target: ShardId) -> Result<(), Failure> {
    let mark_of = |slot| view.topology().open.get(&(slot, view.shard()?.id));
    let is_migrating = |slot| mark_of(slot) == Some(&Mark::Migrating { to: target });
    if slots.slots().all(is_migrating) { Ok(()) } else { Err(Failure::SlotsMoving) }
}

/// Waits until an answer with these `conditions` may be sent.
pub(crate) async fn await_release(
    engine: &Engine,
    conditions: ReplyConditions,
    deadline: BootInstant,
) -> Result<(), Failure> {
    let (written, conditions) = (conditions.batch, conditions.with_reads(engine));
    loop {
        let has_passed_gate = conditions.batch == 0 || conditions.batch <= engine.log.reply_gate();
        if conditions.action(engine) != ReplyAction::Send {
            return Err(no_lease());
        }
        if has_passed_gate && engine.log.in_sync().has_enough_copies(written) {
            return Ok(());
        }
        if engine.now() >= deadline {
            return Err(Failure::Unavailable("a primary was waiting for its replicas or its disk".into()));
        }
        Box::pin(tokio::time::sleep(GATE_POLL_INTERVAL)).await;
    }
}

fn no_lease() -> Failure {
    Failure::Unavailable("a primary had no lease".into())
}
