//! Tests that CLIENT PAUSE stops only clients, while replication, heartbeats and failover continue.

use crate::cluster::ClusterAdmin;
use crate::pauses::key_of;
use crate::planned::unhurried;
use crate::talk::{Talk, ask};

#[test]
#[ignore = "slow"]
fn a_paused_primary_replicates_fails_over_and_redirects_those_who_wait() {
    let cluster = unhurried();
    let before = cluster.shard(1);
    let key = key_of(&before, "paused");
    let mut client = Talk::to(before.primary);
    let queued =
        ["MULTI", &format!("SET {key} first"), "CLIENT PAUSE 600000 ALL"].map(|line| client.ask(line));
    assert_eq!(queued, ["+OK", "+QUEUED", "+QUEUED"]);
    assert_eq!(client.ask("EXEC"), "*2 +OK +OK");
    client.say(&format!("SET {key} second"));
    cluster.done(&["failover", "1"]);
    let reply = client.hear();
    assert!(reply.starts_with("-MOVED "), "{reply}");
    let (_, port) = reply.rsplit_once(':').expect("an address");
    assert_eq!(ask(port.parse().expect("a port"), &format!("GET {key}")), "first");
}
