//! `capstan topology` and `capstan diff`: the cluster state at a given version, and the differences between
//! two versions.
//!
//! Only committed state is shown, because past heartbeats and leases are not stored. [`snapshot`] describes
//! one version and [`changes`] compares two. This module fetches the versions and prints the results.

mod changes;
mod snapshot;

use crate::admin::client::Client;
use crate::admin::names;
use crate::admin::stale;
use crate::admin::view::View;
use crate::args::monitoring::{DiffArgs, TopologyArgs};
use crate::output::{self, Ended};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::past_request::At;
use serde::Serialize;
use serde_json::json;
use snapshot::Snapshot;

/// A version of the cluster state, with the time and description of the event that produced it, if the
/// history still has that event.
#[derive(Serialize)]
struct VersionInfo {
    version: String,
    time: Option<String>,
    what: Option<String>,
}

impl VersionInfo {
    fn text(&self) -> String {
        self.time.as_ref().map_or_else(|| self.version.clone(), |time| format!("{} of {time}", self.version))
    }
}

#[derive(Serialize)]
struct TopologyReport {
    #[serde(flatten)]
    moment: VersionInfo,
    #[serde(flatten)]
    snapshot: Snapshot,
}

pub(super) async fn topology(args: TopologyArgs) -> Result<Ended, Ended> {
    let (moment, view) = fetch_state(&mut stale::connect(&args.options)?, args.at).await?;
    let snapshot = Snapshot::of(&view);
    if args.options.json {
        stale::json(TopologyReport { moment, snapshot }, view.stale);
        return Ok(Ended::Success);
    }
    let made = moment.what.iter().map(|what| ("after", what.clone()));
    let head = [("version", moment.text())].into_iter().chain(made).chain(snapshot.remarks());
    let head = head.map(|(name, text)| (name, names::replace_ids(&view, &text)));
    output::lay_out_pairs(head).iter().for_each(output::line);
    output::line("");
    output::table(&snapshot::Shard::HEADER, snapshot.shards.iter().map(|shard| shard.cells(&view)));
    output::line("");
    output::table(&snapshot::Node::HEADER, snapshot.nodes.iter().map(snapshot::Node::cells));
    Ok(Ended::Success)
}

pub(super) async fn diff(args: DiffArgs) -> Result<Ended, Ended> {
    let mut client = stale::connect(&args.options)?;
    let (to, new) = fetch_state(&mut client, args.to).await?;
    let (from, old) = match (args.from, new.topology.version.generation) {
        // The initial state is empty, so it need not be fetched and is available even if no server retains
        // it.
        (At::Index(index @ 0..=1), 0)
        | (At::Version(v1::Version { generation: 0, index: index @ 0..=1 }), _) => {
            (VersionInfo { version: format!("0.{index}"), time: None, what: None }, View::default())
        }
        (at, _) => {
            let request = v1::PastRequest { at: Some(at), linearizable: new.stale.is_none() };
            read_reply(client.past(request).await?)?
        }
    };
    let changes = changes::between(&old, &new);
    if args.options.json {
        stale::json(json!({ "from": from, "to": to, "changes": changes }), new.stale);
        return Ok(Ended::Success);
    }
    output::lay_out_pairs([("from", from.text()), ("to", to.text())]).iter().for_each(output::line);
    output::line("");
    match changes.is_empty() {
        true => output::line("no differences"),
        false => {
            output::table(&["  WHAT", "DIFFERENCE"], changes.iter().map(|change| change.cells(&old, &new)))
        }
    }
    Ok(Ended::Success)
}

/// Fetches the cluster state at `at`, or the newest for `None`. This works without a quorum, because a past
/// version is the same on every server that has reached it.
async fn fetch_state(client: &mut Client, at: Option<At>) -> Result<(VersionInfo, View), Ended> {
    let read =
        async |client: &mut Client, linearizable| client.past(v1::PastRequest { at, linearizable }).await;
    let (reply, stale) = stale::read(client, read).await?;
    read_reply(reply).map(|(moment, view)| (moment, view.marked(stale)))
}

fn read_reply(v1::PastReply { version, rows, made_by }: v1::PastReply) -> Result<(VersionInfo, View), Ended> {
    let view =
        View::read(v1::StateReply { version, rows, ..v1::StateReply::default() }).map_err(Ended::refused)?;
    let (time, what) = made_by.map(|event| (output::time(event.time_ms), event.what)).unzip();
    Ok((VersionInfo { version: view.topology.version.to_string(), time, what }, view))
}
