//! Details of settings, statistics and blocked clients, compared with Redis 8.8.

use crate::starts::{ask, until_shown};
use capstan_tests::newer::Newer;
use capstan_tests::process::{Server, capstan_node, capstan_node_in, redis_server};
use capstan_tests::wait::until;
use capstan_tests::wire::Wire;

/// Runs a scenario against a node, and against Redis 8.8 to confirm what it expects.
fn on_both(scenario: impl Fn(&Server, &mut Wire)) {
    let run = |server: Server| scenario(&server, &mut server.connect().expect("it accepts"));
    run(capstan_node(&[]).expect("a node starts"));
    run(redis_server(&Newer::Redis.program("server"), &[]).expect("Redis starts"));
}

/// Sends commands that are separated by `; `, and returns the last reply.
fn tell(wire: &mut Wire, lines: &str) -> String {
    let replies = Vec::from_iter(lines.split("; ").map(|line| wire.tell(line).expect("a reply")));
    let (last, others) = replies.split_last().expect("a command");
    assert!(!others.iter().any(|reply| reply.starts_with('-')), "{lines}: {replies:?}");
    last.clone()
}

fn next_reply(wire: &mut Wire) -> String {
    String::from_utf8_lossy(&wire.reply().expect("a reply")).trim_end().to_owned()
}

/// Sends a command, and waits until `count` clients are blocked.
fn block(server: &Server, wire: &mut Wire, line: &str, count: usize) {
    wire.send(format!("{line}\r\n").as_bytes()).expect("it reads");
    until_shown(server.address(), &[&format!("blocked_clients:{count}")]);
}

#[test]
#[ignore = "needs Redis"]
fn min_replicas_to_write_holds_as_soon_as_config_set_has_replied() {
    on_both(|server, admin| {
        let mut client = server.connect().expect("it accepts");
        for _ in 0..5 {
            assert_eq!(tell(&mut client, "MULTI; SET a 1"), "+QUEUED");
            assert_eq!(tell(admin, "CONFIG SET min-replicas-to-write 2"), "+OK");
            let reply = tell(&mut client, "EXEC");
            assert!(reply.starts_with("-EXECABORT Transaction discarded because of: NOREPLICAS"), "{reply}");
            assert_eq!(tell(admin, "CONFIG SET min-replicas-to-write 0; SET a 2"), "+OK");
        }
    });
}

#[test]
#[ignore = "needs Redis"]
fn a_blocked_move_replies_before_its_invalidation_and_delays_no_other() {
    let invalidation = |key: &str| format!(">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\n{key}");
    on_both(|server, writer| {
        let mut client = server.connect().expect("it accepts");
        tell(&mut client, "HELLO 3; CLIENT TRACKING ON");
        for line in ["BLMOVE s d LEFT LEFT 0", "BRPOPLPUSH s d 0"] {
            tell(&mut client, "LLEN d; GET k");
            block(server, &mut client, line, 1);
            tell(writer, "SET k 1");
            assert_eq!(next_reply(&mut client), invalidation("k"));
            tell(writer, "RPUSH s e");
            assert_eq!(
                [next_reply(&mut client), next_reply(&mut client)],
                ["$1\r\ne".to_owned(), invalidation("d")]
            );
        }
    });
}

#[test]
#[ignore = "needs Redis"]
fn acl_keeps_a_rule_for_any_debug_subcommand() {
    on_both(|_, admin| {
        assert!(tell(admin, "ACL SETUSER u +debug|object; ACL LIST").contains("-@all +debug|object"));
        assert!(tell(admin, "ACL DRYRUN u DEBUG HELP").contains("no permissions"));
        for rule in ["-debug|object", "+config|object", "+debug|"] {
            assert!(tell(admin, &format!("ACL SETUSER u {rule}")).starts_with("-ERR"), "{rule}");
        }
    });
}

