//! Messages for a gateway's clients: pub/sub, keyspace events, shard channels and invalidations.

use super::{TAGS, WITH_REPLICAS, WITHOUT_REPLICAS, connect, expect, fail_over, move_slot, start};
use crate::cluster::ClusterAdmin;
use crate::talk::Talk;
use capstan_proto::slot::Slot;
use capstan_tests::wait::until;

/// Returns the messages that a subscriber in RESP2 has been sent so far.
fn received(subscriber: &mut Talk) -> Vec<String> {
    subscriber.say("PING");
    std::iter::repeat_with(|| subscriber.hear()).take_while(|line| !line.starts_with("*2 pong")).collect()
}

/// Asserts that each subscriber gets exactly one message for a command in each shard. `command` returns the command
/// whose message contains a word, given the hash tag with which that word begins.
fn assert_delivered_once(
    sender: &mut Talk,
    subscribers: &mut [Talk],
    stage: &str,
    command: impl Fn(&str, &str) -> String,
) {
    let mut send = |label: &str| {
        TAGS.map(|tag| {
            let word = format!("{tag}{stage}-{label}");
            let reply = sender.ask(&command(tag, &word));
            assert!(!reply.starts_with('-'), "{word}: {reply}");
            word
        })
    };
    let count = |messages: &[String], word: &str| messages.iter().filter(|it| it.contains(word)).count();
    // On a slow machine, a subscription can be confirmed before it has reached all nodes.
    for subscriber in &mut *subscribers {
        let mut messages = Vec::new();
        until("messages arrive from both shards", || {
            let words = send("probe");
            messages.extend(received(subscriber));
            words.iter().all(|word| count(&messages, word) > 0)
        });
    }
    let (counted, last) = (send("counted"), send("last"));
    for subscriber in subscribers {
        let mut messages = Vec::new();
        until("the last messages arrive", || {
            messages.extend(received(subscriber));
            last.iter().all(|word| count(&messages, word) > 0)
        });
        assert!(counted.iter().chain(&last).all(|word| count(&messages, word) == 1), "{messages:?}");
    }
}

/// Connects to the gateway of each of `nodes`, and sends it the `subscriptions`.
fn subscribe(nodes: &[u16], subscriptions: &[&str]) -> Vec<Talk> {
    let subscriber = |node: &u16| {
        let mut client = connect(*node);
        for line in subscriptions {
            let reply = client.ask(line);
            assert!(reply.starts_with("*3 "), "{line}: {reply}");
        }
        client
    };
    nodes.iter().map(subscriber).collect()
}

#[test]
#[ignore = "slow"]
fn subscribers_get_each_message_once_after_failover_and_migration() {
    let cluster = start(WITH_REPLICAS, &["--notify-keyspace-events=K$"]);
    let mut sender = connect(cluster.ports[0]);
    let mut of_channel = subscribe(&cluster.ports, &["SUBSCRIBE news"]);
    let mut of_events = subscribe(&cluster.ports, &["PSUBSCRIBE __keyspace@0__:*"]);
    let mut of_shards = subscribe(&cluster.ports, &["SSUBSCRIBE {a}", "SSUBSCRIBE {b}"]);
    let mut assert_all_delivered = |stage: &str| {
        assert_delivered_once(&mut sender, &mut of_channel, stage, |_, word| format!("PUBLISH news {word}"));
        assert_delivered_once(&mut sender, &mut of_events, stage, |_, word| format!("SET {word} 1"));
        assert_delivered_once(&mut sender, &mut of_shards, stage, |tag, word| {
            format!("SPUBLISH {tag} {word}")
        });
    };
    assert_all_delivered("start");
    fail_over(&cluster, 1);
    assert_all_delivered("failover");
    move_slot(&cluster, Slot::of_key(b"b"));
    assert_all_delivered("migration");
}

