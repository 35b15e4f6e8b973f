//! Tests of slot migration through the commands of Redis 8.4 and Valkey 9, and of maintenance notifications
//! to clients.

use crate::cluster::{Cluster, ClusterAdmin, pause, signal};
use crate::talk::{Talk, ask, key_in};
use capstan_tests::dev::Shape;
use rustix::process::Signal;

/// Two shards, and their primaries.
struct TwoShards {
    cluster: Cluster,
    from: u16,
    to: u16,
}

impl TwoShards {
    fn start(replicas: u16) -> Self {
        let cluster = Cluster::start(Shape { shards: 2, replicas, meta: 1 });
        let [from, to] = [1, 2].map(|number| cluster.shard(number).primary);
        let two = Self { cluster, from, to };
        // A young cluster has not reached the feature level for moves yet.
        two.cluster.wait("slots can move", || ask(from, "CLUSTER BUMPEPOCH").starts_with('+'));
        two
    }

    /// Waits until a node says all this of its newest move.
    fn shows(&self, port: u16, command: &str, words: &[&str]) {
        self.cluster.wait(&format!("{command} shows {words:?}"), || {
            let all = ask(port, &format!("CLUSTER {command}"));
            all.split("*24").nth(1).is_some_and(|newest| words.iter().all(|word| newest.contains(word)))
        });
    }

    /// Waits until both sides show the same move in both dialects.
    fn all_show(&self, id: &str, redis: &str, valkey: &str) {
        for (port, operations) in [(self.from, ["migrate", "EXPORT"]), (self.to, ["import", "IMPORT"])] {
            self.shows(port, &format!("MIGRATION STATUS ID {id}"), &[operations[0], "slots 1-5 9-9", redis]);
            self.shows(port, "GETSLOTMIGRATIONS", &[id, operations[1], "slot_ranges 1-5 9-9", valkey]);
        }
    }

    /// Says of the one move under way what Redis' tools call it, and what ours does.
    fn under_way(&self, port: u16) -> (String, String) {
        self.shows(port, "MIGRATION STATUS ALL", &["end_time :-1"]);
        let id = ask(port, "CLUSTER MIGRATION STATUS ALL").split(' ').nth(3).expect("an id").to_owned();
        let name = format!("1.{}", u64::from_str_radix(&id[24..], 16).expect("the attempt"));
        assert!(
            self.cluster.json(&["migrations"]).expect("shown").to_string().contains(&format!("\"{name}\""))
        );
        (id, name)
    }

    /// Does something while a node stands still, so that no move with it can end.
    fn without(&self, port: u16, deed: impl FnOnce()) {
        // A move begins only if its target has counted its keys since its slots last changed. `check` waits a
        // while for that.
        (0..3).for_each(|_| drop(self.cluster.verb(&["check"])));
        let worker = self.cluster.worker(port);
        pause(worker);
        deed();
        signal(worker, Signal::CONT);
    }
}

#[test]
#[ignore = "slow"]
fn redis_valkey_and_capstan_begin_show_and_cancel_the_same_moves() {
    let two = TwoShards::start(0);
    let (cluster, from, to, key) = (&two.cluster, two.from, two.to, key_in(9));
    cluster.done(&["settings", "set", "cluster-node-timeout", "60000"]);
    let [source, target] = [from, to].map(|port| ask(port, "CLUSTER MYID"));
    let import = "CLUSTER MIGRATION IMPORT 9 9 1 5";
    let export = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 1 5 9 9 NODE {target}");
    assert_eq!(ask(from, &format!("SET {key} value")), "+OK");
    two.without(from, || {
        let begun = ask(to, import);
        let (id, name) = two.under_way(to);
        assert_eq!(begun, id);
        cluster.done(&["migrations", "--cancel", &name]);
        two.shows(to, "MIGRATION STATUS ALL", &[&id, "state canceled", "requested by"]);
    });
    assert!(ask(from, "CLUSTER BUMPEPOCH").starts_with('+'), "it has caught up");
    two.without(to, || {
        assert_eq!(ask(from, &export), "+OK");
        let cancel = format!("CLUSTER MIGRATION CANCEL ID {}", two.under_way(from).0);
        assert_eq!([ask(from, &cancel), ask(from, &cancel)], [":1", ":0"]);
    });
    two.without(to, || {
        cluster.done(&["move-slots", "1", "2", "1-5", "--no-wait"]);
        let (id, _) = two.under_way(from);
        assert_eq!(ask(from, "CLUSTER CANCELSLOTMIGRATIONS"), "+OK");
        two.shows(from, "GETSLOTMIGRATIONS", &[&id, "state cancelled"]);
    });
    two.without(to, || {
        // A group that the meta group refuses takes back the one before it.
        assert_eq!(ask(from, &format!("CLUSTER SETSLOT 20 MIGRATING {target}")), "+OK");
        assert!(ask(from, &format!("{export} SLOTSRANGE 20 20 NODE {target}")).contains("slot 20 is open"));
        assert_eq!(ask(from, "CLUSTER CANCELSLOTMIGRATIONS"), "-ERR No migrations ongoing");
    });
    assert!(ask(to, "CLUSTER BUMPEPOCH").starts_with('+'), "it has caught up");
    let has_it = |port| cluster.wait("the key is there", || ask(port, &format!("GET {key}")) == "value");
    has_it(from);
    let nodes = format!("source {source} dest {target}");
    two.all_show(&ask(to, import), "state completed", "state success");
    two.shows(from, "MIGRATION STATUS ALL", &[&nodes]);
    has_it(to);
    let back = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 1 5 NODE {source} SLOTSRANGE 9 9 NODE {source}");
    assert_eq!(ask(to, &back), "+OK");
    cluster
        .wait("both have arrived", || ask(to, "CLUSTER GETSLOTMIGRATIONS").matches("success").count() == 3);
    has_it(from);
}

