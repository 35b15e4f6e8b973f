//! What the nodes of a plain group answer.

use super::fixture::PlainGroup;
use capstan_tests::ports::local;
use capstan_tests::talk::Talk;
use capstan_tests::wait::until;
use capstan_tests::wire::tell;

const READ_ONLY: &str = "-READONLY You can't write against a read only replica.";

/// Sends each command, and asserts that its reply starts with the given text.
#[track_caller]
fn expect(node: &mut Talk, exchanges: &[(&str, &str)]) {
    for (command, wanted) in exchanges {
        let reply = node.ask(command);
        assert!(reply.starts_with(wanted), "{command}: {reply}");
    }
}

#[test]
#[ignore = "slow"]
fn primary_knows_no_slots_and_replica_serves_reads_unasked() {
    let group = PlainGroup::start(2, &[]);
    let (mut primary, mut replica) = (Talk::to(group.primary()), Talk::to(group.replicas()[0]));
    expect(
        &mut primary,
        &[
            ("CLUSTER INFO", "-ERR This instance has cluster support disabled"),
            ("CONFIG GET databases", "*2 databases 16"),
            ("SELECT 16", "-ERR DB index is out of range"),
            ("SELECT 15", "+OK"),
            ("MSET a 1 b 2 c 3", "+OK"),
            ("RENAME a d", "+OK"),
            ("COPY b b DB 3", ":1"),
            ("RPUSH names c b", ":2"),
            ("SORT names BY * GET *", "*2 2 3"),
            ("MULTI", "+OK"),
            ("INCR b", "+QUEUED"),
            ("SELECT 3", "+QUEUED"),
            ("INCR c", "+QUEUED"),
            ("EXEC", "*3 :3 +OK :1"),
            ("EVAL redis.call('MSET','x',1,'y',2);return(redis.call('INCR',KEYS[2])) 2 c b", ":3"),
            ("EVAL #!lua\tflags=no-cluster\nreturn(redis.call('MGET','x','y')) 0", "*2 1 2"),
            ("SPUBLISH news hello", ":0"),
            ("REPLICAOF NO ONE", "+OK"),
            ("REPLICAOF 127.0.0.1 1", "-ERR REPLICAOF is not supported: the meta group assigns the roles"),
            ("WAIT 1 0", ":1"),
        ],
    );
    expect(
        &mut replica,
        &[
            ("SELECT 3", "+OK"),
            ("MGET b c x y", "*4 3 1 1 2"),
            ("EVAL return(redis.call('MGET',KEYS[1],'y')) 1 x", "*2 1 2"),
            ("SET a 1", READ_ONLY),
            ("MSET a 1 b 2", READ_ONLY),
            ("FLUSHDB", READ_ONLY),
            ("SWAPDB 0 3", READ_ONLY),
            ("BLPOP queue 0", READ_ONLY),
            ("EVAL redis.call('GET','x');return(redis.call('SET','y',1)) 0", READ_ONLY),
            ("EVAL #!lua\nreturn(1) 1 x", READ_ONLY),
            ("REPLICAOF NO ONE", "-ERR REPLICAOF is not supported"),
            ("MULTI", "+OK"),
            ("SET a 1", READ_ONLY),
            ("EXEC", "-EXECABORT"),
            ("MGET a x y", "*3 1 2"),
        ],
    );
    let info = tell(local(group.replicas()[0]), "INFO").expect("a reply");
    for field in
        ["redis_mode:standalone", "cluster_enabled:0", "role:slave", "master_link_status:up", "db15:keys=4"]
    {
        assert!(info.contains(field), "{field}: {info}");
    }

    // The destination is in another lane than the source.
    let mut blocked = Talk::to(group.primary());
    blocked.say("BLMOVE a b LEFT LEFT 0");
    until("it blocks", || primary.ask("INFO clients").contains("blocked_clients:1"));
    expect(&mut primary, &[("SELECT 0", "+OK"), ("RPUSH a job", ":1")]);
    assert_eq!(blocked.hear(), "job");
    expect(&mut blocked, &[("WAIT 1 0", ":1")]);
    group.await_health();
    expect(&mut replica, &[("SELECT 0", "+OK"), ("LRANGE b 0 -1", "*1 job"), ("EXISTS a", ":0")]);
}
