//! `capstan backup restore`: applies the backup's settings, forms its shards if the cluster is not formed
//! yet, and sends each effect to the current primary of its slot.
//!
//! No key changes until the whole backup has been read, verified and loaded into a shadow on each primary,
//! and its key count matches the manifest.

use super::folder::Folder;
use super::in_use::InUse;
use super::manifest::Manifest;
use super::safety::Safety;
use super::search_indexes::IndexChanges;
use super::stored::{self, Reader};
use super::summary::{Depth, Needs, check, print_summary};
use super::{index_builds, libraries, replicas, search_indexes, shape, unfinished, until, users, wanted};
use crate::admin::client::{Client, connect_with_secret};
use crate::admin::peer::{self, ExistingKeys, Peer, Request, call_all, owners, slots_of};
use crate::admin::standby::side::require_writable;
use crate::admin::unexplained::{self, Unexplained};
use crate::admin::view::{Role, View};
use crate::admin::{admission, change, prompt};
use crate::args::options::{AdminOptions, WithKeys};
use crate::args::recovery::RestoreArgs;
use crate::output::{self, Code, Ended};
use crate::progress::{Meter, StatusLines};
use capstan_proto::env::{Clock, RealClock};
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::level::Level;
use capstan_proto::library::Policy;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::search_index::{self, Catalog};
use capstan_proto::settings::ClusterSetting;
use capstan_proto::slot::{SLOTS, SlotRange};
use serde_json::json;
use std::time::Duration;

/// The number of bytes of effects to read before sending them to the primaries.
const ROUND_BYTES: u64 = 16 << 20;

pub(super) async fn run(args: &RestoreArgs, options: &AdminOptions) -> Result<(), Ended> {
    let folder = Folder::open(&args.location).await?;
    let _in_use = if args.steps.dry_run { None } else { InUse::mark(&folder, RealClock.wall()).await };
    let Some(time) = args.until else { return restore(&folder, args, options).await };
    let view = View::fetch(&mut connect_with_secret(options).await?).await?;
    require_writable(&view)?;
    let built = until::backup(&folder, args.into.as_ref(), time, &view, options).await?;
    restore(&built, &RestoreArgs { keep_settings: true, ..args.clone() }, options).await
}

async fn restore(folder: &Folder, args: &RestoreArgs, options: &AdminOptions) -> Result<(), Ended> {
    let (manifest, mut client) = (stored::manifest(folder).await?, connect_with_secret(options).await?);
    let view = View::fetch(&mut client).await?;
    require_writable(&view)?;
    let joining = shape::joining(&manifest, &view);
    let view = admission::wait_for_key_counts(&mut client, view, &joining, options).await?;
    let (requests, mut descriptions) = plan(&manifest, &view, args)?;
    let mut indexes = search_indexes::changes(&manifest, &view, args)?;
    descriptions.extend(indexes.requests.iter().map(|(_, description)| description.clone()));
    let keys = manifest.keys().filter(|_| !args.topology_only);
    if let Some(keys) = keys {
        let existing = check_replace_allowed(&peer::primaries(options, &view).await?, args)?;
        check_no_unexplained_keys(&mut client, &view).await?;
        descriptions.extend(describe_keys(&manifest, keys, args.replace.then_some(existing)));
    }
    descriptions.iter().for_each(|line| StatusLines::new(options.json).print(line));
    if args.steps.dry_run {
        if keys.is_some() {
            check_restorable(folder, &manifest, &view, options).await?;
            StatusLines::new(options.json)
                .print("not checked: whether the keys and their indexes fit into maxmemory");
            if manifest.is_of_plain_group() && !shape::has_plain_nodes(&view) {
                StatusLines::new(options.json).print(
                    "not checked: whether the keys of a compaction rule have different slots, which ends the rule",
                );
            }
        }
        print_summary(
            &manifest,
            "would be restored; nothing was done",
            json!({ "done": false, "steps": descriptions }),
            options.json,
        );
        return Ok(());
    }
    prompt::confirm(args.steps, "Restore this backup?").await?;
    let changed = if requests.is_empty() {
        "nothing was changed"
    } else {
        "settings and layout were applied, but no key was changed"
    };
    if keys.is_some() && (!requests.is_empty() || is_of_higher_level(&manifest, &view)) {
        check_restorable(folder, &manifest, &view, options).await?;
    }
    for verb in requests {
        change::ask(&mut client, None, verb).await?;
    }
    let mut warnings = match keys {
        Some(keys) => {
            restore_keys(
                &mut client,
                Source { folder, manifest: &manifest, keys, indexes },
                args,
                options,
                changed,
            )
            .await?
        }
        None => indexes.commit(&mut client).await.map(|()| Vec::new())?,
    };
    if let Err(ended) = index_builds::wait(&mut client, options).await {
        let warning =
            format!("searches may fail until the indexes are built (`capstan check`): {}", ended.why());
        StatusLines::new(options.json).print(&format!("warning: {warning}"));
        warnings.push(warning);
    }
    let what = if keys.is_some() { "is restored" } else { "is restored, without keys" };
    print_summary(
        &manifest,
        what,
        json!({ "done": true, "steps": descriptions, "warnings": warnings }),
        options.json,
    );
    Ok(())
}