fn listener(port: u16, library: &str) -> Talk {
    let mut talk = Talk::to(port);
    assert!(talk.ask("CLIENT MAINT_NOTIFICATIONS ON").contains("HELLO 3"));
    talk.ask("HELLO 3");
    talk.ask(&format!("CLIENT SETINFO LIB-NAME {library}"));
    assert_eq!(talk.ask("CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type internal-ip"), "+OK");
    talk
}

/// The next push, without its number.
fn push(talk: &mut Talk) -> String {
    let heard = talk.hear();
    heard.split(' ').filter(|word| !word.starts_with(':')).collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "slow"]
fn client_following_notices_avoids_moved_and_learns_of_a_failover() {
    let two = TwoShards::start(1);
    let (cluster, from, to, key) = (&two.cluster, two.from, two.to, key_in(9));
    cluster.done(&["settings", "set", "cluster-node-timeout", "60000"]);
    let (incr, successor) = (format!("INCR {key}"), cluster.shard(2).replicas[0]);
    let [mut here, mut there] = [from, to].map(|port| listener(port, "attentive"));
    let mut pooled = listener(from, "redis-py");
    let mut deaf = ["CLIENT MAINT_NOTIFICATIONS OFF", "HELLO 2", "RESET"].map(|line| {
        let mut talk = listener(from, "attentive");
        talk.ask(line);
        talk
    });
    assert_eq!(here.ask(&incr), ":1");
    two.without(to, || {
        cluster.done(&["move-slots", "1", "2", "1-5", "9", "--no-wait"]);
        assert_eq!(push(&mut here), ">3 SMIGRATING 1-5,9");
    });
    let moved = format!(">3 SMIGRATED *1 *3 127.0.0.1:{from} 127.0.0.1:{to} 1-5,9");
    assert_eq!(push(&mut here), moved);
    assert_eq!(ask(to, &incr), ":2", "at once, whether the target has heard of it or not");
    assert_eq!(push(&mut there), moved);

    let exists = format!("EXISTS {}", key_in(0));
    deaf.iter_mut().for_each(|talk| assert_eq!(talk.ask(&exists), ":0"));
    assert_eq!(pooled.ask("PING"), "+PONG");
    pooled.say(&exists);
    assert_eq!([push(&mut pooled), pooled.hear()], [&moved, ":0"]);

    assert_eq!(ask(successor, "CLUSTER FAILOVER"), "+OK");
    let mut heard = push(&mut there);
    // Of what is over before a connection has its turn, only the outcome is told.
    if heard == r#">4 FAILING_OVER ["2"]"# {
        assert_eq!(push(&mut there), r#">3 FAILED_OVER ["2"]"#);
        heard = push(&mut there);
    }
    assert_eq!(heard, format!(">3 SMIGRATED *1 *3 127.0.0.1:{to} 127.0.0.1:{successor} 1-5,9,8192-16383"));
    cluster.wait("it serves", || ask(successor, &incr) == ":3");
}
