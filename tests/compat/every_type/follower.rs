//! Redis and Valkey follow a Capstan primary by PSYNC, under random commands on every type that they have.

use super::patterns::{self, Group};
use super::{Command, Generator};
use crate::random;
use capstan_tests::admin;
use capstan_tests::newer::Newer;
use capstan_tests::process::{Server, capstan, capstan_node, redis_server};
use capstan_tests::wait::until;
use capstan_tests::wire::{Wire, tell};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Commands about databases, which the generator leaves out.
const DATABASES: Group =
    (&["SWAPDB 0 [1|2]", "COPY <any> <any> DB [0|1|2] REPLACE", "RENAME <any> <any>"], "key");
const ARRAYS: Group = (
    &[
        "ARSET unwatched:[0|1] [0|3|900] a [b|]",
        "ARINSERT unwatched:[0|1] a [b|]",
        "ARRING unwatched:[0|1] 4 a b",
        "ARDELRANGE unwatched:[0|1] [0|2] [2|1000]",
        "ARSEEK unwatched:[0|1] [0|7]",
    ],
    "unwatched",
);

fn info(server: &Server, section: &str) -> String {
    tell(server.address(), &format!("INFO {section}")).unwrap_or_default()
}

fn has_caught_up(primary: &Server) -> bool {
    info(primary, "replication").contains("state=online,unsent_batches=0,unacknowledged_bytes=0")
}

fn assert_no_command_failed(follower: &Server) {
    let log = follower.output();
    let errors = Vec::from_iter(log.lines().filter(|line| line.contains("CRITICAL")));
    assert!(info(follower, "stats").contains("unexpected_error_replies:0\r"), "{errors:#?}\n{log}");
}

/// Sends `count` random commands that `is_known` accepts.
fn write(
    primary: &mut Wire,
    generator: &mut Generator,
    groups: &[Group],
    is_known: fn(&Command) -> bool,
    count: usize,
) {
    for _ in 0..count {
        let command = generator.command(groups);
        if is_known(&command) {
            primary.ask(&command).expect("a reply");
        }
        if generator.rng.random_ratio(1, 300) {
            primary.tell(&format!("SELECT {}", generator.rng.random_range(0..3))).expect("a reply");
        }
    }
}

fn follow(newer: Newer, groups: &[Group], is_known: fn(&Command) -> bool) {
    let program = newer.program("server");
    let seed = random::number("COMPAT_SEED").unwrap_or(1);
    println!("COMPAT_SEED={seed}");
    let mut generator = Generator { rng: SmallRng::seed_from_u64(seed), clock: 1 };
    let primary = capstan_node(&[]).expect("it starts");
    let follower = redis_server(&program, &[]).expect("it starts");
    let mut writer = primary.connect().expect("it listens");
    writer
        .ask(&["FUNCTION", "LOAD", "#!lua name=early\nredis.register_function('a', function() end)"])
        .expect("a reply");
    write(&mut writer, &mut generator, groups, is_known, 2000);
    let (host, port) = (primary.address().ip(), primary.address().port());
    assert_eq!(tell(follower.address(), &format!("REPLICAOF {host} {port}")).expect("a reply"), "+OK");
    until("the follower has loaded the file", || {
        write(&mut writer, &mut generator, groups, is_known, 200);
        info(&follower, "replication").contains("master_link_status:up")
    });
    writer
        .ask(&["FUNCTION", "LOAD", "#!lua name=late\nredis.register_function('b', function() end)"])
        .expect("a reply");
    // These commands empty a collection and refill it.
    for line in [
        "RPUSH lone a",
        "EXPIRE lone 9000",
        "LMOVE lone lone LEFT RIGHT",
        "ARRING ring 3 a b c",
        "EXPIRE ring 9000",
        "ARRING ring 2 d",
    ] {
        if is_known(&line.split(' ').map(Vec::from).collect()) {
            writer.tell(line).expect("a reply");
        }
    }
    let groups = [groups, &[DATABASES]].concat();
    for round in 0..random::number("COMPAT_ROUNDS").unwrap_or(4) {
        write(&mut writer, &mut generator, &groups, is_known, 2500);
        until("the follower catches up", || has_caught_up(&primary));
        let [source, target] = [&primary, &follower].map(|server| server.address().to_string());
        let (code, report, error) = admin::run(&mut capstan(&["compare", &source, &target]));
        assert_eq!(code, 0, "round {round}: {report}{error}\n{}", follower.output());
        writer.tell(if round % 2 == 0 { "FLUSHDB" } else { "FLUSHALL" }).expect("a reply");
    }
    assert_no_command_failed(&follower);
    assert_eq!(primary.output().matches("gets a full sync").count(), 1, "{}", primary.output());
    assert_eq!(writer.tell("WAIT 1 1").expect("a reply"), ":0");
    let libraries = tell(follower.address(), "FUNCTION LIST").expect("a reply");
    assert!(libraries.contains("early") && libraries.contains("late"), "{libraries}");
}