/// Describes the restore of `keys`, in place of this number of `replaced` ones.
fn describe_keys(manifest: &Manifest, keys: u64, replaced: Option<u64>) -> impl Iterator<Item = String> {
    let deleted =
        replaced.map(|count| format!("all existing keys will be deleted: {}", output::counted(count, "key")));
    let restored =
        format!("the cluster gets the {} of the backup of {}", output::counted(keys, "key"), manifest.taken);
    let until = manifest.complete_before().filter(|_| manifest.until.is_some() || manifest.standby.is_some());
    let until = until.map(|time| format!("including every write acknowledged before {time}"));
    let lag = manifest.standby.as_ref().map(|_| {
        "the backup may lack later writes that only the other cluster of the pair has acknowledged".to_owned()
    });
    deleted.into_iter().chain([restored]).chain(until).chain(lag)
}

/// Returns whether the backup may have values that the cluster cannot store until it has been upgraded.
fn is_of_higher_level(manifest: &Manifest, view: &View) -> bool {
    let is_new_cluster = view.topology.level == Level::FIRST && view.awaits_newest_level();
    !is_new_cluster && manifest.state().is_some_and(|state| state.level > view.topology.level)
}

/// Verifies the backup, and fails if it uses a database or a feature level that the cluster does not have.
async fn check_restorable(
    folder: &Folder,
    manifest: &Manifest,
    view: &View,
    options: &AdminOptions,
) -> Result<(), Ended> {
    let depth = if is_of_higher_level(manifest, view) { Depth::Levels } else { Depth::Databases };
    let Needs { highest_db, level } = check(folder, manifest, depth, options.json).await?;
    let uses_database = |advice| format!("uses database {highest_db} {advice}");
    let obstacle = match (manifest.is_of_plain_group(), shape::has_plain_nodes(view)) {
        (true, false) if highest_db > 0 => uses_database(
            "of a plain group, from which a cluster takes only database 0: restore it into a plain group",
        ),
        (false, true) if highest_db > 0 => {
            uses_database("of a sharded cluster, which a plain group cannot take: restore it into a cluster")
        }
        _ if level > view.topology.level => format!(
            "needs feature level {level}, but the cluster is at level {}: upgrade the cluster first",
            view.topology.level
        ),
        _ => return Ok(()),
    };
    Err(Ended::refused(format!("nothing was changed: the backup {obstacle}")))
}

impl IndexChanges {
    /// Sends the requests that have not been sent yet.
    async fn commit(&mut self, client: &mut Client) -> Result<(), Ended> {
        for (verb, _) in std::mem::take(&mut self.requests) {
            change::ask(client, None, verb).await?;
        }
        Ok(())
    }
}

/// A backup that has keys.
struct Source<'a> {
    folder: &'a Folder,
    manifest: &'a Manifest,
    keys: u64,
    indexes: IndexChanges,
}

