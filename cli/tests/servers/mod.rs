//! Meta servers and data nodes as somebody starts them by hand, one process each, on several loopback addresses that stand
//! for machines. Nothing is formed, and nothing is left behind.

mod directories;

use capstan_tests::deadline::{OutputInTime, WaitInTime};
use capstan_tests::process::{PATIENT, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const BINARY: &str = env!("CARGO_BIN_EXE_capstan");
/// On a busy machine with two cores many processes start slowly.
const LIMIT: Duration = Duration::from_secs(90);
/// Told to stop, a server has so long.
const STOP_WITHIN: Duration = Duration::from_secs(15);
/// Ports of a test, one after the other.
const PORTS: u16 = 20;

/// A server that runs.
struct Running {
    port: u16,
    child: Child,
}

pub(crate) struct Servers {
    folder: tempfile::TempDir,
    first: u16,
    metas: Vec<Running>,
    nodes: Vec<Running>,
    /// Variables for the servers that are started from now on.
    pub(crate) env: Vec<(&'static str, &'static str)>,
}

impl Servers {
    /// A founded meta group, and data nodes on these hosts that have been started.
    pub(crate) fn start(metas: u16, hosts: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let mut servers =
            Self { folder, first: free_ports(), metas: Vec::new(), nodes: Vec::new(), env: Vec::new() };
        servers.found(metas);
        hosts.iter().for_each(|host| drop(servers.node(host)));
        servers
    }

    /// Starts a meta group of so many.
    pub(crate) fn found(&mut self, metas: u16) {
        let peers = Vec::from_iter((1..=metas).map(|id| format!("{id}@127.0.0.1:{}", self.meta_port(id))));
        for id in 1..=metas {
            self.meta(id, self.meta_port(id), &["--peers", &peers.join(",")]);
        }
        self.wait("a meta group", |all| all.verb(&["meta", "members"]).0 == 0);
    }

    /// Kills all meta servers, and removes their folders.
    pub(crate) fn lose_metas(&mut self) {
        self.metas.iter().for_each(|server| signal(&server.child, Signal::KILL));
        for (id, mut server) in (1..).zip(self.metas.drain(..)) {
            end(&mut server.child, Signal::KILL);
            std::fs::remove_dir_all(self.folder.path().join(format!("meta-{id}"))).expect("its folder");
        }
    }

    /// Starts a meta server on the folder with this number.
    pub(crate) fn meta(&mut self, id: u16, port: u16, more: &[&str]) {
        let dir = self.folder.path().join(format!("meta-{id}"));
        let (id, port_text) = (id.to_string(), port.to_string());
        let args = [&["meta", "--id", &id, "--port", &port_text][..], more].concat();
        let child = self.spawn(&args, &dir);
        self.metas.push(Running { port, child });
    }

    /// Starts one more data node, and says where.
    pub(crate) fn node(&mut self, host: &str) -> String {
        let port = self.first + 9 + self.nodes.len() as u16;
        let dir = self.folder.path().join(format!("node-{port}"));
        let (meta, port_text) = (self.group(), port.to_string());
        let child = self.spawn(&["node", "--bind", host, "--port", &port_text, "--meta", &meta], &dir);
        self.nodes.push(Running { port, child });
        format!("{host}:{port}")
    }

    fn spawn(&self, args: &[&str], dir: &Path) -> Child {
        let log = std::fs::File::options().create(true).append(true).open(dir.with_extension("log"));
        let log = log.expect("a file");
        let mut command = Command::new(BINARY);
        command.args(args).arg("--dir").arg(dir).envs(PATIENT).envs(self.env.clone()).stdin(Stdio::null());
        command.stdout(log.try_clone().expect("a file")).stderr(log).spawn().expect("the binary runs")
    }

    /// Stops the meta server on this port.
    pub(crate) fn stop_meta(&mut self, port: u16) {
        let at = self.metas.iter().position(|server| server.port == port).expect("it runs");
        end(&mut self.metas.remove(at).child, Signal::TERM);
    }

    /// Stops the data node at this address.
    pub(crate) fn stop_node(&mut self, address: &str) {
        let at = self.nodes.iter().position(|server| server.port == port_of(address)).expect("it runs");
        end(&mut self.nodes.remove(at).child, Signal::TERM);
    }

    /// The files of its log whose names begin so.
    pub(crate) fn files(&self, address: &str, prefix: &str) -> Vec<std::path::PathBuf> {
        let all = std::fs::read_dir(self.folder.path().join(format!("node-{}/data", port_of(address))));
        let named = all
            .expect("a folder")
            .flatten()
            .filter(|it| it.file_name().to_string_lossy().starts_with(prefix));
        named.map(|file| file.path()).collect()
    }

    /// The first line of what the node at this address answers.
    pub(crate) fn tell(&self, address: &str, command: &str) -> String {
        ask_one(port_of(address), &[command]).remove(0)
    }

    /// Kills the worker of the data node at this address: its supervisor starts the next.
    pub(crate) fn kill_worker(&self, address: &str) {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.set_read_timeout(Some(LIMIT)).expect("a limit");
        stream.write_all(b"INFO server\r\nQUIT\r\n").expect("it reads");
        let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
        let worker = lines.find_map(|line| Pid::from_raw(line.strip_prefix("process_id:")?.parse().ok()?));
        kill_process(worker.expect("it says its number"), Signal::KILL).expect("our own process");
    }

    /// The port of the meta server with this number, as it was first started.
    pub(crate) fn meta_port(&self, id: u16) -> u16 {
        self.first + id - 1
    }

    /// A port that nothing uses.
    pub(crate) fn spare_port(&self) -> u16 {
        self.first + 8
    }

    /// Where the meta servers listen.
    fn group(&self) -> String {
        let all: Vec<String> = self.metas.iter().map(|server| format!("127.0.0.1:{}", server.port)).collect();
        all.join(",")
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(BINARY);
        command.args(args).args(["--meta", &self.group()]).stdin(Stdio::null());
        command
    }

    /// Exit code, output and errors of an admin verb.
    pub(crate) fn verb(&self, args: &[&str]) -> (i32, String, String) {
        let output = self.command(args).output_in_time().expect("the binary runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr))
    }

    /// What an admin verb answers with `--json`; it must end well.
    pub(crate) fn json(&self, args: &[&str]) -> Value {
        let (code, out, err) = self.verb(&[args, &["--json"]].concat());
        assert_eq!(code, 0, "{args:?}: {out}{err}\n{}", self.logs());
        serde_json::from_str(&out).unwrap_or_else(|why| panic!("{args:?}: {why}: {out}"))
    }

    /// A verb that goes on until it is stopped.
    pub(crate) fn going_on(&self, args: &[&str]) -> GoingOn {
        GoingOn::start(&mut self.command(args)).expect("the binary runs")
    }

    /// A verb on a terminal, by a line of the shell; none where `script` is not installed.
    pub(crate) fn on_a_terminal(&self, line: &str) -> Option<GoingOn> {
        let mut script = Command::new("script");
        script.args(["-qefc", &format!("exec '{BINARY}' {line}"), "/dev/null"]).env("SHELL", "/bin/sh");
        GoingOn::start(script.env("CAPSTAN_META", self.group()).stdin(Stdio::piped()))
    }

    /// Whether every process still runs that was started and not stopped.
    pub(crate) fn all_run(&mut self) -> bool {
        self.nodes.iter_mut().chain(&mut self.metas).all(|server| matches!(server.child.try_wait(), Ok(None)))
    }

    /// Sets a key in the cluster; the answer.
    pub(crate) fn set(&self, key: &str, value: &str) -> String {
        self.ask(&["SET", key, value]).remove(0)
    }

    /// The value of a key in the cluster.
    pub(crate) fn get(&self, key: &str) -> String {
        self.ask(&["GET", key]).remove(1)
    }

    /// The lines of the answer of whichever node serves the key.
    fn ask(&self, command: &[&str]) -> Vec<String> {
        let mut port = self.nodes[0].port;
        for _ in 0..600 {
            let lines = ask_one(port, command);
            match lines[0].strip_prefix("-MOVED ").and_then(|to| to.rsplit_once(':')) {
                Some((_, moved)) => port = moved.parse().expect("a port"),
                None if lines[0].starts_with('-') => std::thread::park_timeout(Duration::from_millis(100)),
                None => return lines,
            }
        }
        panic!("nobody serves {command:?}\n{}", self.logs());
    }

    /// Waits for a condition; the logs are shown if it never comes.
    pub(crate) fn wait(&self, what: &str, mut done: impl FnMut(&Self) -> bool) {
        assert!(wait_until(LIMIT, || done(self)), "never: {what}\n{}", self.logs());
    }

    fn logs(&self) -> String {
        let Ok(files) = std::fs::read_dir(self.folder.path()) else { return String::new() };
        let logs = files.filter_map(Result::ok).filter(|file| file.path().extension().is_some());
        let tail = |file: std::fs::DirEntry| {
            let text = std::fs::read_to_string(file.path()).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            let last = lines[lines.len().saturating_sub(12)..].join("\n");
            format!("--- {}\n{last}\n", file.file_name().to_string_lossy())
        };
        logs.map(tail).collect()
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        // All are told before any is waited for; SIGINT has nobody look for a successor.
        self.nodes.iter().for_each(|node| signal(&node.child, Signal::INT));
        self.nodes.iter_mut().for_each(|node| end(&mut node.child, Signal::INT));
        self.metas.iter_mut().for_each(|server| {
            let _ = server.child.kill();
            let _ = server.child.wait();
        });
    }
}

/// A verb that was not stopped yet.
pub(crate) struct GoingOn {
    child: Child,
    lines: Receiver<String>,
}

impl GoingOn {
    fn start(command: &mut Command) -> Option<Self> {
        let mut child = command.stdout(Stdio::piped()).spawn().ok()?;
        let said = BufReader::new(child.stdout.take().expect("a pipe"));
        let (send, lines) = channel();
        std::thread::spawn(move || said.lines().map_while(Result::ok).try_for_each(|line| send.send(line)));
        Some(Self { child, lines })
    }

    /// Types at its terminal.
    pub(crate) fn press(&self, keys: &str) {
        self.child.stdin.as_ref().expect("a terminal").write_all(keys.as_bytes()).expect("it reads");
    }

    /// The next line with this in it.
    pub(crate) fn line_with(&self, text: &str) -> String {
        loop {
            let line = self.lines.recv_timeout(LIMIT).unwrap_or_else(|_| panic!("no line with '{text}'"));
            if line.contains(text) {
                return line;
            }
        }
    }

    /// Its exit code, when it has ended by itself.
    pub(crate) fn end(mut self) -> Option<i32> {
        if !wait_until(LIMIT, || !matches!(self.child.try_wait(), Ok(None))) {
            signal(&self.child, Signal::KILL);
        }
        self.child.wait().expect("it ends").code()
    }

    /// Its exit code after Ctrl-C.
    pub(crate) fn interrupt(mut self) -> Option<i32> {
        signal(&self.child, Signal::INT);
        self.child.wait_in_time().expect("it ends").code()
    }
}

fn port_of(address: &str) -> u16 {
    address.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port")
}

impl Drop for GoingOn {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn ask_one(port: u16, command: &[&str]) -> Vec<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
    stream.set_read_timeout(Some(LIMIT)).expect("a limit");
    stream.write_all(format!("{}\r\n", command.join(" ")).as_bytes()).expect("it reads");
    let mut lines = BufReader::new(stream).lines().map(|line| line.expect("it answers"));
    let first = lines.next().expect("an answer");
    let second = if first.starts_with('$') { lines.next() } else { None };
    [first].into_iter().chain(second).collect()
}

fn signal(child: &Child, signal: Signal) {
    if let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) {
        // It may have ended already, and nobody has waited for it: the number is still its own.
        let _ = kill_process(pid, signal);
    }
}

fn end(child: &mut Child, how: Signal) {
    signal(child, how);
    if !wait_until(STOP_WITHIN, || !matches!(child.try_wait(), Ok(None))) {
        let _ = child.kill();
    }
    let _ = child.wait();
}

/// The first of a row of ports that nobody listens on, nor on those of their peers.
fn free_ports() -> u16 {
    let distances: Vec<u16> = (0..PORTS).chain(10_000..10_000 + PORTS).collect();
    capstan_tests::process::free_ports(&distances).expect("free ports")
}
