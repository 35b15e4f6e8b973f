//! Tests MIGRATE against mock servers that accept keys, reject them, disconnect or stop responding.

use crate::clients::outgoing::{Address, Target};
use crate::commands::framework::invoke::call::Within;
use crate::commands::framework::session::Session;
use crate::commands::test_harness::TestNode;
use crate::core::NodeCore;
use crate::dispatch::input::Input;
use crate::dispatch::{NextStep, RunSummary, Scratch, run};
use capstan_node_resp::{Reply, Resp};
use capstan_node_store::{Change, Effect};
use capstan_proto::slot::Slot;
use capstan_proto::users::TICKET_USER;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// The mock server's response to a command.
enum MockResponse {
    Reply(&'static str),
    Ignore,
    Close,
}

const OK: MockResponse = MockResponse::Reply("+OK");

/// A mock target server.
struct Peer {
    port: u16,
    /// The commands received, one per line and without payloads. `(new)` marks a new connection.
    received: Arc<Mutex<Vec<String>>>,
}

impl Peer {
    async fn start(act: impl Fn(&str) -> MockResponse + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("bound").port();
        let heard = Arc::new(Mutex::new(Vec::new()));
        let (act, notes) = (Arc::new(act), heard.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                notes.lock().push("(new)".to_owned());
                tokio::spawn(serve(stream, act.clone(), notes.clone()));
            }
        });
        Self { port, received: heard }
    }

    /// Returns the commands received since the previous call.
    fn take_received(&self) -> Vec<String> {
        std::mem::take(&mut self.received.lock())
    }
}

async fn serve(
    stream: TcpStream,
    act: Arc<impl Fn(&str) -> MockResponse + Send + Sync>,
    notes: Arc<Mutex<Vec<String>>>,
) {
    let mut stream = BufReader::new(stream);
    while let Ok(words) = command(&mut stream).await {
        let line = words.join(" ");
        notes.lock().push(line.clone());
        match act(&line) {
            MockResponse::Reply(text) => {
                stream.write_all(format!("{text}\r\n").as_bytes()).await.expect("it reads")
            }
            MockResponse::Ignore => std::future::pending().await,
            MockResponse::Close => return,
        }
    }
}

/// Reads the next command. A payload is replaced by its length.
async fn command(stream: &mut BufReader<TcpStream>) -> io::Result<Vec<String>> {
    let mut words: Vec<String> = Vec::new();
    for _ in 0..number(stream).await? {
        let mut word = vec![0; number(stream).await? + 2];
        stream.read_exact(&mut word).await?;
        word.truncate(word.len() - 2);
        let len = word.len();
        words.push(if words.len() == 3 && words[0] != "BLESS" {
            format!("<{len}>")
        } else {
            String::from_utf8(word).expect("text")
        });
    }
    Ok(words)
}

async fn number(stream: &mut BufReader<TcpStream>) -> io::Result<usize> {
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    line.get(1..).and_then(|text| text.trim_end().parse().ok()).ok_or(io::ErrorKind::UnexpectedEof.into())
}

/// Runs a command and waits for its deferred reply.
async fn answer(node: &mut TestNode, line: &str) -> String {
    let said = node.run_line(line);
    let Some(later) = node.session.later.take() else { return said.trim_end_matches("\\r\\n").to_owned() };
    match later.answer.await.reply {
        Ok(reply) => String::from_utf8(reply.expect("a reply")).expect("text").trim_end().to_owned(),
        Err(error) => format!("-{error}"),
    }
}

/// Runs a command as another client. Returns its reply, or the step at which it has to wait.
fn attempt(core: &NodeCore, line: &str) -> Result<String, NextStep> {
    let mut session = Session { authenticated: true, ..Session::default() };
    let (mut input, mut out) = (Input::default(), Reply::over(Vec::new(), Resp::Two));
    input.free_space()[..line.len()].copy_from_slice(line.as_bytes());
    input.filled(line.len());
    let step = Scratch::with(|scratch| {
        run(core, &mut session, &mut input, &mut out, scratch, &mut RunSummary::default())
    });
    match step {
        NextStep::Drained => Ok(String::from_utf8_lossy(out.bytes()).trim_end().to_owned()),
        step => Err(step),
    }
}

