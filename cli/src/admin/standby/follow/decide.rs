//! Decides whether this cluster may follow a source, and what that does to its data. It does no I/O.

use crate::admin::standby::ask::Peer;
use crate::admin::standby::report::Answers;
use crate::admin::view::View;
use crate::args::options::host_and_port;
use crate::output::{self, counted, printable};
use capstan_proto::level::Level;
use capstan_proto::pairing::{PEER_ADDRESSES_MAX, PairRole, Pairing, read_slots};
use capstan_proto::rpc::v1;
use capstan_proto::slot::{SLOTS, SlotRange};
use capstan_proto::users::DEFAULT_USER;
use std::collections::BTreeMap;

/// The maximum number of names that a warning lists for each kind of definition.
const NAMES_SHOWN_MAX: usize = 5;

/// What following the source means for this cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// The clusters form a pair.
    Pair,
    /// The cluster is the standby already, and only records the source's addresses.
    Continue,
    /// The standby's data is replaced with that of a source that has lost data.
    AcceptLoss,
    /// The standby sets its keys aside, and copies everything from a source that was rolled back.
    AcceptRollback,
    /// A former source sets its keys aside, and copies everything.
    Rejoin,
}

impl Start {
    /// Says which of its meanings the subcommand has.
    pub(super) const fn sentence(self) -> &'static str {
        match self {
            Self::Pair => "new pair: this cluster becomes the standby, and copies the source",
            Self::Continue => "resume: this cluster is the standby already, and keeps its data",
            Self::AcceptLoss => "accept a loss: this standby gives up the data that the source has lost",
            Self::AcceptRollback => {
                "accept a rollback: this standby gives up the data that the source has lost"
            }
            Self::Rejoin => "rejoin: this former source gives up its data, and becomes the standby",
        }
    }
}

/// Fails if this cluster can follow no source at all.
pub(super) fn check_own(view: &View) -> Result<(), String> {
    let (level, unassigned) = (view.topology.level, view.unassigned_slots());
    if level < Level::STANDBY {
        return Err(format!(
            "a standby needs feature level {}, and this cluster is at level {level}: upgrade all its servers first",
            Level::STANDBY
        ));
    }
    if unassigned > 0 {
        return Err(format!(
            "{unassigned} slots of this cluster belong to no shard: run `capstan create` or `capstan repair` first"
        ));
    }
    if view.topology.pairing.is_none() && !view.topology.open.is_empty() {
        return Err("some slots of this cluster are open: run `capstan repair` first".to_owned());
    }
    Ok(())
}

/// Decides how this cluster starts to follow `source`. `answers` are from the members of its shards.
pub(super) fn decide(view: &View, answers: &Answers, source: &Peer) -> Result<Start, String> {
    check_kind(view, &source.summary)?;
    let start = match view.topology.pairing.as_deref() {
        None => check_available(view, source).and_then(|()| check_empty(view, answers)).map(|()| Start::Pair),
        Some(own) => within_pair(own, source),
    }?;
    if start != Start::Continue {
        check_size(view, answers, &source.slot_bytes)?;
    }
    Ok(start)
}

fn check_kind(view: &View, source: &v1::ClusterSummary) -> Result<(), String> {
    if view.topology.group.is_some_and(|group| group.0[..] == source.group[..]) {
        return Err(
            "a cluster cannot follow itself: give the address of a node of the source, and the meta \
                    servers of the standby in --meta"
                .to_owned(),
        );
    }
    let (own, theirs) = (view.topology.level, Level(source.level));
    if theirs < Level::STANDBY {
        return Err(format!(
            "a source needs feature level {}, and is at level {theirs}: upgrade all its servers first",
            Level::STANDBY
        ));
    }
    if own < theirs {
        return Err(format!(
            "this cluster's feature level {own} is older than the source's level {theirs}: upgrade this cluster first"
        ));
    }
    let ranges = source.shards.iter().flat_map(|shard| read_slots(&shard.slots).unwrap_or_default());
    let owned: u64 = ranges.map(|range| u64::from(range.count())).sum();
    if owned < u64::from(SLOTS) {
        let unassigned = u64::from(SLOTS) - owned;
        return Err(format!(
            "{unassigned} slots of the source belong to no shard: run `capstan check` there"
        ));
    }
    if source.is_plain != view.topology.is_plain() {
        let kind = |is_plain| if is_plain { "a plain group" } else { "a cluster" };
        return Err(format!(
            "the source is {}, and this is {}: a standby must be of the same kind as its source",
            kind(source.is_plain),
            kind(!source.is_plain)
        ));
    }
    Ok(())
}

