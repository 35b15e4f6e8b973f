//! The metrics port of a data node. All values are read at scrape time, without waiting for a lane.

mod cluster;
mod lag;
mod ready;
mod search;
mod usage;

use crate::commands::server::info::facts::Facts;
use crate::core::NodeCore;
use capstan_io::metrics::{Endpoint, EndpointError, Page, Reason, Source};
use capstan_node_engine::config::Key;
use lag::Timeline;
use parking_lot::Mutex;
use std::sync::Arc;

/// Opens the metrics port, if one is configured.
pub(super) async fn start(core: &Arc<NodeCore>) -> Result<Option<Endpoint>, EndpointError> {
    let Ok(port @ 1..) = u16::try_from(core.config().number(Key::MetricsPort)) else { return Ok(None) };
    let own = core.config().text(Key::MetricsBind);
    let bind = if own.trim().is_empty() { core.config().text(Key::Bind) } else { own };
    core.sampled_times.adapt(0);
    let monitor = Monitor { core: Arc::clone(core), timeline: Mutex::default() };
    Endpoint::start(&core.engine.env, &bind, port, Arc::new(monitor)).await.map(Some)
}

struct Monitor {
    core: Arc<NodeCore>,
    timeline: Mutex<Timeline>,
}

impl Source for Monitor {
    fn collect(&self, page: &mut Page) {
        let core = &*self.core;
        let facts =
            Facts::collect(core, crate::commands::table(), core.lanes().stats(), core.lanes().by_database());
        cluster::identity(page, core);
        cluster::state(page, core);
        cluster::refusals(page, facts.refusals);
        cluster::shard(page, core);
        cluster::standby(page, core, facts.standby);
        let now = core.now();
        cluster::replicas(page, &facts.replication, |acked| self.timeline.lock().lag(acked, now));
        cluster::link(page, &facts.replication);
        usage::commands(page, core, &facts);
        usage::clients(page, &facts);
        usage::gateway(page, &facts);
        usage::memory(page, &facts);
        usage::keys(page, &facts);
        usage::disk(page, &facts);
        search::collect(page, core);
    }

    fn unready(&self) -> Vec<Reason> {
        ready::reasons(&self.core)
    }

    fn not_primary(&self) -> Option<Vec<Reason>> {
        Some(ready::not_primary(&self.core))
    }

    fn not_active(&self) -> Option<Vec<Reason>> {
        Some(ready::not_active(&self.core))
    }

    fn tick(&self) {
        let core = &self.core;
        core.sampled_times.adapt(core.gauges.rates().commands);
        let newest = core.engine.log.last().batch.0;
        self.timeline.lock().note(newest, core.now());
    }
}
