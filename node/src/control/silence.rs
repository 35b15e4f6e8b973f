//! A primary whose replicas have fallen silent asks the meta group more often, so that it soon knows whether anybody hears
//! it (rule `isolation-withholds-replies`). Once its lease is over, nobody will: connections whose replies have waited for that are closed (rule `reply-under-lease`).
//!
//! What silence is, and what waits for its end, `log/contact.rs` decides. The same tick logs outages and unused settings.

use super::life::Life;
use super::outage::Outages;
use super::settings::Conflicts;
use crate::log::contact::SILENCE;
use capstan_proto::env::Boot;
use std::sync::Arc;
use std::time::Duration;

/// How often is looked.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Replicas that owe an answer for so long have fallen silent. Those that are well answer within milliseconds.
const FALLEN_SILENT: Duration = Duration::from_millis(50);
/// The pause between two heartbeats then.
const BEAT_EVERY: Duration = Duration::from_millis(100);

// The first of these heartbeats has as long for its way as a pause between two, before replies have to wait.
const _: () = assert!(
    SILENCE.as_millis() >= FALLEN_SILENT.as_millis() + LOOK_EVERY.as_millis() + BEAT_EVERY.as_millis()
);

/// Looks until the life ends.
pub(crate) async fn run(life: Arc<Life>) {
    let (core, mut beaten) = (&life.core, Boot::default());
    let (mut outages, mut conflicts) = (Outages::default(), Conflicts::default());
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let (now, contact) = (core.engine.now(), core.engine.log.contact());
        if contact.replicas_silent_for(now) >= FALLEN_SILENT && now.since(beaten) >= BEAT_EVERY {
            beaten = now;
            life.urge.notify_one();
        }
        if (contact.is_lost() || core.engine.log.in_sync().is_strict()) && !core.engine.serving.covers(now) {
            core.engine.releases.sweep(&core.engine);
        }
        outages.look(&life, now);
        if life.in_force.borrow().index > 0 {
            conflicts.look(&life, now);
        }
    }
}