/// Restores the keys and returns the primaries' warnings. `changed` says what the restore has changed before
/// this call, and prefixes any error that occurs before the first key is replaced.
async fn restore_keys(
    client: &mut Client,
    source: Source<'_>,
    args: &RestoreArgs,
    options: &AdminOptions,
    changed: &str,
) -> Result<Vec<String>, Ended> {
    let began = RealClock.boot();
    let Source { folder, manifest, keys, mut indexes } = source;
    let sent = send(client, folder, manifest, &indexes.catalog, args, options).await;
    let unchanged = |ended: Ended| {
        Ended::refused(format!("{changed}: {}", ended.why().trim_start_matches("nothing was changed: ")))
    };
    let mut peers = sent.map_err(unchanged)?;
    unfinished::begin(client, manifest).await.map_err(unchanged)?;
    let placed = async {
        // There may be no room for a new index of the keys that are being replaced.
        if peers.iter().all(|peer| peer.greeting.keys == 0) {
            indexes.commit(client).await?;
        }
        let placed = put(&mut peers, args, Meter::new("in place", keys, options.json)).await?;
        indexes.commit(client).await.map(|()| placed)
    };
    let (ends, warnings) = placed.await.map_err(|ended| Ended::Failure {
        code: Code::Unknown,
        message: format!(
            "{}. The backup may be partly restored; run the same command with --replace to complete it",
            ended.why()
        ),
    })?;
    warnings.iter().for_each(|warning| StatusLines::new(options.json).print(&format!("warning: {warning}")));
    // Clear the `unfinished-restore` marker before closing the connections to the primaries. While they are
    // open no other restore can start, so this cannot clear another restore's marker.
    unfinished::end(client).await.map_err(|ended| Ended::Failure {
            code: Code::Unknown,
            message: format!(
                "the backup is restored on the primaries, but that could not be recorded: {}. If `capstan check` reports \
                 this restore, run `capstan backup accept-partial`",
                ended.why()
            ),
        })?;
    drop(peers);
    // Allow twice the time spent so far: a replica's full sync is less work than the restore was.
    let limit = 2 * RealClock.boot().since(began) + Duration::from_secs(options.timeout);
    replicas::wait_until_caught_up(client, options, &ends, RealClock.boot().after(limit)).await?;
    Ok(warnings)
}

/// Returns the requests to send to the meta group, and the lines that describe them to the operator.
fn plan(manifest: &Manifest, view: &View, args: &RestoreArgs) -> Result<(Vec<Verb>, Vec<String>), Ended> {
    let (mut requests, mut descriptions) = (Vec::new(), Vec::new());
    for (name, value) in manifest.settings.clone() {
        if !args.keep_settings && view.topology.settings.get(&name) != Some(&value) {
            check_setting_level(&name, manifest, view)?;
            descriptions.push(format!("{name} = {value}"));
            requests.push(Verb::SetSetting(v1::Setting { name, value }));
        }
    }
    if !args.keep_settings {
        descriptions.extend(wanted::missing(&manifest.state().unwrap_or_default(), &view.topology));
    }
    let policy = if args.replace { Policy::Replace } else { Policy::Append };
    // Do not restore function libraries with `--until`. The backup that it builds has the libraries of the
    // moment of building, perhaps an earlier dry run, and not those of the requested time.
    if args.until.is_none()
        && let Some((request, words)) = libraries::request(manifest, view, policy)?
    {
        requests.push(request);
        descriptions.push(words);
    }
    users::plan(manifest, view, args, &mut requests, &mut descriptions);
    let safety = Safety::of(manifest, view, args);
    if shape::is_formed(manifest, view) {
        descriptions.extend(safety.check_formed(manifest, view)?);
        descriptions.push(format!(
            "the cluster keeps its {}, and each slot stays where it is",
            output::counted(owners(view).len() as u64, "shard")
        ));
        return Ok((requests, descriptions));
    }
    let members = shape::members(manifest, view).map_err(Ended::refused)?;
    descriptions.extend(safety.check_new(manifest, &members)?);
    let forming = shape::requests(manifest, view, &members, &safety.overrides, change::new_shard_id);
    requests.extend(forming.map_err(Ended::refused)?);
    let flag = WithKeys { with_keys: args.with_keys || args.replace };
    for (shard, nodes) in manifest.shards.iter().zip(members) {
        for node in admission::unassigned(view, nodes.iter().copied()) {
            let role = if nodes.first() == Some(&node) { Role::Primary } else { Role::Replica };
            descriptions.extend(admission::check_join(view, node, role, flag).map_err(Ended::refused)?);
        }
        let nodes = Vec::from_iter(nodes.into_iter().map(|node| view.address(node)));
        descriptions.push(format!("the backup's shard {} is formed of {}", shard.number, nodes.join(" ")));
    }
    Ok((requests, descriptions))
}

/// Fails if the cluster would refuse the backup's setting `name`, after it has taken others.
fn check_setting_level(name: &str, manifest: &Manifest, view: &View) -> Result<(), Ended> {
    let needed = ClusterSetting::find(name).map_or(Level::FIRST, ClusterSetting::since);
    if needed <= view.topology.level || !is_of_higher_level(manifest, view) {
        return Ok(());
    }
    Err(Ended::refused(format!(
        "nothing was changed: the backup's setting {name} needs feature level {needed}: upgrade the cluster first, or \
         pass --keep-settings"
    )))
}