#[test]
#[ignore = "needs Redis"]
fn info_counts_blocking_keys_and_timeouts() {
    on_both(|server, admin| {
        tell(admin, "XGROUP CREATE s g $ MKSTREAM");
        let lines = ["BLPOP a b 0", "BLPOP b c 900", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"];
        let mut clients = lines.map(|_| server.connect().expect("it accepts"));
        for (at, client) in clients.iter_mut().enumerate() {
            block(server, client, lines[at], at + 1);
        }
        let counts =
            ["total_blocking_keys:4", "total_blocking_keys_on_nokey:1", "clients_in_timeout_table:1"];
        until_shown(server.address(), &counts);
        drop(clients);
        until_shown(server.address(), &["total_blocking_keys:0", "clients_in_timeout_table:0"]);
    });
}

#[test]
#[ignore = "needs Redis"]
fn a_client_sees_its_own_command_and_request_size() {
    on_both(|_, client| {
        for name in ["info", "list"] {
            let reply = client.ask(&["CLIENT", &name.to_uppercase()]).expect("a reply");
            let (text, command) = (String::from_utf8_lossy(&reply), format!(" cmd=client|{name} "));
            assert!(text.lines().any(|line| line.contains(&command) && line.contains(" qbuf=26 ")), "{text}");
        }
    });
}

#[test]
#[ignore = "needs Redis"]
fn an_error_after_a_wait_counts_for_its_command() {
    on_both(|server, admin| {
        let mut client = server.connect().expect("it accepts");
        tell(admin, "SET text 1; ACL SETUSER u on >p ~* +@all");
        let id = tell(&mut client, "AUTH u p; CLIENT ID").replace(':', "");
        for (line, cause, error, counts) in [
            ("blmove a text LEFT LEFT 0", "RPUSH a 1", "-WRONGTYPE", "rejected_calls=0,failed_calls=1"),
            (
                "brpop b 0",
                &*format!("CLIENT UNBLOCK {id} ERROR"),
                "-UNBLOCKED",
                "rejected_calls=0,failed_calls=1",
            ),
            ("bzpopmin z 0", &*format!("CLIENT UNBLOCK {id}"), "*-1", "rejected_calls=0,failed_calls=0"),
            ("blpop c 0", "ACL SETUSER u resetkeys; RPUSH c 1", "-NOPERM", "rejected_calls=1,failed_calls=0"),
        ] {
            block(server, &mut client, line, 1);
            tell(admin, cause);
            assert!(next_reply(&mut client).starts_with(error), "{line}");
            let field = format!("cmdstat_{}:", line.split(' ').next().expect("a name"));
            let info = tell(admin, "INFO commandstats");
            assert!(info.lines().any(|it| it.starts_with(&field) && it.contains(counts)), "{line}: {info}");
        }
    });
}

#[test]
#[ignore = "needs Redis"]
fn slowlog_redacts_each_secret_argument() {
    on_both(|_, admin| {
        tell(admin, "CONFIG SET slowlog-log-slower-than 0");
        for (line, logged) in [
            ("CONFIG SET masterauth hunter2 maxmemory 0", "CONFIG SET masterauth (redacted) maxmemory 0"),
            ("ACL SETUSER u on >hunter2 +@all", "ACL SETUSER (redacted) (redacted) (redacted) (redacted)"),
            ("AUTH u hunter2", "AUTH (redacted) (redacted)"),
            ("CONFIG SET requirepass hunter2", "CONFIG SET requirepass (redacted)"),
        ] {
            let entry = tell(admin, &format!("{line}; SLOWLOG GET 1"));
            let words = Vec::from_iter(entry.lines().filter(|it| !it.starts_with(['*', '$', ':'])));
            assert!(words.join(" ").starts_with(&format!("{logged} 127.")), "{words:?}");
        }
    });
}

#[test]
fn slowlog_hides_the_passwords_of_a_malformed_config_set() {
    let node = capstan_node(&["--slowlog-log-slower-than", "0"]).expect("a node starts");
    let lines = "CONFIG SET requirepas hunter2;CONFIG SET hunter2 requirepass;CONFIG SET maxmemory requirepass hunter2;\
        CONFIG SET user >hunter2;CONFIG SET tls-key-file-pass hunter2";
    ask(node.address(), lines);
    let log = ask(node.address(), "SLOWLOG GET");
    assert!(log.matches("CONFIG").count() == 5 && !log.contains("hunter2"), "{log}");
}

#[test]
#[ignore = "needs Redis"]
fn config_set_takes_directives_that_only_tune_redis() {
    on_both(|_, admin| {
        tell(admin, "CONFIG SET repl-ping-replica-period 1 stream-node-max-bytes 1kb activerehashing NO");
        for wrong in
            ["hz 20 maxmemory many", "hz often", "activerehashing 3", "rdbchecksum no", "io-threads 2"]
        {
            assert!(
                tell(admin, &format!("CONFIG SET {wrong}")).starts_with("-ERR CONFIG SET failed"),
                "{wrong}"
            );
        }
        for (name, value) in [
            ("repl-ping-slave-period", "1"),
            ("stream-node-max-bytes", "1024"),
            ("activerehashing", "no"),
            ("hz", "10"),
        ] {
            assert_eq!(tell(admin, &format!("CONFIG GET {name}")).lines().last(), Some(value), "{name}");
        }
    });
}

#[test]
fn config_set_refuses_a_protection_that_the_node_would_not_give() {
    let node = capstan_node(&[]).expect("a node starts");
    for pair in ["replica-priority 0", "stop-writes-on-bgsave-error yes", "rename-command x"] {
        assert!(ask(node.address(), &format!("CONFIG SET {pair}")).starts_with("-ERR"), "{pair}");
    }
}

#[test]
fn a_dump_may_have_any_name_that_is_free() {
    for name in ["dump.db", "snapshot"] {
        let dir = tempfile::tempdir().expect("a directory");
        let start = || capstan_node_in(dir.path(), &["--dbfilename", name]).expect("it starts");
        let node = start();
        assert_eq!(ask(node.address(), "SET k v;SAVE"), "+OK;+OK");
        drop(node);
        assert!(dir.path().join(name).is_file());
        let node = start();
        until("the dump is loaded", || ask(node.address(), "GET k") == "$1\r\nv");
    }
    let dir = tempfile::tempdir().expect("a directory");
    for name in ["identity", "identity.spare", "data", "capstan.toml", "appendonly.aof", "dump.rdb.kept-1"] {
        assert!(capstan_node_in(dir.path(), &["--dbfilename", name]).is_err(), "{name}");
    }
}

#[test]
#[ignore = "needs Redis"]
fn under_lrm_only_a_change_resets_the_idle_time() {
    const AGE_SECONDS: u32 = 1000;
    on_both(|_, client| {
        let policies =
            "volatile-ttl, volatile-lrm, allkeys-lru, allkeys-lfu, allkeys-random, allkeys-lrm, noeviction";
        assert!(tell(client, "CONFIG SET maxmemory-policy sometimes").ends_with(policies));
        tell(client, "CONFIG SET maxmemory-policy allkeys-lrm; SET string 1; SADD set a b; HSET hash f 1");
        for (kind, lines, key, is_changed) in [
            ("string", "GET k; TOUCH k; SET k 2 NX; COPY k other", "k", false),
            ("set", "SMEMBERS k; SADD k a; SREM k z", "k", false),
            ("hash", "HGET k f; HDEL k z", "k", false),
            ("string", "SET k 2", "k", true),
            ("string", "INCR k", "k", true),
            ("string", "APPEND k 2", "k", true),
            ("string", "EXPIRE k 900", "k", true),
            ("string", "RENAME k renamed", "renamed", true),
            ("string", "COPY k copy", "copy", true),
            ("set", "SADD k c", "k", true),
            ("hash", "HSET k f 2", "k", true),
            ("string", "CLIENT NO-TOUCH ON; SET k 2", "k", true),
            ("string", "EXPIRE k 900", "k", true),
        ] {
            let restore = format!(
                "redis.call('RESTORE', 'k', 0, redis.call('DUMP', '{kind}'), 'REPLACE', 'IDLETIME', {AGE_SECONDS})"
            );
            let reply = tell(client, &format!("EVAL \"{restore}\" 0; {lines}; OBJECT IDLETIME {key}"));
            let idle: u32 = reply.trim_start_matches(':').parse().expect("seconds");
            assert_eq!(idle < AGE_SECONDS / 2, is_changed, "{lines}: idle for {idle} s");
        }
    });
}

#[test]
fn lrm_evicts_keys_that_are_only_read() {
    for policy in ["allkeys-lrm", "volatile-lrm"] {
        let node = capstan_node(&["--maxmemory-policy", policy, "--maxmemory-samples", "64"])
            .expect("a node starts");
        let client = &mut node.connect().expect("it accepts");
        let each = |body: &str| format!("EVAL \"local n = 0 for i = 1, 200 do {body} end return n\" 0");
        let restore = |name: &str| {
            each(&format!(
                "redis.call('RESTORE', '{name}' .. i, 9000000, redis.call('DUMP', 'v'), 'IDLETIME', 1000)"
            ))
        };
        tell(client, &format!("SETRANGE v 20000 x; {}; {}; DEL v", restore("read"), restore("written")));
        tell(client, &each("redis.call('SETRANGE', 'written' .. i, 0, 'y')"));
        tell(client, &each("redis.call('STRLEN', 'read' .. i)"));
        let info = tell(client, "INFO memory");
        let used: u64 =
            info.lines().find_map(|it| it.strip_prefix("used_memory:")?.parse().ok()).expect("a number");
        tell(client, &format!("CONFIG SET maxmemory {}", used - 1_500_000));
        let mut left = |name: &str| -> u32 {
            let reply = tell(client, &each(&format!("n = n + redis.call('EXISTS', '{name}' .. i)")));
            reply.trim_start_matches(':').parse().expect("a count")
        };
        until("keys are evicted", || left("read") <= 160);
        assert_eq!(left("written"), 200, "{policy}");
    }
}
