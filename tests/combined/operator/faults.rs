//! The ways in which a running operation is interrupted.

use super::cluster::{Cluster, Outcome, Shard, WriteSafety};
use super::run::Run;
use capstan_tests::process::Process;
use capstan_tests::wait::{until, wait_until};
use rustix::process::Signal;
use std::time::Duration;

/// How long a server stays away: for less than a lease, or for so long that the cluster goes on without it.
const OUTAGES: [Duration; 3] =
    [Duration::from_millis(300), Duration::from_millis(1500), Duration::from_secs(7)];

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    KillTool,
    KillMeta,
    CrashWorker(u16),
    KillNode(u16, Duration),
    Freeze(u16, Duration),
}

impl Fault {
    /// Draws a fault of the tool, of the meta server, or of a node of `shards`.
    pub(super) fn draw(run: &mut Run, shards: &[Shard]) -> Self {
        let port = run.choose(&Vec::from_iter(shards.iter().flat_map(Shard::nodes)));
        let outage = run.choose(&OUTAGES);
        run.choose(&[
            Self::KillTool,
            Self::KillTool,
            Self::KillMeta,
            Self::CrashWorker(port),
            Self::KillNode(port, outage),
            Self::Freeze(port, outage),
        ])
    }

    /// Returns whether the fault may lose the latest writes, as an asynchronous failover does. Any node may be a
    /// primary by the time that the fault strikes.
    fn may_lose_writes(self, safety: WriteSafety) -> bool {
        match self {
            Self::KillTool | Self::KillMeta => false,
            Self::CrashWorker(_) | Self::KillNode(..) | Self::Freeze(..) => safety == WriteSafety::Async,
        }
    }

    /// Injects the fault, and brings the server back after its outage.
    fn strike(self, cluster: &mut Cluster, tool: &mut Process) {
        match self {
            Self::KillTool => {
                println!("  kill the tool");
                tool.signal(Signal::KILL);
            }
            Self::KillMeta => {
                cluster.stop_meta(Signal::KILL);
                cluster.start_meta();
            }
            Self::CrashWorker(port) => cluster.crash_worker(port),
            Self::KillNode(port, outage) => {
                cluster.kill_node(port);
                wait_until(outage, || tool.has_ended());
                cluster.start_node(port);
            }
            Self::Freeze(port, outage) => {
                let _frozen = cluster.freeze(port);
                wait_until(outage, || tool.has_ended());
            }
        }
    }

    /// Starts a tool, injects the fault as soon as `has_begun` holds, and waits until the tool has ended. A client
    /// writes meanwhile, unless the fault may lose its writes.
    pub(super) fn interrupt(
        self,
        run: &mut Run,
        start: impl FnOnce(&Cluster) -> Process,
        has_begun: impl Fn(&Cluster, &Process) -> bool,
    ) -> Outcome {
        if self.may_lose_writes(run.cluster.setup.safety) {
            run.confirm_writes();
            self.interrupt_without_clients(&mut run.cluster, start, has_begun)
        } else {
            run.under_writes(|cluster| self.interrupt_without_clients(cluster, start, has_begun))
        }
    }

    pub(super) fn interrupt_without_clients(
        self,
        cluster: &mut Cluster,
        start: impl FnOnce(&Cluster) -> Process,
        has_begun: impl Fn(&Cluster, &Process) -> bool,
    ) -> Outcome {
        let mut tool = start(cluster);
        until("the operation has begun", || tool.has_ended() || has_begun(cluster, &tool));
        self.strike(cluster, &mut tool);
        Outcome::of(tool)
    }
}
