//! The checks of `capstan standby follow`, and links with a user of their own or with TLS.

use super::pair::{Pair, Size, TLS_OFFSET, follow_command};
use super::{assert_contains, reply, run_all};
use crate::wired::Links;
use capstan_proto::rpc::v1::{self, peer_call::Request};
use capstan_tests::admin::run;
use capstan_tests::ports::{free_port, local};
use capstan_tests::process::capstan;
use capstan_tests::wire::Wire;
use prost::Message;

const PASSWORD: &str = "password-of-the-link";

/// Asserts that following the node at `port` is refused with all `reasons`, and that nothing has changed.
#[track_caller]
fn assert_refused(pair: &Pair, port: u16, reasons: &[&str]) {
    let (code, said) = pair.standby.attempt(&follow_command(port));
    assert_eq!(code, 1, "{said}");
    for reason in reasons {
        assert_contains(&said, reason);
    }
    assert!(!said.contains(PASSWORD), "{said}");
    for side in [&pair.source, &pair.standby] {
        assert_eq!(side.status()["role"], "unpaired", "after: {said}");
    }
}

#[test]
#[ignore = "slow"]
fn follow_names_each_refusal_and_changes_nothing_until_it_can_succeed() {
    let size = Size::without_replicas(1);
    let mut pair = Pair::start(size, size, Links::Direct, &[]);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    run_all(source, (0..8).map(|number| format!("SET large:{number} {}", "v".repeat(1 << 20))));
    pair.standby.assert_refuses("standby switchover --yes", "follows no source");

    let unused = free_port().expect("a free port");
    assert_refused(&pair, unused, &["cannot call", &local(unused).to_string()]);
    assert_refused(&pair, standby, &["cannot follow itself"]);

    run_all(standby, ["SET own value"]);
    assert_refused(&pair, source, &["is not empty"]);
    assert_eq!(reply(standby, "GETDEL own"), "value");

    run_all(standby, ["CONFIG SET maxmemory 3mb"]);
    assert_refused(&pair, source, &["is too small"]);
    run_all(standby, ["CONFIG SET maxmemory 0"]);

    run_all(source, [format!("ACL SETUSER link on >{PASSWORD} +info")]);
    let file = pair.standby.fleet.path("standby-password");
    std::fs::write(&file, "another-password\n").expect("a file");
    run_all(standby, [format!("CONFIG SET standby-password-file {}", file.display())]);
    pair.standby.run("settings set standby-user link");
    assert_refused(&pair, source, &["cannot call", "password is wrong"]);
    std::fs::write(&file, format!("{PASSWORD}\n")).expect("a file");
    assert_refused(&pair, source, &["cannot call", "+standby"]);

    run_all(source, ["ACL SETUSER link +standby"]);
    pair.standby.run(&format!("{} --dry-run", follow_command(source)));
    assert_eq!([&pair.source, &pair.standby].map(|side| side.status()["role"].clone()), ["unpaired"; 2]);
    pair.follow();
    pair.assert_equal("dedicated user");
    assert_contains(&reply(source, "CLIENT LIST"), "user=link");
    for side in [&pair.source, &pair.standby] {
        assert!(!side.has_logged(PASSWORD) && !side.status().to_string().contains(PASSWORD));
    }
    pair.source.assert_refuses(&follow_command(standby), "this cluster is the source");
    pair.source.assert_refuses("standby switchover --yes", "on the standby");
}

#[test]
#[ignore = "slow"]
fn links_use_tls_in_both_directions() {
    let root = tempfile::tempdir().expect("a directory");
    let certs = root.path().join("tls");
    let (code, _, err) = run(capstan(&["certs"]).arg(&certs));
    assert_eq!(code, 0, "{err}");
    let [cert, key, ca] = [("cert", "server.crt"), ("key", "server.key"), ("ca-cert", "ca.crt")]
        .map(|(setting, name)| format!("--tls-{setting}-file={}", certs.join(name).display()));
    let size = Size::without_replicas(1);
    let mut pair = Pair::start(size, size, Links::Direct, &[&cert, &key, &ca, "--tls-cluster=no"]);
    let tls_port = pair.source.ports[0] + TLS_OFFSET;
    run_all(pair.source.ports[0], ["RPUSH list copied"]);
    assert_refused(&pair, tls_port, &["cannot call"]);

    for side in [&pair.source, &pair.standby] {
        side.run("settings set standby-tls yes");
    }
    pair.standby.run(&follow_command(tls_port));
    assert_follows_over_tls(&pair);
    pair.switch_over();
    assert_follows_over_tls(&pair);
}

