//! Tests the handshakes with which tools and replicas follow a node, and their full syncs under writes.

use capstan_tests::process::{Process, Server, capstan, capstan_node, pause, redis_server, signal};
use capstan_tests::wait::until;
use capstan_tests::wire::{Wire, info_field, tell};
use capstan_tests::{admin, needs};
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;
use std::process::Command;

fn node() -> Server {
    capstan_node(&["--cluster-enabled", "no"]).expect("it starts")
}

fn replication_field(server: &Server, name: &str) -> String {
    let info = tell(server.address(), "INFO replication").unwrap_or_default();
    info_field(&info, name).unwrap_or_default().to_owned()
}

#[track_caller]
fn run(wire: &mut Wire, script: &str) {
    for line in script.split("; ") {
        let reply = wire.tell(line).expect("a reply");
        assert!(!reply.starts_with('-'), "{reply}");
    }
}

/// Starts Debian's Redis as a replica of `primary`.
fn replica_of(primary: &Server) -> Server {
    let flags = ["--replicaof", "127.0.0.1", &primary.address().port().to_string()];
    redis_server(&needs::program("redis-server"), &flags).expect("it starts")
}

#[track_caller]
fn assert_equal_once_caught_up(primary: &Server, follower: &Server) {
    until("the follower catches up", || {
        replication_field(primary, "psync_client0")
            .ends_with("online,unsent_batches=0,unacknowledged_bytes=0")
    });
    let [source, target] = [primary, follower].map(|server| server.address().to_string());
    let (code, report, error) = admin::run(&mut capstan(&["compare", &source, &target]));
    assert_eq!(code, 0, "{report}{error}");
    assert_eq!(primary.output().matches("gets a full sync").count(), 1, "{}", primary.output());
}

/// A client that reads the answer to SYNC or PSYNC itself.
struct Tool(BufReader<TcpStream>);

impl Tool {
    fn start(server: &Server, handshake: &str, request: &str) -> Self {
        let mut wire = server.connect().expect("it listens");
        run(&mut wire, handshake);
        wire.send(format!("{request}\r\n").as_bytes()).expect("it is connected");
        Self(BufReader::new(wire.stream))
    }

    /// Returns the next line that is not a keepalive.
    fn line(&mut self) -> String {
        let mut lines = self.0.by_ref().lines().map(|line| line.expect("a line"));
        lines.find(|line| !line.is_empty()).expect("the connection is open")
    }

    /// Reads an RDB file that has its length in front.
    fn file(&mut self) -> String {
        let head = self.line();
        let mut file = vec![0; head.strip_prefix('$').and_then(|len| len.parse().ok()).expect(&head)];
        self.0.read_exact(&mut file).expect("the whole file");
        assert!(file.starts_with(b"REDIS") && file[file.len() - 9] == 0xff, "{}", file.escape_ascii());
        file.escape_ascii().to_string()
    }

    /// Reads the stream up to the line `last`, and returns its size without the line endings.
    fn bytes_before(&mut self, last: &str) -> usize {
        std::iter::repeat_with(|| self.line()).take_while(|line| line != last).map(|line| line.len()).sum()
    }
}

#[test]
fn each_feed_has_its_own_id_unless_it_asks_for_batch_numbers() {
    let node = node();
    let id = |handshake| {
        let answer = Tool::start(&node, handshake, "PSYNC ? -1").line();
        answer.strip_prefix("+FULLRESYNC ").expect(&answer)[..40].to_owned()
    };
    let [first, second] = ["REPLCONF listening-port 1 capa eof"; 2].map(id);
    let shared = replication_field(&node, "psync_replid");
    assert!(first != second && first != shared && first.bytes().all(|digit| digit.is_ascii_hexdigit()));
    assert_eq!(id("REPLCONF capa eof capa capstan-batches"), shared);
}

#[test]
fn tool_without_capa_eof_gets_a_file_with_its_length_and_then_the_changes() {
    let node = node();
    let mut writer = node.connect().expect("it listens");
    run(&mut writer, "SET earlier 1; SETRANGE large 1000000 x");
    let port = "REPLCONF listening-port 0";
    for (handshake, request) in [("PING", "PSYNC 7 1"), (port, "PSYNC ? -1"), (port, "SYNC")] {
        let mut tool = Tool::start(&node, handshake, request);
        assert!(request == "SYNC" || tool.line().starts_with("+FULLRESYNC "));
        assert!(tool.file().contains("earlier"));
        run(&mut writer, "SET later 1");
        assert_eq!(tool.line(), "*2", "the stream begins right after the file");
        tool.bytes_before("later");
    }
}

