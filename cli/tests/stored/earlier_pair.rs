//! Tests that a source and its standby, as an earlier release has stored them, are still a pair. The archive
//! was made by `write-pair-fixture`.

use super::{Client, run};
use crate::list;
use crate::servers::Servers;
use capstan_proto::level::Level;

const PAIR_OF_0_6_0: &str = "tests/stored/release-0a3e22f4-pair.tar.gz";
/// The addresses that the source's data nodes had when the archive was written.
const STORED_SOURCE: [&str; 2] = ["127.0.54.1:13021", "127.0.54.1:13022"];
/// Like `STORED_SOURCE`, for the standby.
const STORED_STANDBY: [&str; 2] = ["127.0.54.1:13031", "127.0.54.1:13032"];
/// Hash tags, one for each of the three links.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];

/// Returns a `standby-address-map` that leads from the stored addresses of a cluster to its new ones.
fn address_map(stored: [&str; 2], cluster: &Servers) -> String {
    format!("{}={},{}={}", stored[0], cluster.address(0), stored[1], cluster.address(1))
}

/// Starts the cluster in the archive's directory `side` on new ports, and waits for the newest feature level.
fn open(servers: &mut Servers, side: &str, address_map: &str) {
    let stored = servers.path(side);
    std::fs::rename(stored.join("meta-1"), servers.path("meta-1")).expect("it is unpacked");
    servers.meta(1, servers.meta_port(1), &[]);
    let move_meta = ["meta", "move", "1", &format!("127.0.0.1:{}", servers.meta_port(1))];
    servers.wait("the meta server has its new address", |all| all.verb(&move_meta).0 == 0);
    for (number, name) in [(0, "node-1"), (1, "node-2")] {
        let address = servers.address(number);
        std::fs::rename(stored.join(name), servers.dir(&address)).expect("it is unpacked");
        servers.node_at(&address, &["--standby-address-map", address_map]);
    }
    for number in [0, 1] {
        servers.wait_for_log(&servers.address(number), "ready version=");
    }
    servers.wait("the newest level", |all| all.json(&["topology"])["level"] == Level::NEWEST.0);
}

/// Checks the keys that the standby had when it stopped, and the mirrored search index.
fn has_stored_keys(servers: &Servers) {
    let address = servers.address(0);
    let mut client = Client::of(&address);
    for tag in TAGS {
        for name in ["copied", "checkpointed", "logged"] {
            assert_eq!(client.ask(&format!("GET {tag}{name}")), "text", "{tag}{name}");
        }
    }
    servers.wait("the index has all hashes", |all| {
        all.tell(&address, "FT.SEARCH hashes @colour:{red} LIMIT 0 0") == "*1\r\n:3"
    });
}

/// Writes to every link of `source`, and waits until `standby` has the writes. `round` is the number that the
/// counters must reach.
fn replicates_round(source: &Servers, standby: &Servers, round: u32) {
    let mut client = Client::of(&source.address(0));
    for key in TAGS.map(|tag| format!("{tag}rounds")) {
        assert_eq!(client.ask(&format!("INCR {key}")), format!(":{round}"), "{key}");
        standby.wait("the standby has the write", |all| all.get(&key) == round.to_string());
    }
}

#[track_caller]
fn assert_role(servers: &Servers, role: &str, generation: u64) {
    let side = run(servers, "standby");
    assert!(
        side["role"] == role && side["generation"] == generation && side["uncopied_slots"] == 0,
        "{side}"
    );
}

#[test]
#[ignore = "slow"]
fn a_standby_of_release_0_6_0_follows_without_a_new_copy_and_switches_over() {
    let (mut source, mut standby) = (Servers::unpacked(PAIR_OF_0_6_0), Servers::unpacked(PAIR_OF_0_6_0));

    // The source is still down, so the standby can have its keys only from its own directories.
    open(&mut standby, "standby", &address_map(STORED_SOURCE, &source));
    has_stored_keys(&standby);
    assert_role(&standby, "standby", 1);
    for tag in TAGS {
        assert_eq!(standby.get(&format!("{tag}rounds")), "3", "{tag}");
        assert_eq!(standby.get(&format!("{tag}missed")), "$-1", "{tag}");
    }
    let refusal = standby.tell(&standby.address(0), "SET {b}new 1");
    assert!(refusal.starts_with("-READONLY"), "{refusal}");

    open(&mut source, "source", &address_map(STORED_STANDBY, &standby));
    has_stored_keys(&source);
    assert_role(&source, "active", 1);
    replicates_round(&source, &standby, 5);
    for tag in TAGS {
        assert_eq!(standby.get(&format!("{tag}missed")), "text", "{tag}");
    }
    for cluster in [&source, &standby] {
        cluster.wait("all is well", |all| all.verb(&["check"]).0 == 0);
    }
    // `copied_slots` counts from the start of a node, which copies all slots if it lacks its bookmarks.
    let side = run(&standby, "standby");
    let links = list(&side["links"]);
    assert!(links.len() == TAGS.len() && links.iter().all(|link| link["copied_slots"] == 0), "{side}");

    standby.wait("the roles are exchanged", |all| all.verb(&["standby", "switchover", "--yes"]).0 == 0);
    assert_role(&standby, "active", 2);
    replicates_round(&standby, &source, 6);
    assert_role(&source, "standby", 2);
    has_stored_keys(&source);
}
