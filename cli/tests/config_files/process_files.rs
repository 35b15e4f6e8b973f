//! Tests of the files that a node keeps beside its data: `unixsocket`, `logfile` and `pidfile`.

use super::{Dir, port};
use capstan_testkit::process::{Process, signal};
use capstan_testkit::talk::ask;
use capstan_testkit::wait::until;
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Sends the inline commands of `text` and QUIT to the socket at `path`, and returns all replies.
fn ask_socket(path: &Path, text: &str) -> String {
    let Ok(mut stream) = UnixStream::connect(path) else { return String::new() };
    stream.set_read_timeout(Some(std::time::Duration::from_secs(30))).expect("a timeout");
    stream.write_all(format!("{text}\r\nQUIT\r\n").as_bytes()).expect("sent");
    Vec::from_iter(BufReader::new(stream).lines().map_while(Result::ok)).join(" ")
}

#[test]
fn unix_socket_serves_local_clients_and_is_replaced_after_a_crash() {
    let dir =
        Dir::with("redis.conf", "port 0\nunixsocket s\nunixsocketperm 0770\nenable-debug-command local");
    let (socket, mut node) = (dir.path("s"), dir.ready("node redis.conf"));
    assert!(!node.output().contains("listening for clients"), "{}", node.output());
    assert_eq!(socket.metadata().expect("a socket").permissions().mode() & 0o777, 0o770);
    let value = "x".repeat(60_000);
    let replies = ask_socket(&socket, &format!("SET a {value}{}", "\r\nGET a".repeat(100)));
    assert_eq!(replies.matches(&value).count(), 100);
    assert!(ask_socket(&socket, "DEBUG HELP").starts_with('*'), "the client counts as local");
    let info = ask_socket(&socket, "CLIENT INFO");
    assert!(info.contains(&format!(" addr={}:0 ", socket.display())) && info.contains(" flags=U "), "{info}");

    node.stop(Signal::KILL);
    assert!(socket.exists());
    let mut node = dir.ready("node redis.conf");
    assert_eq!(ask_socket(&socket, "PING"), "+PONG +OK");
    assert!(node.stop(Signal::TERM).success() && !socket.exists());
}

#[test]
fn node_does_not_remove_a_socket_that_another_server_has_taken_over() {
    let dir = Dir::with("redis.conf", "port 0\nunixsocket s");
    let mut node = dir.ready("node redis.conf");
    std::fs::remove_file(dir.path("s")).expect("removed");
    let _other = std::os::unix::net::UnixListener::bind(dir.path("s")).expect("it listens");
    assert!(node.stop(Signal::TERM).success() && dir.path("s").exists());
}

#[test]
fn unix_socket_needs_the_password() {
    let dir = Dir::with("redis.conf", "port 0\nunixsocket s\nrequirepass x");
    let _node = dir.ready("node redis.conf");
    let replies = ask_socket(&dir.path("s"), "DBSIZE\r\nAUTH x\r\nDBSIZE");
    assert!(replies.starts_with("-NOAUTH") && replies.ends_with("+OK :0 +OK"), "{replies}");
}

#[test]
fn second_node_leaves_the_socket_and_pid_file_of_a_running_one_alone() {
    let (dir, other, port) = (Dir::with("data", "keep"), Dir::with("empty", ""), port());
    let files = format!("--unixsocket {} --pidfile {}", dir.path("s").display(), dir.path("pid").display());
    let first = dir.ready(&format!("node --port 0 {files}"));
    assert_eq!(ask_socket(&dir.path("s"), "SET a 1"), "+OK +OK");

    let mut second = other.ready(&format!("node --port {port} {files}"));
    let log = second.output();
    assert!(
        log.contains("another server listens there") && log.contains("names another running server"),
        "{log}"
    );
    assert_eq!(ask(port, "PING"), "+PONG");
    second.stop(Signal::TERM);
    assert_eq!(ask_socket(&dir.path("s"), "DBSIZE"), ":1 +OK");
    assert_eq!(read(&dir.path("pid")), format!("{}\n", first.pid()));

    let mut third = other.run(&format!("node --port 0 --unixsocket {}", dir.path("data").display()), &[]);
    assert!(!third.wait().success() && third.output().contains("is not a socket"), "{}", third.output());
    assert_eq!(read(&dir.path("data")), "keep");
}

/// Starts a node whose log file and pid file are in a data directory that does not exist yet, rotates the log
/// and sends SIGHUP. Returns the node once it has logged to the new file.
fn start_and_rotate(dir: &Dir, flags: &str) -> Process {
    let (log, node) = (dir.path("data/log"), dir.run(&format!("node redis.conf{flags}"), &[]));
    until("the node listens", || read(&log).contains("listening for clients"));
    assert_eq!(read(&dir.path("data/pid")), format!("{}\n", node.pid()));
    assert_eq!(node.output().lines().count(), 1, "{}", node.output());
    std::fs::rename(&log, dir.path("rotated")).expect("renamed");
    signal(node.pid(), Signal::HUP);
    until("the log is reopened", || read(&log).contains("reopened the log file"));
    node
}

#[test]
fn log_file_follows_a_rotation_and_sighup_does_not_stop_the_node() {
    for flags in ["", " --meta 127.0.0.1:1"] {
        let port = port();
        let dir = Dir::with("redis.conf", &format!("port {port}\ndir data\nlogfile log\npidfile pid"));
        let mut node = start_and_rotate(&dir, flags);
        assert_eq!(ask(port, "CONFIG SET timeout 7"), "+OK");
        until("the serving process logs to the new file", || {
            read(&dir.path("data/log")).contains("setting changed")
        });
        assert!(node.stop(Signal::TERM).success() && !dir.path("data/pid").exists());
    }
}

#[test]
fn reason_for_a_failed_start_is_on_standard_error_and_in_the_log_file() {
    let dir = Dir::with("redis.conf", "port 0\nunixsocket none/s\nlogfile node.log");
    let mut node = dir.run("node redis.conf", &[]);
    assert!(!node.wait().success());
    for text in [node.output(), read(&dir.path("node.log"))] {
        assert_eq!(text.matches("none/s cannot be opened").count(), 1, "{text}");
    }
}
