//! Tests of behaviour common to all subcommands: dry runs change nothing, and interaction at a terminal.

use crate::past::formed;
use crate::servers::Servers;
use crate::{addresses, list};

#[test]
#[ignore = "needs script(1)"]
fn dry_run_ctrl_c_and_stale_plan_change_nothing() {
    let mut servers = formed(1, 4);
    servers.json(&["settings", "set", "cluster-node-timeout", "60000"]);
    let free = servers.node("127.0.0.1");
    servers.wait("it has registered", |all| addresses(all).contains(&free));
    let shape = || (servers.json(&["topology"])["shards"].clone(), servers.json(&["settings"]));
    let before = shape();
    for (line, code, says) in [
        (&*format!("join {free} --shard 1"), 0, "is a replica of shard 1"),
        (&*format!("lost {free}"), 1, "still sends heartbeats"),
        ("add-slots 1 5,7", 1, "slot 5 has an owner"),
        ("move-slots 1 2 1,5-6 9", 0, "4 slots from shard 1 to shard 2: 1 5-6 9"),
        ("migrations --cancel 1.99", 1, "no migration 1.99 is in progress"),
        ("failover 1", 0, "becomes the primary of shard 1"),
        ("settings set cluster-node-timeout 10", 0, "raised to 1000"),
        ("meta members add 2 127.0.0.1:1", 0, "joins the group"),
        ("meta members remove 7", 1, "no meta server 7"),
    ] {
        let verb: Vec<&str> = line.split(' ').chain(["--dry-run", "--yes"]).collect();
        servers.wait(line, |all| {
            let (ended, out, err) = all.verb(&verb);
            ended == code && (out + &err).contains(says)
        });
    }
    assert_eq!(shape(), before);
    let since_ever = servers.json(&["diff", "1"]);
    assert!(list(&since_ever["changes"]).iter().any(|change| change["name"] == free), "{since_ever}");
    at_a_terminal(&servers);
    assert_eq!(shape().0, before.0);
}

fn at_a_terminal(servers: &Servers) {
    let asked = || {
        let prompt = servers.on_a_terminal("rebalance --weight 1=2");
        prompt.line_with("STEP");
        prompt
    };
    let (interrupted, late) = (asked(), asked());
    interrupted.press("\x03");
    interrupted.line_with("capstan: interrupted: nothing was done");
    assert_eq!(interrupted.end(), Some(130));

    let agreed = servers.on_a_terminal("apply -f -");
    agreed.press("[settings]\ncluster-node-timeout = 70000\n\x04");
    agreed.line_with("60000 -> 70000");
    agreed.press("y\n");
    assert_eq!(agreed.end(), Some(0));

    late.press("y\n");
    let refusal = late.line_with("the cluster has changed");
    assert!(refusal.len() <= 100, "{refusal}");
    assert_eq!(late.end(), Some(1));
}