#[tokio::test]
async fn keys_are_restored_there_and_removed_here_over_one_connection() {
    let peer = Peer::start(|_| OK).await;
    let mut node = TestNode::new();
    for line in ["SET a text", "SET b text EX 5", "SET c text", "SET d text"] {
        node.run_line(line);
    }
    let to = format!("MIGRATE 127.0.0.1 {}", peer.port);
    assert_eq!(answer(&mut node, &format!("{to} a 3 1000")).await, "+OK");
    assert_eq!(answer(&mut node, &format!("{to} '' 3 0 REPLACE KEYS none b c")).await, "+OK");
    assert_eq!(answer(&mut node, &format!("{to} d 3 1000 COPY")).await, "+OK");
    assert_eq!(answer(&mut node, &format!("{to} a 3 1000")).await, "+NOKEY");
    let heard = [
        "(new)",
        "SELECT 3",
        "RESTORE a 0 <16>",
        "RESTORE b 5000 <16> REPLACE",
        "RESTORE c 0 <16> REPLACE",
        "RESTORE d 0 <16>",
    ];
    assert_eq!(peer.take_received(), heard);
    assert_eq!(node.run_line("KEYS *"), "*1\\r\\n$1\\r\\nd\\r\\n");
    // Different credentials, or a different database, need a separate connection.
    assert_eq!(answer(&mut node, &format!("{to} d 3 1000 COPY AUTH x AUTH2 me secret")).await, "+OK");
    assert_eq!(answer(&mut node, &format!("{to} d 4 1000")).await, "+OK");
    let heard =
        ["(new)", "AUTH me secret", "SELECT 3", "RESTORE d 0 <16>", "(new)", "SELECT 4", "RESTORE d 0 <16>"];
    assert_eq!(peer.take_received(), heard);
}

#[tokio::test]
async fn keys_rejected_by_the_target_stay_and_the_rest_move() {
    let peer = Peer::start(|line| match line {
        _ if line.starts_with("RESTORE b") => MockResponse::Reply("-BUSYKEY Target key name already exists."),
        _ if line.starts_with("RESTORE c") => MockResponse::Reply("-ERR another"),
        "SELECT 7" => MockResponse::Reply("-ERR DB index is out of range"),
        _ => OK,
    })
    .await;
    let mut node = TestNode::new();
    node.run_line("MSET a 1 b 2 c 3 d 4");
    let to = format!("MIGRATE 127.0.0.1 {}", peer.port);
    let busy = "-ERR Target instance replied with error: BUSYKEY Target key name already exists.";
    assert_eq!(answer(&mut node, &format!("{to} '' 0 1000 KEYS a b c d")).await, busy);
    assert_eq!(node.run_line("EXISTS a d"), ":0\\r\\n");
    assert_eq!(node.run_line("EXISTS b c"), ":2\\r\\n");
    let refused = "-ERR Target instance replied with error: ERR DB index is out of range";
    assert_eq!(answer(&mut node, &format!("{to} b 7 1000")).await, refused);
    assert_eq!(node.run_line("EXISTS b"), ":1\\r\\n");
}

#[tokio::test]
async fn ended_ticket_is_not_taken_for_a_target_without_a_wal() {
    let peer = Peer::start(|line| match line {
        _ if line.starts_with("INFO") || line.starts_with("WAITAOF") => {
            MockResponse::Reply("-NOPERM no permissions")
        }
        _ => OK,
    })
    .await;
    let node = TestNode::new();
    let NodeCore { engine, targets, clients, .. } = &*node.core;
    for (user, is_synced) in [(TICKET_USER, false), ("restricted", true)] {
        let login = Some(vec![user.as_bytes().into(), b"secret"[..].into()]);
        let to = Address { host: "127.0.0.1".to_owned(), port: peer.port, db: 0, login };
        let mut target =
            Target::connect(engine, targets, clients, &to, Duration::from_secs(60)).await.expect("connected");
        assert_eq!(target.sync().await.is_ok(), is_synced, "{user}");
    }
}

