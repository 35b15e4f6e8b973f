//! The limit on pub/sub patterns.

use super::wire::{Node, Value};

#[test]
fn pattern_with_a_long_tail_after_its_first_star_is_refused() {
    let node = Node::start(&[]);
    let (mut client, mut subscriber) = (node.client(), node.client());
    let (prefix, tail) = ("p".repeat(4000), "a".repeat(256));
    for command in ["PSUBSCRIBE fine*", "PUBSUB CHANNELS", "PUBSUB SHARDCHANNELS"] {
        let error = client.error(&format!("{command} *{tail}b"));
        assert_eq!(error, "ERR pattern is too long: at most 256 bytes may follow its first '*'");
    }
    assert_eq!(client.ask("PUBSUB NUMPAT"), Value::Integer(0), "a refused command subscribes to nothing");
    subscriber.ask(&format!("PSUBSCRIBE {prefix}*{tail}"));
    assert_eq!(client.ask(&format!("PUBLISH {prefix}x{tail} hello")), Value::Integer(1));
}
