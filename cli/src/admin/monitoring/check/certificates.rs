//! TLS certificates that have expired, will soon, or cannot be loaded.

use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::view::View;
use crate::output;
use capstan_proto::env::UnixMs;
use capstan_proto::rpc::v1;
use capstan_proto::topology::NodeRow;
use std::collections::BTreeMap;

/// How long before its expiry a certificate is reported.
const WARN_WITHIN_MS: u64 = 30 * 86_400_000;
/// Maximum number of servers listed in one finding.
const LISTED_SERVERS_MAX: usize = 5;

/// Returns a finding for each of the first servers whose changed TLS files are invalid.
pub(super) fn not_loaded(view: &View, members: &v1::MembersReply) -> Vec<Finding> {
    let metas = members.members.iter();
    let metas =
        metas.map(|it| (&it.certificate_error, Subject::MetaServer(format!("meta server {}", it.id))));
    let nodes = view.topology.nodes.values().filter(|node| !node.dead).filter_map(|node| {
        Some((&view.reports.get(&node.id)?.health.certificate_error, Subject::node(view, node.id)))
    });
    let finding = |(error, server): (&String, Subject)| {
        let what = format!("{server} has invalid TLS files, and would not work after a restart: {error}");
        Finding::new(Kind::CertificateNotLoaded, server, output::printable(&what))
            .advise("correct the files; the server reloads them without a restart")
    };
    metas.chain(nodes).filter(|(error, _)| !error.is_empty()).take(LISTED_SERVERS_MAX).map(finding).collect()
}

/// Returns a finding for each of the first nodes whose certificate is not valid for the address that they announce.
pub(super) fn for_other_hosts(view: &View) -> impl Iterator<Item = Finding> {
    let is_foreign = |row: &&NodeRow| {
        !row.dead && view.reports.get(&row.id).is_some_and(|it| it.health.is_certificate_for_other_host)
    };
    view.topology.nodes.values().filter(is_foreign).take(LISTED_SERVERS_MAX).map(|row| {
        let node = Subject::node(view, row.id);
        let what = format!("clients that check names refuse {node}: its TLS certificate is not valid for its address");
        Finding::new(Kind::CertificateForOtherHost, node, what)
            .advise("issue a certificate with that address, or announce a name that it has with cluster-announce-hostname")
    })
}

/// Returns a finding for each of the first nodes without a TLS port, if other nodes take only TLS.
pub(super) fn without_tls_port(view: &View) -> impl Iterator<Item = Finding> {
    let running = || view.topology.nodes.values().filter(|row| !row.dead);
    let is_tls_only =
        running().any(|row| row.addresses.tls_port != 0 && row.addresses.tls_port == row.addresses.port);
    running().filter(move |row| is_tls_only && row.addresses.tls_port == 0).take(LISTED_SERVERS_MAX).map(
        |row| {
            let node = Subject::node(view, row.id);
            let what = format!("{node} serves clients without TLS, although other nodes take only TLS");
            Finding::new(Kind::NoTlsPort, node, what)
                .advise("restart it with the same `tls-port` and `port` as the others")
        },
    )
}

/// Returns `(errors, warnings)` for expired and expiring certificates, with one finding per expiry time.
pub(in crate::admin::monitoring) fn findings(
    view: &View,
    members: &v1::MembersReply,
    now: UnixMs,
) -> (Vec<Finding>, Vec<Finding>) {
    let metas = members
        .members
        .iter()
        .map(|it| (it.certificate_expires_ms, Subject::MetaServer(format!("meta server {}", it.id))));
    let nodes = view.topology.nodes.values().filter(|node| !node.dead).filter_map(|node| {
        Some((view.reports.get(&node.id)?.health.certificate_expires_ms, Subject::node(view, node.id)))
    });
    let mut by_date: BTreeMap<u64, Vec<Subject>> = BTreeMap::new();
    for (at, server) in metas.chain(nodes).filter(|(at, _)| (1..now.0 + WARN_WITHIN_MS).contains(at)) {
        by_date.entry(at).or_default().push(server);
    }
    let (mut errors, mut warnings) = (Vec::new(), Vec::new());
    for (at, servers) in by_date {
        let mut named =
            Vec::from_iter(servers.iter().take(LISTED_SERVERS_MAX).map(Subject::to_string)).join(", ");
        if servers.len() > LISTED_SERVERS_MAX {
            named.push_str(&format!(" and {} more", servers.len() - LISTED_SERVERS_MAX));
        }
        let (list, kind, effect, verb) = match at < now.0 {
            true => (&mut errors, Kind::CertificateExpired, "fail", "expired"),
            false => (&mut warnings, Kind::CertificateExpires, "will fail", "expires"),
        };
        let what = format!(
            "new connections {effect}: the TLS certificate of {named}, or its CA, {verb} at {}",
            output::time(at)
        );
        let advice = "replace the files; the servers reload them without a restart";
        list.push(Finding::new(kind, servers[0].clone(), what).advise(advice));
    }
    (errors, warnings)
}