fn peer_address(pairing: &Pairing) -> String {
    pairing.peer_addresses.first().map_or_else(|| "an unknown address".to_owned(), |it| printable(it))
}

fn not_a_source(theirs: &Pairing) -> String {
    let what = if theirs.role == PairRole::Fenced { "is fenced" } else { "is itself a standby" };
    format!("that cluster {what}, and cannot be followed: it is paired with {}", peer_address(theirs))
}

/// Fails unless `source` can take this unpaired cluster as its standby. An interrupted `follow` may have
/// paired the source's side already.
fn check_available(view: &View, source: &Peer) -> Result<(), String> {
    match &source.pairing {
        Some(theirs) if !theirs.role.is_source() => Err(not_a_source(theirs)),
        Some(theirs) if Some(theirs.peer_group) != view.topology.group => Err(format!(
            "the source already has a standby, at {}: run `capstan standby detach` on the source first",
            peer_address(theirs)
        )),
        Some(_) | None => Ok(()),
    }
}

fn within_pair(own: &Pairing, source: &Peer) -> Result<Start, String> {
    let Some(theirs) = source.side_of(own) else {
        return Err(format!(
            "this cluster is paired with another cluster, at {}, or its source has since been detached or \
             replaced by a new cluster. To follow this one, run `capstan standby detach`, and delete all keys",
            peer_address(own)
        ));
    };
    let (own_number, their_number) = (own.generation.number, theirs.generation.number);
    match own.role {
        _ if theirs.role.is_source() && own.source.is_contradicted_by(source.descent.as_ref()) => {
            Ok(Start::AcceptRollback)
        }
        _ if theirs.role.is_source() && their_number > own_number => Ok(Start::Rejoin),
        PairRole::Active | PairRole::Demoting => Err(format!(
            "this cluster is the source of the pair, in generation {own_number}: run `capstan standby follow` \
             on the other cluster, or `capstan standby switchover` there to reverse the direction"
        )),
        PairRole::Standby | PairRole::Fenced if !theirs.role.is_source() => Err(not_a_source(theirs)),
        PairRole::Standby | PairRole::Fenced if their_number < own_number => Err(format!(
            "that cluster is in generation {their_number} of the pair, and this one in {own_number}: try again \
             when it has caught up"
        )),
        PairRole::Fenced => Ok(Start::Rejoin),
        PairRole::Standby if theirs.losses == own.accepted_losses => Ok(Start::Continue),
        PairRole::Standby => Ok(Start::AcceptLoss),
    }
}

fn check_empty(view: &View, answers: &Answers) -> Result<(), String> {
    let mut keys = 0u64;
    for shard in view.shards() {
        let Some(Ok(answer)) = answers.get(&shard.primary) else {
            let primary = view.address(shard.primary);
            return Err(format!(
                "the primary {primary} has not said whether it is empty: see `capstan check`"
            ));
        };
        keys = keys.saturating_add(answer.keys);
    }
    if keys == 0 {
        return Ok(());
    }
    Err(format!(
        "this cluster is not empty: it has {}. Check that --meta names the standby; if so, delete the keys with \
         FLUSHALL on each primary",
        counted(keys, "key")
    ))
}

/// Fails if a shard's part of the source's data exceeds the `maxmemory` of one of its nodes. The bytes of each
/// entry of `sizes` count as evenly spread over its slots. A node that compresses values finds out by itself.
fn check_size(view: &View, answers: &Answers, sizes: &[v1::SlotBytes]) -> Result<(), String> {
    let mut needed = BTreeMap::new();
    for size in sizes {
        let ranges = read_slots(&size.slots).unwrap_or_default();
        let count: u32 = ranges.iter().map(SlotRange::count).sum();
        for owner in ranges.iter().flat_map(SlotRange::slots).filter_map(|slot| view.topology.owner(slot)) {
            *needed.entry(owner).or_insert(0.0) += size.bytes as f64 / f64::from(count);
        }
    }
    for shard in view.shards() {
        let bytes = needed.get(&shard.id).map_or(0, |bytes: &f64| *bytes as u64);
        for node in std::iter::once(&shard.primary).chain(&shard.replicas) {
            if let Some(Ok(answer)) = answers.get(node)
                && !answer.compresses_values
                && (1..bytes).contains(&answer.maxmemory)
            {
                return Err(format!(
                    "this cluster is too small: shard {} would get about {}, and the maxmemory of its node {} \
                     is {}. Raise maxmemory, or add shards",
                    shard.number,
                    output::bytes(bytes),
                    view.address(*node),
                    output::bytes(answer.maxmemory)
                ));
            }
        }
    }
    Ok(())
}

