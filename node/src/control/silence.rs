//! Sends heartbeats more often while a primary's replicas do not respond, so that the primary soon learns
//! whether it is isolated (rule `isolation-withholds-replies`). Once its lease has expired, closes the
//! connections whose replies were being withheld (rule `reply-under-lease`).
//!
//! `log/contact.rs` defines isolation and decides which replies wait. The same timer also logs outages and
//! unused settings.

use super::life::Life;
use super::outage::Outages;
use super::settings::Conflicts;
use crate::log::contact::SILENCE;
use capstan_proto::env::Boot;
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Replicas count as unresponsive when an acknowledgement is outstanding for this long. Healthy replicas
/// respond within milliseconds.
const FALLEN_SILENT: Duration = Duration::from_millis(50);
/// The heartbeat interval while the replicas are unresponsive.
const BEAT_EVERY: Duration = Duration::from_millis(100);

// The first fast heartbeat must have one full interval for its round trip before replies are withheld.
const _: () = assert!(
    SILENCE.as_millis() >= FALLEN_SILENT.as_millis() + LOOK_EVERY.as_millis() + BEAT_EVERY.as_millis()
);

/// Runs the periodic checks. Never returns.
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
