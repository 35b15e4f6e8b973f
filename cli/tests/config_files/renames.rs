//! Tests of `rename-command`, with Redis as the reference.

use super::{Dir, port};
use capstan_testkit::needs;
use capstan_testkit::process::redis_server;
use capstan_testkit::talk::{Talk, ask};
use capstan_testkit::wait::until;

const LONG_NAME: &str = "b840fc02d524045429941cc15f59e41cb7be6c52";
const RENAMES: [(&str, &str); 5] =
    [("FLUSHALL", ""), ("config", LONG_NAME), ("XRANGE", "ascending"), ("SET", "put"), ("MODULE", "")];

fn redis_conf(port: u16) -> String {
    let lines = RENAMES.map(|(command, name)| format!("rename-command {command} \"{name}\"\n"));
    format!("port {port}\n{}", lines.concat())
}

#[test]
#[ignore = "needs Redis"]
fn renamed_and_removed_commands_answer_as_on_redis() {
    let program = needs::program("redis-server");
    let flags = RENAMES.map(|(command, name)| ["--rename-command", command, name]).concat();
    let redis = redis_server(&program, &flags).expect("Redis starts");
    let port = port();
    let dir = Dir::with("redis.conf", &redis_conf(port));
    let _node = dir.ready("node redis.conf");
    let (mut ours, mut theirs) = (Talk::to(port), Talk::to(redis.address().port()));
    for line in [
        "FLUSHALL",
        "CONFIG GET maxmemory",
        &format!("{} GET maxmemory", LONG_NAME.to_uppercase()),
        &format!("{LONG_NAME} GET"),
        "SET a 1",
        "PUT a",
        "PUT a 1",
        "XADD s 1-1 f v",
        "XADD s 2-1 f v",
        "ASCENDING s - +",
        "MULTI",
        "PUT a 2",
        "GET a",
        "EXEC",
        "MULTI",
        "FLUSHALL",
        "EXEC",
        "EVAL return(redis.call('put','a',3)) 0",
        "EVAL return(redis.pcall('flushall').err:find('Unknown')) 0",
        "EVAL return(redis.pcall('set','a',4).err:find('Unknown')) 0",
        "GET a",
        "COMMAND INFO flushall set",
        "COMMAND GETKEYS put a 1",
        "COMMAND LIST FILTERBY PATTERN flush*",
        "COMMAND LIST FILTERBY PATTERN module*",
        "ACL SETUSER default -set",
        "PUT a 5",
    ] {
        let (ours, theirs) = (ours.ask(line), theirs.ask(line));
        // Redis 7.0 words a refusal differently.
        assert!(
            ours == theirs || [&ours, &theirs].iter().all(|it| it.starts_with("-NOPERM")),
            "{line}: {ours} / {theirs}"
        );
    }
}

#[test]
fn new_name_appears_in_no_log_and_survives_config_rewrite() {
    let port = port();
    let dir = Dir::with("redis.conf", &redis_conf(port));
    let node = dir.ready("node redis.conf");
    assert_eq!(ask(port, &format!("{LONG_NAME} SET slowlog-log-slower-than 0")), "+OK");
    assert_eq!(ask(port, &format!("{LONG_NAME} REWRITE")), "+OK");
    for line in [&format!("{LONG_NAME} GET *"), "SLOWLOG GET", "INFO everything", "COMMAND LIST"] {
        assert!(!ask(port, line).contains(LONG_NAME), "{line}");
    }
    assert!(!node.output().contains(LONG_NAME));
    assert!(
        std::fs::read_to_string(dir.path("redis.conf")).expect("the file").starts_with(&redis_conf(port))
    );
}

#[test]
fn append_only_file_with_new_names_is_loaded() {
    let port = port();
    let dir = Dir::with("redis.conf", &format!("{}appendonly yes", redis_conf(port)));
    let commands = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n*3\r\n$3\r\nPUT\r\n$1\r\nb\r\n$1\r\n2\r\n";
    std::fs::write(dir.path("appendonly.aof"), commands).expect("a file");
    let _node = dir.ready("node redis.conf");
    until("the file is loaded", || ask(port, "MGET a b") == "*2 1 2");
}

#[test]
fn mistyped_command_stops_the_start() {
    let dir = Dir::with("redis.conf", "rename-command KEYS \"\"");
    let refusal = dir.refusal("node redis.conf --rename-command FLUSHAL hunter2");
    assert!(refusal.contains("no such command") && !refusal.contains("hunter2"), "{refusal}");
}

#[test]
fn flags_add_to_the_renames_of_the_file() {
    let port = port();
    let dir = Dir::with("redis.conf", &redis_conf(port));
    let _node = dir.ready("node redis.conf --rename-command KEYS list --rename-command TIME ");
    assert!(ask(port, "TIME").starts_with("-ERR unknown command"), "an empty argument removes the command");
    assert_eq!(ask(port, "LIST *"), "*0");
    assert!(ask(port, "FLUSHALL").starts_with("-ERR unknown command"));
}
