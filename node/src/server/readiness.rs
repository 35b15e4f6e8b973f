//! Reports whether the node is ready, to the server log and to the supervisor or service manager.
//!
//! A standalone node is ready when its data is loaded. A cluster node must also have registered with the meta
//! group, and have applied its wanted settings.

use crate::core::NodeCore;
use capstan_node_engine::config::{Key, Mode};
use std::time::Duration;

/// How often the state is checked during startup.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Loading is reported again after this long, so that a service manager extends its timeout.
const REPEAT_EVERY: Duration = Duration::from_secs(1);
/// A node that has waited this long to register logs a warning. An election of the meta leader takes less.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// The state of a node, as reported to a service manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceState {
    /// The node is loading its data. Reported every second meanwhile.
    Loading,
    /// The node has loaded its data, and is waiting for the meta group.
    Registering,
    /// The node has finished starting.
    Ready,
    /// The node is about to exit.
    Stopping,
}

/// Calls `report` with each state that the node passes through during startup. Returns after
/// [`ServiceState::Ready`].
pub(super) async fn follow(core: &NodeCore, report: impl Fn(ServiceState)) {
    let clock = &core.engine.env.clock;
    let (mut reported, mut since, mut warned) = (None, clock.boot(), false);
    loop {
        let (state, now) = (state(core), clock.boot());
        if reported != Some(state) || state == ServiceState::Loading && now.since(since) >= REPEAT_EVERY {
            (reported, since) = (Some(state), now);
            report(state);
        }
        if state == ServiceState::Ready {
            return tracing::info!(version = capstan_node_engine::CAPSTAN_VERSION, "ready");
        }
        if state == ServiceState::Registering && !warned && now.since(since) >= WARN_AFTER {
            warned = true;
            tracing::warn!(
                meta = %core.config().text(Key::Meta),
                "this node serves no keys until it has registered with the meta group: unless the next lines give \
                 another reason, check --meta and the secret, and that a majority of the meta servers runs"
            );
        }
        tokio::select! {
            biased;
            () = core.disk.until_open(), if state == ServiceState::Loading => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

fn state(core: &NodeCore) -> ServiceState {
    if !core.disk.is_open() {
        ServiceState::Loading
    } else if core.engine.mode == Mode::Cluster && core.control.wanted.applied_version().is_none() {
        ServiceState::Registering
    } else {
        ServiceState::Ready
    }
}