#[test]
fn connection_ends_after_the_file_if_the_client_wants_no_changes() {
    let node = node();
    let mut tool = Tool::start(&node, "REPLCONF rdb-only 1", "PSYNC ? -1");
    assert!(tool.line().starts_with("+FULLRESYNC "));
    tool.file();
    assert_eq!(tool.0.read(&mut [0]).expect("a close"), 0);
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_prints_the_changes() {
    let program = needs::program("redis-cli");
    let node = node();
    let mut command = Command::new(program);
    command.args(["-p", &node.address().port().to_string(), "--replica"]);
    let tool = Process::logged(&mut command, node.dir().join("tool.log")).expect("it starts");
    until("the tool prints a write", || {
        tell(node.address(), "SET later 1").expect("a reply");
        tool.output().contains(r#""SET","later","1""#)
    });
}

#[test]
#[ignore = "needs Redis"]
fn flushes_and_swaps_do_not_restart_a_full_sync() {
    let node = node();
    let mut writer = node.connect().expect("it listens");
    for db in [0, 1] {
        let fill = format!("for i = 1, 5000 do redis.call('SET', 'key' .. i, string.rep({db}, 500)) end");
        run(&mut writer, &format!("SELECT {db}; EVAL \"{fill}\" 0"));
    }
    let follower = replica_of(&node);
    let mut round = 0;
    while round < 100 || replication_field(&follower, "master_link_status") != "up" {
        round += 1;
        run(&mut writer, "SELECT 7; FLUSHDB; SET page 1; SWAPDB 0 1; SELECT 0");
        run(&mut writer, &format!("APPEND key{round} x; MOVE key{round} {}", 2 + round % 2));
        assert!(!node.output().contains("needs a full sync") && round < 1_000_000, "{}", node.output());
    }
    assert_equal_once_caught_up(&node, &follower);
}

#[test]
#[ignore = "needs Redis"]
fn commands_for_many_elements_name_a_long_key_only_a_few_times() {
    let node = node();
    let (mut writer, key) = (node.connect().expect("it listens"), "k".repeat(20_000));
    let numbers = Vec::from_iter((0..1000).map(|number| number.to_string())).join(" ");
    let twice = numbers.split(' ').map(|number| format!("{number} {number} ")).collect::<String>();
    run(&mut writer, &format!("RPUSH list {}; SADD set {numbers}", "a b ".repeat(500)));
    run(&mut writer, &format!("HSET hash {twice}; ZADD zset {twice}; EXPIRE zset 9000"));
    let follower = replica_of(&node);
    until("the follower is online", || replication_field(&follower, "master_link_status") == "up");
    assert_equal_once_caught_up(&node, &follower);
    let sent = || {
        let info = tell(follower.address(), "INFO replication").expect("a reply");
        info_field(&info, "slave_repl_offset").expect("an offset").parse::<usize>().expect("a number")
    };
    let before = sent();
    for kind in ["list", "set", "hash", "zset"] {
        run(&mut writer, &format!("COPY {kind} {kind}{key}"));
    }
    run(&mut writer, &format!("LREM list{key} 0 a"));
    assert_equal_once_caught_up(&node, &follower);
    assert!(sent() - before < 20 * key.len(), "{} bytes", sent() - before);
}

#[test]
fn follower_that_has_not_loaded_its_file_does_not_look_caught_up() {
    let node = node();
    let mut tool = Tool::start(&node, "REPLCONF listening-port 1 capa eof", "PSYNC ? -1");
    assert!(tool.line().starts_with("+FULLRESYNC "));
    let state = replication_field(&node, "psync_client0");
    assert!(state.ends_with("send_bulk,unsent_batches=1,unacknowledged_bytes=0"), "{state}");
}

#[test]
#[ignore = "needs Redis"]
fn stopping_node_waits_until_its_follower_has_every_write() {
    let mut primary = node();
    let follower = replica_of(&primary);
    assert_equal_once_caught_up(&primary, &follower);
    let mut writer = primary.connect().expect("it listens");
    pause(follower.pid());
    // The values do not fit into the buffers of the follower's socket.
    for number in 0..100 {
        run(&mut writer, &format!("SET key{number} {}", "x".repeat(60_000)));
    }
    signal(primary.pid(), Signal::TERM);
    until("the node closes its other connections", || writer.tell("PING").is_err());
    signal(follower.pid(), Signal::CONT);
    assert!(primary.ends_well());
    assert_eq!(tell(follower.address(), "DBSIZE").expect("a reply"), ":100");
}
