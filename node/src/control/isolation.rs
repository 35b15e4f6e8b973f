//! Sends heartbeats and asks for promises more often while a primary's replicas do not respond, so that the
//! primary soon learns whether it is isolated (rule `isolation-withholds-replies`). Once its lease is lost,
//! closes the connections whose replies were being withheld (rule `reply-under-lease`).
//!
//! `log/isolation.rs` defines isolation and decides which replies wait. The same timer also reports whether
//! the replicas lag (rule `record-lag-first`), and logs outages and unused settings.

use super::incarnation::IncarnationContext;
use super::outage::Outages;
use super::settings::Conflicts;
use capstan_node_engine::log::isolation::ISOLATION_TIMEOUT;
use capstan_proto::env::BootInstant;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Replicas count as unresponsive when an acknowledgement is outstanding for this long. Healthy replicas
/// respond within milliseconds.
const UNRESPONSIVE_AFTER: Duration = Duration::from_millis(50);
/// The heartbeat interval while the replicas are unresponsive.
const FAST_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

// Before a primary withholds its replies as isolated, there must be time to notice unresponsive replicas,
// send a heartbeat, and wait one `FAST_HEARTBEAT_INTERVAL` for the response.
const _: () = assert!(
    ISOLATION_TIMEOUT.as_millis()
        >= UNRESPONSIVE_AFTER.as_millis() + POLL_INTERVAL.as_millis() + FAST_HEARTBEAT_INTERVAL.as_millis()
);

/// Periodically checks for unresponsive or lagging replicas, an expired lease, outages and unused settings.
/// Never returns.
pub(crate) async fn run(incarnation: Arc<IncarnationContext>) {
    let (core, mut last_heartbeat) = (&incarnation.core, BootInstant::default());
    let (mut outages, mut conflicts) = (Outages::default(), Conflicts::default());
    loop {
        core.engine.log.replica_lag().until_review_is_due(POLL_INTERVAL).await;
        let (now, contact) = (core.engine.now(), core.engine.log.contact());
        if core.engine.log.review_lag(now) {
            incarnation.heartbeat_now.notify_one();
        }
        if contact.replicas_silent_for(now) >= UNRESPONSIVE_AFTER
            && now.since(last_heartbeat) >= FAST_HEARTBEAT_INTERVAL
        {
            last_heartbeat = now;
            incarnation.heartbeat_now.notify_one();
            incarnation.ask_witnesses.send_replace(());
        }
        if !core.engine.serving.covers(now) {
            core.engine.releases.sweep(&core.engine);
        }
        outages.check(&incarnation, now);
        if incarnation.in_force.borrow().index > 0 {
            conflicts.check(&incarnation, now);
        }
    }
}
