//! The client of a data node's peer port, authenticated by the cluster secret. Every error names its node.
//!
//! Subcommands take the types of that protocol from here, not from the node's crate.

use super::client::Client;
use super::view::{View, address};
use crate::args::options::AdminOptions;
use crate::output::Ended;
use crate::progress::StatusLines;
use crate::secret;
use capstan_node::backup::wire::{Greeting, Link};
use capstan_proto::autopilot::Mode;
use capstan_proto::env::{Clock, RealClock};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::level::Level;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{Addresses, ShardRow};
use std::io;
use std::time::Duration;

pub(super) use capstan_node::backup::adoption_report::AdoptionReport;
pub(super) use capstan_node::backup::stamps::{LogRecord, Stamp, each_record};
pub(super) use capstan_node::backup::wire::{self, ExistingKeys, Reply, Request, SlotChecksum};
pub(super) use capstan_node::config::PEER_PORT_OFFSET;
pub(super) use capstan_node::log::Frame;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// If autopilot begins no migration for this long, its rebalancing is blocked or waits for something.
const MIGRATION_GAP_MAX: Duration = Duration::from_secs(3);

/// A connection to one data node.
pub(super) struct Peer {
    /// The node's client address, which identifies it in messages.
    pub(super) name: String,
    pub(super) greeting: Greeting,
    link: Link,
}

fn failed(name: &str) -> impl Fn(io::Error) -> Ended {
    move |why| match why.kind() {
        io::ErrorKind::UnexpectedEof => Ended::refused(format!("{name} has closed the connection")),
        _ => Ended::refused(format!("{name}: {why}")),
    }
}

impl Peer {
    /// Connects to the peer port in `addresses`, without checking which node listens there.
    pub(super) async fn at(options: &AdminOptions, addresses: &Addresses) -> Result<Self, Ended> {
        let secret = secret::read_or_dev(options.secret_file.as_deref())?;
        let (name, port) = (address(addresses), addresses.peer_port);
        let opened = Link::open(
            &crate::tls::for_admin(options)?,
            &secret,
            &address(&Addresses { port, ..addresses.clone() }),
        )
        .await;
        let (link, greeting) = opened.map_err(failed(&format!("{name} (peer port {port})")))?;
        Ok(Self { name, greeting, link })
    }

    /// Connects to `node`, and fails if a different node or a node of another meta group answers.
    pub(super) async fn of(options: &AdminOptions, view: &View, node: NodeId) -> Result<Self, Ended> {
        let gone = || Ended::refused(format!("{} is now a different node", view.address(node)));
        let peer = Self::at(options, &view.topology.nodes.get(&node).ok_or_else(gone)?.addresses).await?;
        let Greeting { node: there, group, .. } = peer.greeting;
        ((there, group) == (node, view.topology.group)).then_some(peer).ok_or_else(gone)
    }

    pub(super) async fn send(&mut self, request: &Request, load: &[u8]) -> Result<(), Ended> {
        self.link.send_request(request, load).await.map_err(failed(&self.name))
    }

    pub(super) async fn reply(&mut self) -> Result<Reply, Ended> {
        self.link.reply().await.map_err(failed(&self.name))
    }

    pub(super) async fn call(&mut self, request: &Request) -> Result<Reply, Ended> {
        self.send(request, &[]).await?;
        self.reply().await
    }
}

/// Sends `request` to all `peers` before waiting for any reply, and returns the replies in order.
pub(super) async fn call_all(peers: &mut [Peer], request: &Request) -> Result<Vec<Reply>, Ended> {
    for peer in &mut *peers {
        peer.send(request, &[]).await?;
    }
    let mut replies = Vec::new();
    for peer in peers {
        replies.push(peer.reply().await?);
    }
    Ok(replies)
}

/// Returns the shards that own slots, ordered by number.
pub(super) fn owners(view: &View) -> Vec<&ShardRow> {
    view.shards().into_iter().filter(|shard| !view.topology.runs_of(shard.id).is_empty()).collect()
}

/// Connects to the primary of every shard that owns slots, in the order of `owners`.
pub(super) async fn primaries(options: &AdminOptions, view: &View) -> Result<Vec<Peer>, Ended> {
    let mut all = Vec::new();
    for shard in owners(view) {
        all.push(Peer::of(options, view, shard.primary).await?);
    }
    Ok(all)
}

/// Waits until no slot is migrating or open, and every shard with slots is served by a primary that has the
/// current cluster state. Returns that state. After the timeout, it accepts primaries with an older state,
/// and fails if another condition is not met.
pub(super) async fn wait_until_stable(client: &mut Client, options: &AdminOptions) -> Result<View, Ended> {
    wait_for_rebalancing(client, options).await?;
    let until = RealClock.boot().after(Duration::from_secs(options.timeout));
    loop {
        let view = View::fetch(client).await?;
        let is_late = RealClock.boot() >= until;
        // If the cluster state changes constantly, some primary is always behind, possibly on changes that do
        // not concern it. So after the timeout, primaries need no longer have the newest version.
        let is_current = |shard: &&ShardRow| {
            view.reports.get(&shard.primary).is_some_and(|report| report.version >= view.topology.version)
        };
        match why_unstable(&view) {
            None if is_late || owners(&view).iter().all(is_current) => return Ok(view),
            Some(why) if is_late => return Err(Ended::refused(why)),
            Some(_) | None => tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await,
        }
    }
}

/// Waits while autopilot moves slots, without a time limit: the gaps between its migrations are too short for
/// any work, and it cancels one that stalls.
async fn wait_for_rebalancing(client: &mut Client, options: &AdminOptions) -> Result<(), Ended> {
    let (mut progress, mut last_migration, mut last_moved) =
        (StatusLines::new(options.json), None, RealClock.boot());
    loop {
        let view = View::fetch(client).await?;
        let autopilot = &view.topology.autopilot;
        let is_moving = autopilot.migration.is_some_and(|id| view.topology.migrations.contains_key(&id));
        if std::mem::replace(&mut last_migration, autopilot.migration) != autopilot.migration || is_moving {
            last_moved = RealClock.boot();
        }
        let has_stopped = RealClock.boot().since(last_moved) > MIGRATION_GAP_MAX;
        if autopilot.mode != Mode::On || !autopilot.is_rebalancing || has_stopped {
            return Ok(());
        }
        progress
            .print("waiting until autopilot has moved the slots; `capstan autopilot pause` ends the wait");
        tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await;
    }
}

fn why_unstable(view: &View) -> Option<String> {
    let (topology, owners) = (&view.topology, owners(view));
    if owners.is_empty() {
        return Some("no shard has slots: `capstan create` forms a cluster".to_owned());
    }
    if topology.level < Level::BACKUPS {
        return Some("some servers run an earlier release (`capstan status`): upgrade them".to_owned());
    }
    if !topology.migrations.is_empty() || !topology.open.is_empty() {
        return Some(
            "slots are migrating or open (`capstan check`): try again, or raise --timeout".to_owned(),
        );
    }
    let serves = |shard: &ShardRow| view.holds_lease(shard.primary) && shard.phase.planned().is_none();
    let number = owners.into_iter().find(|shard| !serves(shard))?.number;
    Some(format!("shard {number} is not serving, or is failing over: see `capstan why {number}`"))
}

pub(super) fn slots_of(view: &View, shard: ShardId) -> Vec<SlotRange> {
    view.topology.runs_of(shard).iter().map(|run| SlotRange { first: run.first, last: run.last }).collect()
}