/// Describes what `start` would destroy. The operator must consent unless the list is empty.
pub(super) fn consequences(view: &View, start: Start) -> Vec<String> {
    match start {
        Start::Pair => replaced_definitions(view),
        Start::Continue => Vec::new(),
        Start::AcceptLoss => vec![
            "the source has lost data, and this standby may have the only copy of it".to_owned(),
            "the standby's data will be replaced with the source's. To keep it, first run `capstan backup \
             create`, or make the standby the source with `capstan standby promote --force`"
                .to_owned(),
        ],
        Start::AcceptRollback => vec![
            "the source was rolled back, and this standby may have the only copy of the writes that it has lost. To \
             keep them in use, make the standby the source with `capstan standby promote --force` instead"
                .to_owned(),
            "the standby's keys will be set aside on its nodes' disks unless `set-aside` is off, and its keys, functions, \
             search indexes and ACL users will be replaced with the source's; a slot answers LOADING until it is copied"
                .to_owned(),
        ],
        Start::Rejoin => vec![
            "this cluster's keys will be set aside on its nodes' disks unless `set-aside` is off, because it may have \
             writes that the new source lacks (see `capstan aside`)"
                .to_owned(),
            "everything will be copied from the new source, including its functions, search indexes and ACL \
             users; a slot answers LOADING until it is copied"
                .to_owned(),
        ],
    }
}

fn replaced_definitions(view: &View) -> Vec<String> {
    let topology = &view.topology;
    let libraries = Vec::from_iter(topology.libraries.iter().map(|library| library.name.as_str()));
    let indexes = Vec::from_iter(topology.search_indexes.iter().map(|index| index.name.as_str()));
    let users = Vec::from_iter(topology.users.iter().map(|(name, _)| name.as_str()));
    let mut lines = Vec::from_iter(
        users.contains(&DEFAULT_USER).then(|| "the default user will get the source's rules".to_owned()),
    );
    let users = Vec::from_iter(users.into_iter().filter(|name| *name != DEFAULT_USER));
    for (kind, names) in
        [("function libraries", libraries), ("search indexes", indexes), ("ACL users", users)]
    {
        if !names.is_empty() {
            let more = if names.len() > NAMES_SHOWN_MAX { ", and more" } else { "" };
            let shown = printable(&names[..names.len().min(NAMES_SHOWN_MAX)].join(", "));
            lines.push(format!("these {kind} will be deleted, or replaced with the source's: {shown}{more}"));
        }
    }
    lines
}