#[test]
#[ignore = "slow"]
fn subscribers_and_clients_of_all_gateways_are_listed_once() {
    let cluster = start(WITH_REPLICAS, &[]);
    let mut subscribers = Vec::from_iter(cluster.ports.iter().map(|node| connect(*node)));
    for (number, client) in subscribers.iter_mut().enumerate() {
        expect(client, &[(&format!("CLIENT SETNAME listener{number}"), "+OK")]);
        expect(client, &[("SUBSCRIBE news", "*3 subscribe news :1")]);
        expect(client, &[("SSUBSCRIBE a", "*3 ssubscribe a :1")]);
    }
    let mut client = connect(cluster.ports[0]);
    let exchanges = [
        ("PUBSUB NUMSUB news other", "*4 news :4 other :0"),
        ("PUBSUB CHANNELS", "*1 news"),
        ("PUBSUB SHARDNUMSUB a", "*2 a :4"),
    ];
    expect(&mut client, &exchanges);
    let list = client.ask("CLIENT LIST");
    for number in 0..subscribers.len() {
        assert_eq!(list.matches(&format!(" name=listener{number} ")).count(), 1, "{list}");
    }
}

/// Asserts that every write of `key` after a read invalidates the reader's cache, and that one names the key. The
/// gateway invalidates the whole cache while it is still connecting to a primary.
fn assert_invalidates(reader: &mut Talk, writer: &mut Talk, key: &str) {
    until("an invalidation names the key", || {
        reader.say(&format!("GET {key}"));
        while reader.hear().starts_with('>') {}
        expect(writer, &[(&format!("SET {key} changed"), "+OK")]);
        let push = reader.hear();
        assert!(push.starts_with(">2 invalidate "), "{push}");
        push == format!(">2 invalidate *1 {key}")
    });
}

#[test]
#[ignore = "slow"]
fn tracking_client_learns_of_writes_in_all_shards_also_after_a_failover() {
    let cluster = start(WITH_REPLICAS, &[]);
    let (mut reader, mut writer) = (connect(cluster.shard(1).primary), connect(cluster.shard(2).primary));
    reader.ask("HELLO 3");
    expect(&mut reader, &[("CLIENT TRACKING ON", "+OK")]);
    for key in ["a", "b"] {
        assert_invalidates(&mut reader, &mut writer, key);
    }
    fail_over(&cluster, 1);
    assert_invalidates(&mut reader, &mut writer, "b");
}

#[test]
#[ignore = "slow"]
fn script_leaves_no_key_in_the_cache_whose_change_would_go_unreported() {
    let cluster = start(WITH_REPLICAS, &[]);
    let (mut reader, mut writer) = (connect(cluster.shard(1).primary), connect(cluster.shard(2).primary));
    reader.ask("HELLO 3");
    expect(&mut reader, &[("CLIENT TRACKING ON", "+OK")]);
    assert_invalidates(&mut reader, &mut writer, "b");
    // Returns the pushes that the command causes, without waiting for any relay.
    let mut pushes_for = |command: &str| {
        reader.say(command);
        reader.say("PING");
        let lines =
            Vec::from_iter(std::iter::repeat_with(|| reader.hear()).take_while(|line| line != "+PONG"));
        assert!(!lines[0].starts_with(['>', '-']), "{lines:?}");
        lines[1..].to_vec()
    };
    let read_argument = "EVAL_RO return(redis.call('GET',ARGV[1])) 1 {t}declared";
    assert_eq!(pushes_for(&format!("{read_argument} {{t}}declared")), [""; 0]);
    assert_eq!(pushes_for(&format!("{read_argument} {{t}}other")), [">2 invalidate *1 {t}other"]);
    let read_many = "EVAL_RO for\ti=1,20000\tdo\tredis.call('GET','{t}'..i)end 1 {t}declared";
    assert_eq!(pushes_for(read_many), [">2 invalidate _"]);
    assert_eq!(pushes_for("GET {t}cached"), [""; 0]);
    let write = "EVAL return(redis.call('SET',ARGV[1],1)) 1 {t}declared {t}cached";
    assert_eq!(pushes_for(write)[0], ">2 invalidate *1 {t}cached");
}

#[test]
#[ignore = "slow"]
fn message_above_the_output_limit_reaches_a_subscriber_whose_own_limit_allows_it() {
    let cluster = start(WITHOUT_REPLICAS, &[]);
    let (owner, mut subscriber) = (cluster.ports[0], connect(cluster.ports[1]));
    let limit = Talk::to(owner).0.call(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 100kb 0 0"]);
    assert!(limit.is_ok_and(|reply| reply.is_ok()));
    expect(&mut subscriber, &[("SSUBSCRIBE b", "*3 ssubscribe b :1")]);
    let message = "x".repeat(1 << 20);
    assert_eq!(Talk::to(owner).ask(&format!("SPUBLISH b {message}")), ":1");
    assert!(subscriber.hear().ends_with(&message));
}
