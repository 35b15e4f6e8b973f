//! Tests of who may send STANDBY, and where.

use crate::wire::{Node, Parts};

#[test]
fn standby_is_refused_on_a_standalone_node_in_a_transaction_and_in_a_script() {
    let node = Node::start(&[]);
    let mut client = node.client();
    for command in ["STANDBY LINK x", "STANDBY CALL x"] {
        assert!(client.error(command).starts_with("ERR this node is standalone"), "{command}");
        client.ask("MULTI");
        assert!(client.error(command).contains("not allowed inside a transaction"), "{command}");
        client.ask("DISCARD");
    }
    assert!(
        client.error("EVAL return(redis.call('standby','call','x')) 0").contains("not allowed from script")
    );
    assert!(client.ask("STANDBY HELP").texts()[0].starts_with("STANDBY <subcommand>"));
}

#[test]
fn standby_needs_its_own_permission() {
    let node = Node::start(&[]);
    let mut admin = node.client();
    for (rules, refusal) in [
        ("+@all -@admin", "NOPERM"),
        ("+@all -@dangerous", "NOPERM"),
        ("-@all +standby", "ERR this node is standalone"),
    ] {
        admin.ask(&format!("ACL SETUSER link on >password {rules}"));
        let mut client = node.client();
        client.ask("AUTH link password");
        for command in ["STANDBY LINK x", "STANDBY CALL x"] {
            assert!(client.error(command).starts_with(refusal), "{rules}: {command}");
        }
    }
}
