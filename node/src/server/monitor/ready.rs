//! The reasons for which `/readyz`, `/primary` and `/active` fail. A primary is ready while it serves, and a
//! replica while it follows its primary and could take over.

use crate::acl::Trust;
use crate::core::NodeCore;
use capstan_io::metrics::Reason;
use capstan_node_engine::config::{Key, Mode};
use capstan_node_engine::view::ViewSource;
use capstan_node_engine::view::role::Role;
use capstan_proto::copy_state::CopyState;
use capstan_proto::pairing::PairRole;

pub(super) fn reasons(core: &NodeCore) -> Vec<Reason> {
    let stopping =
        core.engine.stopping.is_requested().then(|| Reason::new("stopping", "the node is shutting down"));
    let failed = |why| Reason::new("disk-failed", format!("the WAL cannot be written: {why}"));
    let disk = core.engine.log.wal().disk_failure().map(failed);
    let users = || {
        let refuses = !matches!(core.acl.trust(core.now()), Trust::Confirmed | Trust::Assumed);
        refuses.then(|| {
            Reason::new("users-unconfirmed", "the meta group has not confirmed the node's ACL users")
        })
    };
    [stopping, disk, expired_certificate(core), loading(core).or_else(|| in_cluster(core)).or_else(users)]
        .into_iter()
        .flatten()
        .collect()
}

/// Returns why `/primary` fails. A primary passes while it has a lease, even if it is about to stop or refuses
/// writes, because no other node could serve its clients. But writers must not settle on a standby.
pub(super) fn not_primary(core: &NodeCore) -> Vec<Reason> {
    let reason = loading(core).or_else(|| match core.engine.role() {
        _ if core.engine.view().is_read_only() => core.engine.view().pair_role().and_then(why_no_writes),
        _ if core.engine.serving.covers(core.now()) => None,
        Role::Replica { .. } => Some(Reason::new("replica", "this node is a replica")),
        Role::Primary => Some(Reason::new("no-lease", "this node holds no lease: see `capstan check`")),
    });
    Vec::from_iter(reason)
}

/// Returns why `/active` fails. It describes the cluster, so replicas pass too, unless their gateway is off.
pub(super) fn not_active(core: &NodeCore) -> Vec<Reason> {
    let view = core.engine.view();
    Vec::from_iter(match view.source() {
        ViewSource::Saved => {
            Some(Reason::new("registering", "the node has no state from the meta group yet"))
        }
        ViewSource::Live if view.shard().is_none() && core.config().gateway_port().is_some() => {
            Some(Reason::new("no-shard", "the node is in no shard, so its gateway is off"))
        }
        ViewSource::Alone | ViewSource::Live => view.pair_role().and_then(why_no_writes),
    })
}

/// Returns why a cluster in `role` takes no writes.
fn why_no_writes(role: PairRole) -> Option<Reason> {
    let text = match role {
        PairRole::Active => return None,
        PairRole::Demoting => "this cluster has paused writes for a switchover",
        PairRole::Standby => "this cluster is a standby: see `capstan standby`",
        PairRole::Fenced => "the other cluster was promoted by force: see `capstan standby`",
    };
    Some(Reason::new(role.name(), text))
}

/// Returns a reason if the node has only a TLS port, on which no handshake can succeed.
fn expired_certificate(core: &NodeCore) -> Option<Reason> {
    let has_expired = core.engine.env.net.tls()?.expires()? < core.engine.wall_time();
    (has_expired && core.config().number(Key::Port) == 0 && core.config().tls_port().is_some())
        .then(|| Reason::new("certificate-expired", "the TLS certificate, or its CA, has expired"))
}

fn loading(core: &NodeCore) -> Option<Reason> {
    if let Some(why) = core.disk.unreadable.get() {
        return Some(Reason::new("unreadable", format!("the data cannot be loaded: {why}")));
    }
    if core.disk.is_open() {
        return None;
    }
    let facts = capstan_node_engine::persistence::info_fields(&core.disk);
    let percent = facts.iter().find(|(name, _)| *name == "loading_loaded_perc");
    let progress = percent.map(|(_, percent)| format!(" ({percent}%)")).unwrap_or_default();
    Some(Reason::new("loading", format!("the node is loading its data{progress}")))
}

fn in_cluster(core: &NodeCore) -> Option<Reason> {
    if core.engine.mode == Mode::Emulated {
        return None;
    }
    let because = |kind, text: &str| Some(Reason::new(kind, text));
    if core.control.admin.get().is_none() {
        return because(
            "registering",
            "the node has not reached the meta group: check --meta and the secret",
        );
    }
    let view = core.engine.view();
    let Some(shard) = view.shard() else {
        return because("no-shard", "the node is in no shard: run `capstan create` or `capstan add-node`");
    };
    if !view.is_up() {
        return because("cluster-down", "some slots are not served: see `capstan check`");
    }
    if shard.primary == view.me() {
        let serves = view.leads(shard) && core.engine.serving.covers(core.now());
        return (!serves)
            .then(|| Reason::new("no-lease", "this primary holds no lease: see `capstan check`"));
    }
    match core.replication.probed_state() {
        CopyState::Loading | CopyState::Syncing => {
            because("syncing", "this replica has no complete copy of its shard yet")
        }
        CopyState::Disconnected | CopyState::LinkDown => {
            because("link-down", "this replica has no link to its primary")
        }
        CopyState::CatchingUp => because("not-promotable", "this replica is catching up with its primary"),
        CopyState::WritingCheckpoint => {
            because("not-promotable", "this replica is writing its first checkpoint")
        }
        CopyState::BuildingIndexes => {
            because("building-indexes", "this replica is building its search indexes: see `capstan check`")
        }
        CopyState::NotPromotable => {
            because("not-promotable", "this replica could not take over yet: see `capstan check`")
        }
        CopyState::Ready => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_engine::config::{Config, load};
    use capstan_node_engine::view::View;
    use capstan_node_engine::view::samples::{cluster, node, paired, pairing, seen_by};
    use capstan_proto::env::{Env, UnixMs};

    #[test]
    fn spare_is_not_active_if_it_has_a_gateway() {
        let flags = [("meta", "a:1"), ("dir", "d"), ("gateway-port", "6380")];
        let flags = flags.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        let config = load::load(None, |_| None, flags).expect("valid");
        let core = NodeCore::new(Env::real(), config);
        core.engine.install(seen_by(5, cluster()));
        assert_eq!(Vec::from_iter(not_active(&core).iter().map(|reason| reason.kind)), ["no-shard"]);
    }

    #[test]
    fn only_a_known_cluster_that_takes_writes_is_active() {
        let core = NodeCore::new(Env::real(), Config::default());
        let kinds = || Vec::from_iter(not_active(&core).iter().map(|reason| reason.kind));
        assert!(kinds().is_empty(), "a standalone node");
        let replica = |role| seen_by(4, paired(pairing(role)));
        for (view, expected) in [
            (View::unknown(node(4), UnixMs(0)), Some("registering")),
            (seen_by(4, cluster()), None),
            (replica(PairRole::Active), None),
            (replica(PairRole::Demoting), Some("demoting")),
            (replica(PairRole::Standby), Some("standby")),
            (replica(PairRole::Fenced), Some("fenced")),
        ] {
            core.engine.install(view);
            assert_eq!(kinds(), Vec::from_iter(expected));
        }
    }
}