/// Returns the addresses to record for the source: the `given` one, its primaries, and then its replicas.
pub(super) fn addresses(given: &str, source: &v1::ClusterSummary) -> Vec<String> {
    let primaries = source.shards.iter().filter_map(|shard| shard.addresses.first());
    let replicas = source.shards.iter().flat_map(|shard| shard.addresses.iter().skip(1));
    let mut addresses = vec![given.to_owned()];
    for address in primaries.chain(replicas).filter(|address| host_and_port(address).is_ok()) {
        if addresses.len() < PEER_ADDRESSES_MAX && !addresses.contains(address) {
            addresses.push(address.clone());
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{REPLICA, well};
    use crate::admin::standby::fixtures::{
        OWN_GROUP, answered, own, paired, peer, runs, theirs, unpaired, unpaired_peer,
    };
    use capstan_proto::ids::GroupId;
    use capstan_proto::library::Library;
    use std::sync::Arc;

    fn with_keys(keys: u64) -> Answers {
        answered(v1::StandbyAnswer { keys, ..Default::default() })
    }

    #[track_caller]
    fn assert_refused(result: Result<Start, String>, phrase: &str) {
        assert!(result.as_ref().is_err_and(|why| why.contains(phrase)), "{result:?} lacks {phrase:?}");
    }

    #[test]
    fn unsuitable_source_is_refused_by_name() {
        let with = |change: fn(&mut v1::ClusterSummary)| {
            let mut source = unpaired_peer();
            change(&mut source.summary);
            decide(&unpaired(), &with_keys(0), &source)
        };
        assert_eq!(with(|_| {}), Ok(Start::Pair));
        assert_refused(with(|it| it.group = OWN_GROUP.0.to_vec().into()), "cannot follow itself");
        assert_refused(with(|it| it.level = 9), "a source needs feature level 10");
        assert_refused(with(|it| it.level = 11), "upgrade this cluster first");
        assert_refused(with(|it| it.is_plain = true), "the source is a plain group");
        assert_refused(with(|it| it.shards[0].slots = runs(4, 16383)), "4 slots of the source");
    }

    #[test]
    fn source_must_be_unpaired_or_paired_with_this_cluster() {
        let mut source = peer(PairRole::Active, 1);
        assert_eq!(decide(&unpaired(), &with_keys(0), &source), Ok(Start::Pair));
        theirs(&mut source).peer_group = GroupId([3; 16]);
        assert_refused(decide(&unpaired(), &with_keys(0), &source), "already has a standby");
        assert_refused(
            decide(&unpaired(), &with_keys(0), &peer(PairRole::Standby, 1)),
            "is itself a standby",
        );
    }

    #[test]
    fn cluster_must_be_ready_and_known_to_be_empty() {
        assert!(check_own(&well()).is_err_and(|why| why.contains("feature level")));
        let mut unformed = View::default();
        unformed.topology.level = Level::TENTH;
        assert!(check_own(&unformed).is_err_and(|why| why.contains("belong to no shard")));
        assert_refused(decide(&unpaired(), &with_keys(1), &unpaired_peer()), "is not empty");
        assert_refused(decide(&unpaired(), &Answers::new(), &unpaired_peer()), "whether it is empty");
    }

    #[test]
    fn data_must_fit_into_every_node_of_a_shard() {
        let mut source = unpaired_peer();
        source.slot_bytes = vec![v1::SlotBytes { slots: runs(0, 16383), bytes: 16 << 20 }];
        let with = |maxmemory| {
            let mut answers = with_keys(0);
            answers.insert(REPLICA, Ok(v1::StandbyAnswer { maxmemory, ..Default::default() }));
            decide(&unpaired(), &answers, &source)
        };
        assert_eq!((with(0), with(16 << 20)), (Ok(Start::Pair), Ok(Start::Pair)));
        assert_refused(with(15 << 20), "is too small");
        let mut answers = with_keys(0);
        answers.insert(
            REPLICA,
            Ok(v1::StandbyAnswer { maxmemory: 1, compresses_values: true, ..Default::default() }),
        );
        assert_eq!(decide(&unpaired(), &answers, &source), Ok(Start::Pair));
    }

    #[test]
    fn paired_cluster_continues_or_rejoins_with_its_keys() {
        let with = |role, source: Peer| decide(&paired(role), &with_keys(9), &source);
        assert_eq!(with(PairRole::Standby, peer(PairRole::Active, 1)), Ok(Start::Continue));
        assert_eq!(with(PairRole::Fenced, peer(PairRole::Active, 1)), Ok(Start::Rejoin));
        assert_eq!(with(PairRole::Active, peer(PairRole::Active, 2)), Ok(Start::Rejoin));
        assert_refused(with(PairRole::Active, peer(PairRole::Standby, 1)), "this cluster is the source");
        assert_refused(with(PairRole::Standby, peer(PairRole::Standby, 2)), "is itself a standby");
        assert_refused(with(PairRole::Standby, unpaired_peer()), "is paired with another cluster");
    }

    /// Only `Start::Pair` asks the source to accept the group, which the source does not know after an adoption.
    #[test]
    fn adopted_cluster_is_recognised_by_its_pair() {
        let mut source = peer(PairRole::Active, 1);
        (theirs(&mut source).peer_group, theirs(&mut source).losses) = (GroupId([3; 16]), 1);
        assert_eq!(decide(&paired(PairRole::Standby), &with_keys(9), &source), Ok(Start::AcceptLoss));
        assert_eq!(decide(&paired(PairRole::Fenced), &with_keys(9), &source), Ok(Start::Rejoin));
    }

    #[test]
    fn loss_at_the_source_needs_consent_once() {
        let (mut view, mut source) = (paired(PairRole::Standby), peer(PairRole::Active, 1));
        theirs(&mut source).losses = 2;
        assert_eq!(decide(&view, &with_keys(9), &source), Ok(Start::AcceptLoss));
        assert!(!consequences(&view, Start::AcceptLoss).is_empty());
        own(&mut view).accepted_losses = 2;
        assert_eq!(decide(&view, &with_keys(9), &source), Ok(Start::Continue));
    }

    #[test]
    fn own_definitions_need_consent() {
        let mut view = unpaired();
        assert!(consequences(&view, Start::Pair).is_empty());
        let library = Library { name: "mine".to_owned(), code: Vec::new(), functions: Vec::new() };
        view.topology.libraries.put(Arc::new(library));
        assert!(consequences(&view, Start::Pair)[0].ends_with("replaced with the source's: mine"));
    }

    #[test]
    fn given_address_comes_first_and_once() {
        assert_eq!(addresses("east:7001", &unpaired_peer().summary), ["east:7001", "east:7000"]);
    }
}