#[track_caller]
fn assert_follows_over_tls(pair: &Pair) {
    let source = pair.source.ports[0];
    run_all(source, ["RPUSH list followed"]);
    pair.assert_equal("TLS");
    assert_eq!(pair.opened_links()[0]["peer"], local(source + TLS_OFFSET).to_string());
}

fn call(port: u16, call: &v1::PeerCall) -> v1::PeerReply {
    let mut wire = Wire::connect(local(port)).expect("the node listens");
    let reply = wire.call(&[&b"STANDBY"[..], b"CALL", &call.encode_to_vec()]).expect("a reply");
    v1::PeerReply::decode(reply.bytes().expect("a bulk string").clone()).expect("a message")
}

#[test]
#[ignore = "slow"]
fn client_that_replays_summaries_changes_no_role() {
    let size = Size::without_replicas(1);
    let mut pair = Pair::start(size, size, Links::Direct, &[]);
    pair.follow();
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    for (callee, other) in [(source, standby), (standby, source)] {
        let summary = call(other, &v1::PeerCall::default()).summary.expect("a summary");
        let pairing = summary.pairing.clone().expect("a pairing");
        assert!(pairing.call_token.is_empty(), "a reply reveals the token");
        // The roles `active` and `standby` in the next generation would fence and activate the callee.
        let later = [0, 2].map(|role| (v1::Pairing { generation: 2, role, ..pairing.clone() }, None));
        let requests = [Request::Demote(1), Request::Detach(true)].map(|it| (pairing.clone(), Some(it)));
        for (pairing, request) in later.into_iter().chain(requests) {
            let caller = Some(v1::ClusterSummary { pairing: Some(pairing), ..summary.clone() });
            let has_request = request.is_some();
            let reply = call(callee, &v1::PeerCall { caller, request, token: summary.token_digest.clone() });
            assert_eq!(reply.refused.is_empty(), !has_request, "{}", reply.refused);
        }
    }
    assert_eq!(
        [&pair.source, &pair.standby].map(|side| side.status()["role"].clone()),
        ["active", "standby"]
    );
    run_all(source, ["SET key value"]);
    pair.switch_over();
}

#[test]
#[ignore = "slow"]
fn clusters_with_separate_cas_pair_with_optional_and_required_client_certificates() {
    let root = tempfile::tempdir().expect("a directory");
    let file = |ca: &str, name: &str| root.path().join(ca).join(name).display().to_string();
    for ca in ["east", "west"] {
        let (code, _, err) = run(capstan(&["certs"]).arg(root.path().join(ca)));
        assert_eq!(code, 0, "{err}");
    }
    let own_files = |ca| {
        [("cert", "server.crt"), ("key", "server.key"), ("ca-cert", "ca.crt")]
            .map(|(setting, name)| (format!("tls-{setting}-file"), file(ca, name)))
    };
    let [cert, key, ca] = own_files("east").map(|(setting, path)| format!("--{setting}={path}"));
    let size = Size::without_replicas(1);
    let flags = [&cert, &key, &ca, "--tls-cluster=no", "--standby-tls=yes"];
    let mut pair = Pair::start(size, size, Links::Direct, &flags);
    let (source, standby) = (pair.source.ports[0], pair.standby.ports[0]);
    let west_files = own_files("west").map(|(setting, path)| format!("{setting} {path}"));
    run_all(standby, [format!("CONFIG SET {}", west_files.join(" "))]);
    run_all(standby, [format!("CONFIG SET standby-tls-ca-cert-file {}", file("east", "ca.crt"))]);
    run_all(source, [format!("CONFIG SET standby-tls-ca-cert-file {}", file("west", "ca.crt"))]);
    assert_refused(&pair, source + TLS_OFFSET, &["standby-tls-cert-file"]);

    // The source requires a certificate, and the standby only asks for one.
    let (cert, key) = (file("east", "server.crt"), file("east", "server.key"));
    let settings =
        format!("standby-tls-cert-file {cert} standby-tls-key-file {key} tls-auth-clients optional");
    run_all(standby, [format!("CONFIG SET {settings}")]);
    pair.standby.run(&follow_command(source + TLS_OFFSET));
    pair.switch_over();
    assert_follows_over_tls(&pair);
}
