//! Tests that a restore serves the clients that wait for its keys.

use super::{client, formed, run};
use crate::addresses;
use capstan_testkit::talk::Talk;

#[test]
fn restore_serves_a_client_that_is_blocked_on_a_restored_list() {
    let (temp_dir, servers) = (tempfile::tempdir().expect("a directory"), formed(1, 0));
    let (backup, mut client) = (temp_dir.path().join("backup"), client(&servers));
    client.ask("RPUSH jobs first");
    run(&servers, &format!("backup create {}", backup.display()));
    client.ask("DEL jobs");
    let address: std::net::SocketAddr = addresses(&servers)[0].parse().expect("an address");
    let mut worker = Talk::to(address.port());
    worker.say("BLPOP jobs 0");
    servers.wait("the worker waits", |_| client.ask("INFO clients").contains("blocked_clients:1"));
    run(&servers, &format!("backup restore {} --yes", backup.display()));
    assert_eq!(worker.hear(), "*2 jobs first");
}