/// Returns the number of existing keys. Fails if there are any and `--replace` was not given.
fn check_replace_allowed(primaries: &[Peer], args: &RestoreArgs) -> Result<u64, Ended> {
    match primaries.iter().map(|peer| peer.greeting.keys).sum() {
        there if there == 0 || args.replace => Ok(there),
        there => Err(Ended::refused(format!(
            "the cluster has {}: restore into an empty one, or pass --replace to delete them",
            output::counted(there, "key")
        ))),
    }
}

/// Fails if a shard has keys in slots that it does not own. A restore would leave those keys, and `repair`
/// would later merge them into the restored data.
async fn check_no_unexplained_keys(client: &mut Client, view: &View) -> Result<(), Ended> {
    let view = unexplained::wait_for_counts(client, view.clone()).await?;
    let found = Unexplained::all(&view).next().map(|keys| keys.finding().what);
    found.map_or(Ok(()), |what| Err(Ended::refused(format!("{what}: run `capstan repair` first"))))
}

/// Sends the backup to the primaries, which load it into a shadow without changing their keys yet. Returns
/// the open connections.
async fn send(
    client: &mut Client,
    folder: &Folder,
    manifest: &Manifest,
    catalog: &Catalog,
    args: &RestoreArgs,
    options: &AdminOptions,
) -> Result<Vec<Peer>, Ended> {
    let view = peer::wait_until_stable(client, options).await?;
    let mut peers = peer::primaries(options, &view).await?;
    check_replace_allowed(&peers, args)?;
    check_no_unexplained_keys(client, &view).await?;
    replicas::check_reachable(options, &view).await?;
    // Maps each slot to an index into `peers`. A slot that has just lost its owner goes to the first primary,
    // which rejects it.
    let mut peer_of_slot = vec![0; usize::from(SLOTS)];
    for (place, (peer, shard)) in peers.iter_mut().zip(owners(&view)).enumerate() {
        let slots = slots_of(&view, shard.id);
        slots.iter().flat_map(SlotRange::slots).for_each(|slot| peer_of_slot[slot.index()] = place);
        peer.send(&Request::Restore(slots), &search_index::encode(catalog)).await?;
        peer.reply().await?;
    }
    let mut readers = std::collections::VecDeque::from(Reader::all(folder, manifest).await?);
    let (mut meter, mut read, mut keys) = (Meter::new("sent", manifest.bytes(), options.json), 0, 0);
    while !readers.is_empty() {
        let (mut loads, enough) = (vec![Vec::new(); peers.len()], read + ROUND_BYTES);
        // Read the files round-robin, so that several nodes have work.
        while read < enough
            && let Some(mut reader) = readers.pop_front()
        {
            let more = reader.next(|slot, effect| {
                loads[peer_of_slot[slot.index()]].extend_from_slice(effect);
                read += effect.len() as u64;
            });
            if more.await? {
                readers.push_back(reader);
            }
        }
        for (peer, load) in peers.iter_mut().zip(loads) {
            peer.send(&Request::Take, &load).await?;
        }
        keys = 0;
        for peer in &mut peers {
            keys += peer.reply().await?.keys;
        }
        meter.at(read);
    }
    let differs = || {
        Ended::refused(format!(
            "the backup contains {keys} keys, but its manifest says: {}",
            manifest.contents()
        ))
    };
    (Some(keys) == manifest.keys() || manifest.until.is_some()).then_some(peers).ok_or_else(differs)
}

/// Has the primaries move the restored keys from their shadows into their slots. Returns the position at
/// which each shard's log has all those keys, and the primaries' warnings.
async fn put(
    peers: &mut [Peer],
    args: &RestoreArgs,
    mut meter: Meter,
) -> Result<(Vec<(ShardId, Position)>, Vec<String>), Ended> {
    let request = Request::Put(if args.replace { ExistingKeys::Replaced } else { ExistingKeys::Kept });
    loop {
        let replies = call_all(peers, &request).await?;
        if replies.iter().all(|reply| reply.done) {
            let answers = || peers.iter().zip(&replies);
            let ends = answers().filter_map(|(peer, reply)| Some((peer.greeting.shard?, reply.position)));
            let warnings = answers()
                .filter(|(_, reply)| !reply.payload.is_empty())
                .map(|(peer, reply)| format!("{}: {}", peer.name, String::from_utf8_lossy(&reply.payload)));
            return Ok((ends.collect(), warnings.collect()));
        }
        meter.at(replies.iter().map(|reply| reply.keys).sum());
    }
}
