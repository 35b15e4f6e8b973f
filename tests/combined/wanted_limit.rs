//! A primary that was down while its wanted `maxmemory` was lowered or removed. No restart may evict a key.

use crate::model::command;
use crate::site::{Site, info, send};
use capstan_proto::slot::Slot;
use capstan_tests::ports::local;
use capstan_tests::wait::until;
use capstan_tests::wire::tell;

const WANTED_BYTES: usize = 64 << 20;
const KEYS: usize = 1000;

/// Starts the node at `port`, and waits until it has loaded its data.
fn start(site: &mut Site, port: u16) {
    site.start_node(port);
    until("the node has loaded", || tell(local(port), "DBSIZE").is_ok_and(|reply| reply.starts_with(':')));
}

#[test]
#[ignore = "slow"]
fn primary_keeps_its_earlier_limit_through_restarts_until_the_change_is_confirmed() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("node.toml");
    std::fs::write(&file, "maxmemory = '6mb'").expect("written");
    let mut site = Site::cluster_with("allkeys-lru", "async", &["--config", &file.display().to_string()]);
    site.run(&format!("settings set maxmemory {WANTED_BYTES} --yes"));
    let shard = site.owners[Slot::of_key(b"tag").index()];
    let (nodes, value) = (site.shards[shard].clone(), "v".repeat(10_000));
    let writes = (0..KEYS).map(|number| command(&["SET", &format!("{{tag}}{number}"), &value]));
    send(nodes[0], 0, &Vec::from_iter(writes));
    // Without its replica, the primary cannot hand its role over.
    site.stop_node(nodes[1]);

    for change in ["settings set maxmemory 7mb --yes", "settings unset maxmemory --yes"] {
        site.stop_node(nodes[0]);
        site.run(change);
        start(&mut site, nodes[0]);
        for _ in 0..2 {
            send(nodes[0], 0, &[command(&["SET", "{tag}0", &value])]);
            let keys = send(nodes[0], 0, &[command(&["DBSIZE"])])[0].integer();
            assert_eq!((keys, info(nodes[0], "maxmemory")), (Some(KEYS as i64), WANTED_BYTES), "{change}");
            site.stop_node(nodes[0]);
            start(&mut site, nodes[0]);
        }
        until("check names the node", || site.try_run("check").1.contains("nobody has confirmed"));
    }

    site.run("settings unset maxmemory --yes");
    site.stop_node(nodes[0]);
    start(&mut site, nodes[0]);
    send(nodes[0], 0, &[command(&["GET", "{tag}0"])]);
    assert_eq!(info(nodes[0], "maxmemory"), 6 << 20);
}
