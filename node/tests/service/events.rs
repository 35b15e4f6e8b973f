//! Tests of the keyspace events that Redis 8 has added. The expected events are those of Redis 8.8.

use crate::wire::{Client, Node, Parts};

/// A node, a client that sends commands, and a subscriber to all keyspace events.
struct Observed {
    client: Client,
    subscriber: Client,
    _node: Node,
}

impl Observed {
    fn start(letters: &str) -> Self {
        let node = Node::start(&[("notify-keyspace-events", letters)]);
        let (client, mut subscriber) = (node.client(), node.client());
        subscriber.ask("PSUBSCRIBE __*");
        Self { client, subscriber, _node: node }
    }

    /// Runs a command, split at spaces. Returns the channel and the message of each of its events.
    fn events_of(&mut self, command: &str) -> Vec<String> {
        self.client.ask_args(&Vec::from_iter(command.split(' ').map(str::as_bytes)));
        self.subscriber.send("PING");
        let pushes = std::iter::repeat_with(|| self.subscriber.read().expect("a push").texts());
        pushes.take_while(|push| push[0] == "pmessage").map(|push| push[2..].join(" ")).collect()
    }
}

#[test]
fn replacing_a_value_raises_overwritten_and_type_changed() {
    let mut observed = Observed::start("KAoc");
    for (command, expected) in [
        ("SET k 1", "set"),
        ("SET k 2 EX 100", "overwritten set expire"),
        ("SET k 3 NX", ""),
        ("INCR k", "incrby"),
        ("GETSET k 1", "overwritten set"),
        ("MSETEX 1 k 1 EX 100", "overwritten expire set"),
        ("SADD s 1 2", "sadd"),
        ("SUNIONSTORE k s", "overwritten type_changed sunionstore"),
        ("SINTERSTORE k s", "overwritten sinterstore"),
        ("MSET k 1 other 1", "overwritten type_changed set set"),
        ("COPY s k REPLACE", "copy_to overwritten type_changed"),
        ("BITOP NOT k other", "overwritten type_changed set"),
        ("RENAME other k", "rename_from rename_to overwritten"),
        ("SUNIONSTORE k missing", "del"),
    ] {
        let events = observed.events_of(command);
        let names = Vec::from_iter(events.iter().filter_map(|event| event.split(' ').nth(1)));
        assert_eq!(names.join(" "), expected, "{command}");
    }
}

#[test]
fn changed_fields_are_published_on_four_channels() {
    let mut observed = Observed::start("hSTIV");
    assert_eq!(
        observed.events_of("HSET h a 1 bb 2"),
        [
            "__subkeyspace@0__:h hset|1:a,2:bb",
            "__subkeyevent@0__:hset 1:h|1:a,2:bb",
            "__subkeyspaceitem@0__:h\na hset",
            "__subkeyspaceitem@0__:h\nbb hset",
            "__subkeyspaceevent@0__:hset|h 1:a,2:bb",
        ]
    );
    assert_eq!(observed.events_of("HSET two\nlines a 1").len(), 3, "no channel for each field");
}

#[test]
fn field_events_name_only_the_fields_that_have_changed() {
    let mut observed = Observed::start("AS");
    for (command, expected) in [
        ("SET text 1", ""),
        ("HSET h a 1 b 2 c 3", "hset|1:a,1:b,1:c"),
        ("HSETNX h a 1", ""),
        ("HINCRBY h a 1", "hincrby|1:a"),
        ("HDEL h x c c", "hdel|1:c"),
        ("HEXPIRE h 100 FIELDS 2 a x", "hexpire|1:a"),
        ("HPERSIST h FIELDS 2 a b", "hpersist|1:a"),
        ("HSETEX h EX 100 FIELDS 1 d 1", "hset|1:d hexpire|1:d"),
        ("HGETEX h PERSIST FIELDS 2 a d", "hpersist|1:d"),
        ("HGETDEL h FIELDS 2 x d", "hdel|1:d"),
    ] {
        let events = observed.events_of(command).join(" ").replace("__subkeyspace@0__:h ", "");
        assert_eq!(events, expected, "{command}");
    }
    observed.client.send("HPEXPIRE h 50 FIELDS 1 a");
    let mut next = || observed.subscriber.read().expect("a push").texts().remove(3);
    assert_eq!([next(), next()], ["hexpire|1:a", "hexpired|1:a"]);
}
