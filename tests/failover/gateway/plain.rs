//! The gateway of a plain group, which forwards everything to the one primary.

use super::planned::while_counting;
use super::{commands, connect, connect_to_database, expect, expect_pipelined, fail_over, start};
use crate::cluster::ClusterAdmin;
use crate::standby::pair::Size;

#[test]
fn plain_group_offers_all_databases_and_keeps_gateway_clients_through_a_failover() {
    let group = start(Size { shards: 1, replicas: 1 }, &["--plain"]);
    let shard = group.shard(1);
    commands::assert_handshake_is_standalone(shard.replicas[0]);
    let mut client = connect(shard.replicas[0]);
    let exchanges = [
        ("SET a moved", "+OK"),
        ("RENAME a b", "+OK"),
        ("MOVE b 1", ":1"),
        ("SWAPDB 1 2", "+OK"),
        ("MULTI", "+OK"),
        ("SET c first", "+QUEUED"),
        ("SELECT 2", "+QUEUED"),
        ("SET c second", "+QUEUED"),
        ("EXEC", "*3 +OK +OK +OK"),
        ("MGET b c", "*2 moved second"),
        ("DBSIZE", ":2"),
    ];
    expect_pipelined(&mut client, &exchanges);

    let clients = vec![connect(shard.primary), connect_to_database(shard.replicas[0], 3)];
    while_counting(clients, || fail_over(&group, 1));
    expect(&mut client, &[("GET c", "second"), ("SELECT 0", "+OK"), ("GET c", "first")]);
}