#[test]
#[ignore = "needs Redis"]
fn redis_8_follows_a_primary() {
    follow(Newer::Redis, &[patterns::REDIS, &[ARRAYS]].concat(), |_| true);
}

#[test]
#[ignore = "needs Valkey"]
fn valkey_follows_a_primary() {
    follow(Newer::Valkey, patterns::REDIS, |command| {
        // Valkey has no arrays, released entries or idempotent XADD.
        !command.iter().any(|word| {
            [&b"XNACK"[..], b"XCFGSET", b"XIDMPRECORD", b"IDMP", b"IDMPAUTO"].contains(&&word[..])
        }) && !command[0].starts_with(b"AR")
    });
}

#[test]
#[ignore = "needs Valkey"]
fn follower_gets_entries_that_are_added_after_an_acked_trim_and_a_lower_last_id() {
    let primary = capstan_node(&[]).expect("it starts");
    let follower = redis_server(&Newer::Valkey.program("server"), &["--repl-diskless-sync-delay", "0"])
        .expect("it starts");
    let (host, port) = (primary.address().ip(), primary.address().port());
    assert_eq!(tell(follower.address(), &format!("REPLICAOF {host} {port}")).expect("a reply"), "+OK");
    until("the follower is online", || has_caught_up(&primary));
    let mut writer = primary.connect().expect("it listens");
    let filled = "XADD s 1 f v,XADD s 2 f v,XADD s 5 f v,EXPIRE s 9000,XGROUP CREATE s g 0,XREADGROUP GROUP g c STREAMS s >";
    for (case, lines) in [
        ("all entries are trimmed", "XACK s g 1 2 5,XTRIM s MAXLEN 0 ACKED,XSETID s 0,XADD s 0-1 f v"),
        ("the oldest entry stays", "XACK s g 2 5,XTRIM s MAXLEN 0 ACKED,XSETID s 1,XADD s 3 f v"),
        (
            "XSETID sets the deleted ID",
            "XACK s g 2 5,XTRIM s MAXLEN 0 ACKED,XSETID s 2 MAXDELETEDID 2,XADD s 3 f v",
        ),
        ("an entry was deleted before", "XDEL s 2,XACK s g 5,XTRIM s MAXLEN 0 ACKED,XSETID s 2,XADD s 3 f v"),
        (
            "the last entry goes later",
            "XACK s g 5,XTRIM s MAXLEN 0 ACKED,XTRIM s MAXLEN 0,XSETID s 0,XADD s 0-1 f v",
        ),
    ] {
        for line in ["DEL s", filled, lines].join(",").split(',') {
            let reply = writer.tell(line).expect("a reply");
            assert!(!reply.starts_with('-'), "{case}: {line}: {reply}");
        }
        until("the follower catches up", || has_caught_up(&primary));
        for line in ["XRANGE s - +", "XPENDING s g", "PEXPIRETIME s"] {
            let [wanted, found] =
                [&primary, &follower].map(|server| tell(server.address(), line).expect("a reply"));
            assert_eq!(found, wanted, "{case}: {line}");
        }
        assert_no_command_failed(&follower);
    }
}