/// Migrates the protected key `a`, and then the plain key `b`, to a server that gives these replies to MULTI, to the
/// RESTORE of `a`, to BLESS SET and to EXEC. Returns MIGRATE's reply, whether `a` has stayed, and the commands.
async fn migrate_protected(replies: [&'static str; 4]) -> (String, bool, Vec<String>) {
    let peer = Peer::start(move |line| {
        let commands = ["MULTI", "RESTORE a", "BLESS SET", "EXEC"];
        let index = commands.iter().position(|command| line.starts_with(command));
        index.map_or(OK, |index| MockResponse::Reply(replies[index]))
    })
    .await;
    let mut node = TestNode::new();
    node.run_line("MSET a 1 b 2");
    node.run_line("BLESS SET a NO-EVICT");
    let reply = answer(&mut node, &format!("MIGRATE 127.0.0.1 {} '' 0 20000 KEYS a b", peer.port)).await;
    assert_eq!(node.run_line("EXISTS b"), ":0\\r\\n", "{replies:?}");
    (reply, node.run_line("EXISTS a") == ":1\\r\\n", peer.take_received())
}

#[tokio::test]
async fn protected_key_and_its_mark_are_sent_in_one_transaction() {
    let (reply, has_stayed, received) =
        migrate_protected(["+OK", "+QUEUED", "+QUEUED", "*2\r\n+OK\r\n:1"]).await;
    assert_eq!((&*reply, has_stayed), ("+OK", false));
    let names = received[2..].iter().filter_map(|line| line.split(' ').next());
    assert_eq!(Vec::from_iter(names), ["ASKING", "MULTI", "RESTORE", "BLESS", "EXEC", "RESTORE"]);
}

#[tokio::test]
async fn protected_key_stays_with_the_targets_error_unless_it_is_protected_there() {
    for (replies, expected) in [
        (["+OK", "-OOM full", "-OOM full", "-EXECABORT"], "replied with error: OOM full"),
        (["+OK", "+QUEUED", "-OOM full", "-EXECABORT"], "replied with error: OOM full"),
        (["+OK", "+QUEUED", "+QUEUED", "-EXECABORT OOM"], "replied with error: EXECABORT OOM"),
        (["+OK", "+QUEUED", "-ERR unknown command", "-EXECABORT"], "stays here (ERR unknown command)"),
        (["+OK", "+QUEUED", "+QUEUED", "*2\r\n+OK\r\n-ERR level"], "stays here (ERR level)"),
        (["-NOPERM", "+OK", "-ERR no such key", "-ERR no MULTI"], "stays here (ERR no such key)"),
    ] {
        let (reply, has_stayed, _) = migrate_protected(replies).await;
        assert!(has_stayed && reply.contains(expected), "{replies:?}: {reply}");
    }
}

#[tokio::test]
async fn refused_protected_key_leaves_the_mark_of_the_targets_key_as_it_was() {
    for (exec, is_cleared) in [("*2\r\n-BUSYKEY\r\n:1", true), ("*2\r\n-BUSYKEY\r\n:0", false)] {
        let (reply, has_stayed, received) = migrate_protected(["+OK", "+QUEUED", "+QUEUED", exec]).await;
        assert!(has_stayed && reply.ends_with("BUSYKEY"), "{reply}");
        assert_eq!(received.iter().any(|line| line == "BLESS CLEAR a NO-EVICT"), is_cleared);
    }
}

#[tokio::test]
async fn acknowledged_keys_are_deleted_when_the_target_fails_midway() {
    for (act, name) in
        [((|| MockResponse::Close) as fn() -> MockResponse, "closes"), (|| MockResponse::Ignore, "is silent")]
    {
        let peer = Peer::start(move |line| if line.starts_with("RESTORE b") { act() } else { OK }).await;
        let mut node = TestNode::new();
        node.run_line("MSET a 1 b 2 c 3");
        let line = format!("MIGRATE 127.0.0.1 {} '' 0 2000 KEYS a b c", peer.port);
        let reading = "-IOERR error or timeout reading to target instance";
        assert_eq!(answer(&mut node, &line).await, reading, "{name}");
        assert_eq!(node.run_line("EXISTS a"), ":0\\r\\n", "{name}");
        assert_eq!(node.run_line("EXISTS b c"), ":2\\r\\n", "{name}");
        assert_eq!(node.core.targets.count(), 0, "{name}");
    }
}

#[tokio::test]
async fn write_waits_for_a_migrating_key_and_read_does_not() {
    let peer =
        Peer::start(|line| if line.starts_with("RESTORE b") { MockResponse::Ignore } else { OK }).await;
    let mut node = TestNode::new();
    node.run_line("MSET a 1 b 2 c 3");
    assert_eq!(node.run_line(&format!("MIGRATE 127.0.0.1 {} a 0 60000", peer.port)), "");
    let core = node.core.clone();
    assert_eq!(attempt(&core, "GET a\n").ok().as_deref(), Some("$1\r\n1"));
    assert_eq!(attempt(&core, "SET c 4\n").ok().as_deref(), Some("+OK"));
    let Err(NextStep::Moving(transfer)) = attempt(&core, "SET a 2\n") else { panic!("it waits") };
    let later = node.session.later.take().expect("under way");
    let clock = core.engine.env.clock.clone();
    let waiting = tokio::spawn(async move { transfer.wait(&*clock).await });
    later.answer.await.reply.expect("moved");
    waiting.await.expect("told");
    assert_eq!(attempt(&core, "SET a 2 XX\n").ok().as_deref(), Some("$-1"), "it is gone, and nobody waits");
    // A write waits at most for the command's timeout. After that the key stays, whatever the target does.
    assert_eq!(node.run_line(&format!("MIGRATE 127.0.0.1 {} b 0 1", peer.port)), "");
    if let Err(NextStep::Moving(transfer)) = attempt(&core, "SET b 3\n") {
        transfer.wait(&*core.engine.env.clock).await;
        while attempt(&core, "SET b 3\n").is_err() {
            tokio::task::yield_now().await;
        }
    }
    drop(node.session.later.take());
    assert_eq!(attempt(&core, "SET b 4 GET\n").ok().as_deref(), Some("$1\r\n3"));
}

#[tokio::test]
async fn key_changed_during_migration_is_never_removed() {
    let mut node = TestNode::new();
    let core = node.core.clone();
    let changing = move |line: &str| {
        if let Some(key) = line.strip_prefix("RESTORE ").and_then(|line| line.split(' ').next()) {
            let slot = Slot::of_key(key.as_bytes());
            let mut lane = core.lanes().lock(core.lanes().of(slot));
            match key {
                "changed" => {
                    let change = Change::set(b"new", None);
                    lane.apply(&Effect { slot, db: 0, key: key.as_bytes(), change });
                }
                "expired" => lane.apply(&Effect { slot, db: 0, key: key.as_bytes(), change: Change::DELETE }),
                _ => {}
            }
        }
        OK
    };
    let peer = Peer::start(changing).await;
    node.run_line("MSET changed old other old");
    node.run_line("SET expired old PX 1");
    let to = format!("MIGRATE 127.0.0.1 {}", peer.port);
    let said = answer(&mut node, &format!("{to} '' 0 1000 KEYS changed other")).await;
    assert!(said.starts_with("-ERR a key was changed while it was sent"), "{said}");
    assert_eq!(node.run_line("MGET changed other"), "*2\\r\\n$3\\r\\nnew\\r\\n$-1\\r\\n");
    assert_eq!(answer(&mut node, &format!("{to} expired 0 1000")).await, "+OK", "it is gone anyway");
}

#[tokio::test]
async fn closed_idle_connection_is_replaced() {
    let restored = Arc::new(Mutex::new(0));
    let peer = Peer::start(move |line| {
        let mut restored = restored.lock();
        *restored += usize::from(line.starts_with("RESTORE"));
        // Close the connection at the second RESTORE, as if it had timed out while idle.
        if *restored == 2 && line.starts_with("RESTORE") { MockResponse::Close } else { OK }
    })
    .await;
    let mut node = TestNode::new();
    node.run_line("MSET a 1 b 2");
    for key in ["a", "b"] {
        let line = format!("MIGRATE 127.0.0.1 {} {key} 0 1000", peer.port);
        assert_eq!(answer(&mut node, &line).await, "+OK");
    }
    assert_eq!(peer.take_received().iter().filter(|line| *line == "(new)").count(), 2);
    assert_eq!(node.run_line("DBSIZE"), ":0\\r\\n");
}

#[tokio::test]
async fn many_keys_and_large_ones_go_in_parts() {
    let peer = Peer::start(|_| OK).await;
    let mut node = TestNode::new();
    let large = vec![b'x'; 3 << 20];
    node.run(&[b"SET", b"large", &large]);
    let keys: Vec<String> = (0..2500).map(|i| format!("key{i}")).collect();
    for key in &keys {
        node.run_line(&format!("SET {key} v"));
    }
    let line = format!("MIGRATE 127.0.0.1 {} '' 0 5000 KEYS large {}", peer.port, keys.join(" "));
    assert_eq!(answer(&mut node, &line).await, "+OK");
    assert_eq!(node.run_line("DBSIZE"), ":0\\r\\n");
    let heard = peer.take_received();
    assert_eq!(heard.len(), 2 + 1 + keys.len());
    // The payload is the uncompressed string plus its type, length, version and checksum.
    assert_eq!(heard[2], format!("RESTORE large 0 <{}>", large.len() + 1 + 5 + 10));
}

#[tokio::test]
async fn migrate_fails_inside_exec_or_without_a_listener() {
    let mut node = TestNode::new();
    node.run_line("SET a 1");
    let writing = "-IOERR error or timeout writing to target instance";
    assert_eq!(answer(&mut node, "MIGRATE 127.0.0.1 1 a 0 1000").await, writing);
    node.within = Within::Exec;
    let refused = "-ERR Command not allowed inside a transaction";
    assert_eq!(answer(&mut node, "MIGRATE 127.0.0.1 1 a 0 1000").await, refused);
    assert_eq!(answer(&mut node, "MIGRATE 127.0.0.1 1 b 0 1000").await, "+NOKEY");
    assert_eq!(node.run_line("EXISTS a"), ":1\\r\\n");
}
