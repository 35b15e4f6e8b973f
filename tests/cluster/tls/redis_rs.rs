//! The `redis` crate's cluster client over TLS, with a client certificate and an ACL user, through a failover
//! and slot moves. `tests/real-clients/tls/run` does the same with the libraries of other languages.

use super::{Certs, require_redis_cli};
use capstan_tests::admin::run;
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::wait::until;
use redis::cluster::ClusterClient;
use redis::{ClientTlsConfig, Commands, TlsCertificates};

const KEYS: u32 = 200;

#[test]
#[ignore = "needs redis-cli"]
fn redis_rs_works_as_a_restricted_user_through_a_failover_and_slot_moves() {
    require_redis_cli();
    let cluster =
        DevCluster::start(Shape { shards: 2, replicas: 1, meta: 1 }, &["--tls"]).expect("a cluster");
    let (certs, nodes) = (Certs(cluster.dir().join("tls")), cluster.nodes());
    for node in &nodes {
        assert_eq!(certs.ask(node.port(), "CONFIG SET tls-auth-clients yes"), "OK");
    }
    let create = "ACL SETUSER app on >secret ~tls:* +@all -@admin";
    until("the user is created", || certs.ask(nodes[0].port(), create) == "OK");
    let read = |name| std::fs::read(certs.file(name)).unwrap();
    let client_tls =
        Some(ClientTlsConfig { client_cert: read("client.crt"), client_key: read("client.key") });
    let client = ClusterClient::builder([format!("rediss://{}", nodes[0])])
        .certs(TlsCertificates { client_tls, root_cert: Some(read("ca.crt")) })
        .username("app")
        .password("secret");
    let mut client = client.build().unwrap().get_connection().unwrap();
    let changes =
        ["settings set hold-limit 60000", "failover 1", "move-slots 1 2 0-3999", "move-slots 2 1 0-3999"];
    for (round, change) in (1_u32..).zip(changes) {
        let mut command = cluster.admin.command(&change.split(' ').collect::<Vec<_>>());
        let (code, _, said) = run(command.args(certs.flags()).args((round > 1).then_some("--yes")));
        assert_eq!(code, 0, "{change}: {said}");
        for key in (0..KEYS).map(|at| format!("tls:{at}")) {
            let before: Option<u32> = client.getset(&key, round).unwrap();
            assert_eq!(before.unwrap_or_default(), round - 1, "{key} after {change}");
        }
    }
    assert_eq!(client.get::<_, Option<u32>>("other").unwrap_err().code(), Some("NOPERM"));
}