#[test]
#[ignore = "needs Valkey"]
fn value_that_valkey_lacks_harms_no_other_key() {
    let program = Newer::Valkey.program("server");
    let primary = capstan_node(&[]).expect("it starts");
    let follower = redis_server(&program, &[]).expect("it starts");
    let (host, port) = (primary.address().ip(), primary.address().port());
    assert_eq!(tell(follower.address(), &format!("REPLICAOF {host} {port}")).expect("a reply"), "+OK");
    until("the follower is online", || has_caught_up(&primary));
    let mut writer = primary.connect().expect("it listens");
    let lines =
        "SET kept 1,SELECT 1,MULTI,ARSET array 0 a b,SET other 1,EXEC,XADD old IDMP p t * f v,RENAME old new";
    lines.split(',').for_each(|line| _ = writer.tell(line).expect("a reply"));
    until("the follower catches up", || has_caught_up(&primary));
    let keyspace = info(&follower, "keyspace");
    assert!(keyspace.contains("db0:keys=1,") && keyspace.contains("db1:keys=2,"), "{keyspace}");

    tell(follower.address(), "CLIENT KILL TYPE master").expect("a reply");
    until("the full sync is refused", || primary.output().contains("Valkey cannot load arrays"));
    assert_eq!(tell(follower.address(), "EXISTS kept").expect("a reply"), ":1");
}

#[test]
#[ignore = "needs Redis"]
fn older_redis_loads_a_stream_with_tokens_and_is_a_client_of_type_replica() {
    let program = capstan_tests::needs::program("redis-server");
    let primary = capstan_node(&["--client-output-buffer-limit", "normal 1kb 0 0"]).expect("it starts");
    let mut writer = primary.connect().expect("it listens");
    writer.tell("XADD stream IDMP p t * f v").expect("a reply");
    writer.tell("SETRANGE large 20000000 x").expect("a reply");
    let follower = redis_server(&program, &["--repl-diskless-sync-delay", "0"]).expect("it starts");
    let (host, port) = (primary.address().ip(), primary.address().port());
    assert_eq!(tell(follower.address(), &format!("REPLICAOF {host} {port}")).expect("a reply"), "+OK");
    until("the follower is online", || has_caught_up(&primary));
    assert_eq!(tell(follower.address(), "XLEN stream").expect("a reply"), ":1");
    assert!(writer.tell("CLIENT LIST TYPE replica").expect("a reply").contains(" flags=S "));
    assert!(!writer.tell("CLIENT LIST TYPE normal").expect("a reply").contains(" flags=S "));
    assert_eq!(writer.tell("CLIENT KILL TYPE replica").expect("a reply"), ":1");
}

#[test]
fn follower_that_does_not_read_is_disconnected_at_the_buffer_limit() {
    let limits = ["--repl-backlog-size", "1mb", "--client-output-buffer-limit", "replica 2mb 0 0"];
    let primary = capstan_node(&limits).expect("it starts");
    let (mut writer, mut follower) =
        (primary.connect().expect("it listens"), primary.connect().expect("it listens"));
    assert_eq!(follower.tell("REPLCONF listening-port 1 capa eof").expect("a reply"), "+OK");
    assert!(follower.tell("PSYNC ? -1").expect("a reply").starts_with("+FULLRESYNC "));
    let value = "x".repeat(100_000);
    (0..100).for_each(|_| assert_eq!(writer.ask(&["SET", "key", &value]).expect("a reply"), b"+OK\r\n"));
    follower.send(b"REPLCONF ACK 0\r\n").expect("it is connected");
    until("the feed ends", || info(&primary, "replication").contains("psync_clients:0"));
    until("the reason is logged", || primary.output().contains("the client reads too slowly"));
}
