//! Tests of the filter MAXAGE of CLIENT KILL.

use crate::wire::{Node, Parts, Value, wait_until};

#[test]
fn client_kill_maxage_closes_only_connections_of_at_least_that_age() {
    let node = Node::start(&[]);
    let (mut admin, mut old) = (node.client(), node.client());
    let id = old.ask("CLIENT ID").string();
    wait_until("it is a second old", || !old.ask("CLIENT INFO").string().contains(" age=0 "));
    for spares in
        ["MAXAGE 3600", "MAXAGE 9223372036854775807", "MAXAGE 1 TYPE pubsub", "MAXAGE 1 MAXAGE 3600"]
    {
        assert_eq!(admin.ask(&format!("CLIENT KILL {spares}")), Value::Integer(0), "{spares}");
    }
    for (age, error) in [
        ("0", "ERR maxage should be greater than 0"),
        ("-1", "ERR maxage should be greater than 0"),
        ("1.5", "ERR maxage is not an integer or out of range"),
    ] {
        assert_eq!(admin.error(&format!("CLIENT KILL MAXAGE {age}")), error);
    }
    assert_eq!(admin.error(&format!("CLIENT KILL ID {id} MAXAGE")), "ERR syntax error");
    assert_eq!(admin.ask("CLIENT KILL maxage 1"), Value::Integer(1));
    assert!(old.is_closed());
}
