//! Tests of servers under a service manager or container runtime: readiness, clean stops, and the CPU limit.

use capstan_testkit::deadline::OutputInTime;
use capstan_testkit::process::{IGNORE_DISK_STALLS, Process, free_port, free_ports, wait_until};
use capstan_testkit::talk::{Talk, ask};
use rustix::process::Signal;
use std::net::TcpStream;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

const BINARY: &str = env!("CARGO_BIN_EXE_capstan");
const LIMIT: Duration = Duration::from_secs(90);

/// A server process in its own directory, with the socket that receives its notifications.
struct Service {
    process: Process,
    socket: UnixDatagram,
    received: String,
    dir: TempDir,
}

impl Service {
    fn start(line: &str) -> Self {
        Self::with(line, false, &mut Command::new(BINARY))
    }

    fn with(line: &str, is_abstract: bool, command: &mut Command) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify").display().to_string();
        let (name, address) = match is_abstract {
            true => (format!("@{path}"), SocketAddr::from_abstract_name(&path)),
            false => (path.clone(), SocketAddr::from_pathname(&path)),
        };
        let socket = UnixDatagram::bind_addr(&address.expect("an address")).expect("a socket");
        socket.set_read_timeout(Some(LIMIT)).expect("a timeout");
        command
            .args(line.split(' '))
            .current_dir(dir.path())
            .envs(IGNORE_DISK_STALLS)
            .env("NOTIFY_SOCKET", name);
        let process = Process::logged(command, dir.path().join("log")).expect("it runs");
        Self { process, socket, received: String::new(), dir }
    }

    /// Reads notifications until one contains `text`.
    fn notifies(&mut self, text: &str) {
        let mut buffer = [0; 1024];
        loop {
            let read = self.socket.recv(&mut buffer);
            let count =
                read.unwrap_or_else(|_| panic!("no {text} after:\n{}\n{}", self.received, self.log()));
            let message = String::from_utf8_lossy(&buffer[..count]);
            self.received.push_str(&message);
            if message.contains(text) {
                return;
            }
        }
    }

    fn log(&self) -> String {
        self.process.output()
    }

    fn logs(&self, text: &str) {
        assert!(wait_until(LIMIT, || self.log().contains(text)), "no {text:?} in:\n{}", self.log());
    }

    fn stops_on(&mut self, signal: Signal) {
        self.process.signal(signal);
        self.notifies("STOPPING=1");
        assert!(self.process.wait().success(), "{}", self.log());
    }
}

/// Sends a command, and waits until the node replies or closes the connection.
fn send(port: u16, line: &str) {
    let _ = Talk::to(port).0.tell(line);
}

fn admin(meta: u16, line: &str) -> String {
    let mut command = Command::new(BINARY);
    command.args(line.split(' ')).arg(format!("--meta=127.0.0.1:{meta}"));
    String::from_utf8_lossy(&command.output_in_time().expect("it runs").stdout).into_owned()
}

fn has_notify_socket(pid: &str) -> bool {
    let environment = std::fs::read(format!("/proc/{pid}/environ")).expect("it runs");
    environment.split(|byte| *byte == 0).any(|variable| variable.starts_with(b"NOTIFY_SOCKET="))
}

fn cluster_node(port: u16, meta: u16) -> Service {
    Service::start(&format!("node --bind 127.0.0.1 --port {port} --dir data --meta 127.0.0.1:{meta}"))
}

fn ports<const N: usize>() -> [u16; N] {
    [(); N].map(|()| free_port().expect("a port"))
}

#[test]
fn standalone_node_notifies_ready_and_stopping() {
    for is_abstract in [false, true] {
        let [port] = ports();
        let line = format!("node --bind 127.0.0.1 --port {port} --dir data --appendonly yes");
        let mut node = Service::with(&line, is_abstract, &mut Command::new(BINARY));
        node.notifies("READY=1");
        assert_eq!(ask(port, "SET key value"), "+OK");
        if is_abstract {
            node.stops_on(Signal::TERM);
        } else {
            send(port, "SHUTDOWN");
            node.notifies("STOPPING=1");
        }
    }
}

#[test]
fn a_node_of_a_cluster_is_ready_only_when_it_has_registered() {
    let [port, meta_port] = ports();
    let mut node = cluster_node(port, meta_port);
    node.notifies("STATUS=waiting for the meta group");
    node.logs("check --meta");
    assert!(
        !node.received.contains("READY") && !node.log().contains(" ready"),
        "{}{}",
        node.received,
        node.log()
    );

    let mut meta = Service::start(&format!("meta --port {meta_port}"));
    meta.notifies("READY=1");
    TcpStream::connect(("127.0.0.1", meta_port)).expect("a meta server that is ready listens");
    node.notifies("READY=1");
    node.logs(" ready");
    assert!(admin(meta_port, "nodes").contains(&format!(":{port}")));
    let info = ask(port, "INFO server");
    let worker = info.split(' ').find_map(|field| field.strip_prefix("process_id:")).expect("its process id");
    assert!(has_notify_socket(&node.process.pid().to_string()) && !has_notify_socket(worker));
    node.stops_on(Signal::TERM);
    meta.stops_on(Signal::TERM);
}

#[test]
fn a_node_that_never_reached_its_meta_group_does_not_wait_for_it_to_stop() {
    let [port, closed] = ports();
    let mut node = cluster_node(port, closed);
    node.logs("refused");
    node.stops_on(Signal::TERM);
    assert!(!node.log().contains("did not confirm"), "{}", node.log());
}

/// Disk hangs can be injected only in a debug build.
#[cfg(debug_assertions)]
#[test]
fn dev_extends_the_start_timeout_until_the_cluster_serves() {
    let port = free_ports(&[0, 50, 10_000]).expect("ports");
    let hang = tempfile::NamedTempFile::new().expect("a file");
    let line = format!("dev --port {port} --shards 1 --replicas 0 --meta 1");
    let mut dev =
        Service::with(&line, false, Command::new(BINARY).env("CAPSTAN_DISK_HANGS_WHILE", hang.path()));
    dev.notifies("EXTEND_TIMEOUT_USEC=");
    dev.notifies("EXTEND_TIMEOUT_USEC=");
    assert!(!dev.received.contains("READY"), "{}", dev.received);
    drop(hang);
    dev.notifies("READY=1");
    assert_eq!(ask(port, "SET key value"), "+OK");
    let read = |name| std::fs::read_to_string(dev.dir.path().join("capstan-dev").join(name)).expect("a list");
    let children = read("pids") + &read("supervisors");
    let pids: Vec<&str> = children.lines().filter_map(|line| line.split(' ').nth(1)).collect();
    assert!(pids.len() == 3 && !pids.into_iter().any(has_notify_socket), "{children}");
    dev.stops_on(Signal::TERM);
}

/// Disk faults can be injected only in a debug build.
#[cfg(debug_assertions)]
#[test]
fn a_stop_that_cannot_get_the_last_writes_to_the_disk_exits_with_1() {
    for (how, appendonly, why) in [("full", "yes", "No space left"), ("failing", "no", "no checkpoint")] {
        let [port] = ports();
        let line =
            format!("node --bind 127.0.0.1 --port {port} --dir home --save= --appendonly {appendonly}");
        let mut node = Service::with(&line, false, Command::new(BINARY).env("CAPSTAN_DISK_AILS", "ails"));
        node.notifies("READY=1");
        let fault_file = node.dir.path().join("home/ails");
        // If the node's own work meets the fault first, the node refuses the write and has nothing to lose.
        let executes_write_on_faulty_disk = || {
            let _ = std::fs::remove_file(&fault_file);
            assert!(wait_until(LIMIT, || ask(port, "SET first 1") == "+OK"), "{}", node.log());
            std::fs::write(&fault_file, how).expect("written");
            !Talk::to(port).0.tell("SET last 2").is_ok_and(|reply| reply.starts_with("-MISCONF"))
        };
        assert!(wait_until(LIMIT, executes_write_on_faulty_disk), "{}", node.log());
        // In the second case the only copy is in memory, and the first checkpoint fails.
        send(port, "CONFIG SET appendonly yes");
        let (code, log) = (node.process.stop(Signal::TERM).code(), node.log());
        let last = log.lines().last().unwrap_or_default();
        assert!(
            code == Some(1) && last.contains("may lack the last writes") && last.contains(why),
            "{code:?}\n{log}"
        );
    }
}

#[cfg(debug_assertions)]
#[test]
fn dev_exits_with_1_if_a_node_could_not_get_the_last_writes_to_the_disk() {
    let port = free_ports(&[0, 50, 10_000]).expect("ports");
    let ails = tempfile::NamedTempFile::new().expect("a file");
    let line = format!("dev --port {port} --shards 1 --replicas 0 --meta 1");
    let mut dev = Service::with(&line, false, Command::new(BINARY).env("CAPSTAN_DISK_AILS", ails.path()));
    dev.notifies("READY=1");
    assert_eq!(ask(port, "SET first 1"), "+OK");
    std::fs::write(ails.path(), "full").expect("written");
    send(port, "SET last 2");
    let (code, log) = (dev.process.stop(Signal::INT).code(), dev.log());
    assert!(code == Some(1) && log.contains("may lack the last writes"), "{code:?}\n{log}");
}

#[test]
fn a_replica_that_sigint_stops_is_recorded_as_stopped_and_a_primary_is_not() {
    let [meta_port, first, second] = ports();
    let _meta = Service::start(&format!("meta --port {meta_port}"));
    let [mut primary, mut replica] = [first, second].map(|port| cluster_node(port, meta_port));
    primary.notifies("READY=1");
    replica.notifies("READY=1");
    admin(meta_port, &format!("create 127.0.0.1:{first} 127.0.0.1:{second} --replicas 1 --yes"));
    let is_listed = |port: u16| ask(first, "CLUSTER SLOTS").contains(&format!(" :{port} "));
    let history = || admin(meta_port, "history --json");
    let is_formed = || is_listed(second) && history().contains("raised the feature level");
    assert!(wait_until(LIMIT, is_formed), "{}", history());
    if ask(second, "ROLE").contains("master") {
        std::mem::swap(&mut primary, &mut replica);
    }

    replica.stops_on(Signal::INT);
    assert!(wait_until(LIMIT, || history().contains(" stopped in ")), "{}{}", history(), replica.log());
    primary.stops_on(Signal::INT);
    let history = history();
    assert!(history.matches(" stopped in ").count() == 1 && !history.contains(" died "), "{history}");
}

/// A script that runs its arguments under a fake cgroup, in a separate mount namespace.
const IN_A_CGROUP: &str = r#"set -e
echo "$MEMBERSHIP" >cgroup; mount --bind cgroup /proc/$$/cgroup; mount -t tmpfs none /sys/fs/cgroup
(cd /sys/fs/cgroup; mkdir -p pod/app cpu/app; touch pod/app/cgroup.controllers
 echo "$QUOTA 100000" >pod/cpu.max; echo "max 100000" >pod/app/cpu.max
 echo "$QUOTA" >cpu/app/cpu.cfs_quota_us; echo 100000 >cpu/app/cpu.cfs_period_us)
exec "$0" "$@""#;

#[test]
#[ignore = "needs user namespaces"]
fn threads_follow_the_cpu_limit_of_cgroup_v1_and_v2() {
    let in_a_cgroup = |program: &str, membership: &str, quota: &str| {
        let mut command = Command::new("unshare");
        command.args(["-rm", "sh", "-c", IN_A_CGROUP, program]);
        command.env("MEMBERSHIP", membership).env("QUOTA", quota);
        command
    };
    let dir = tempfile::tempdir().expect("a directory");
    let trial = in_a_cgroup("true", "", "").current_dir(dir.path()).output_in_time();
    let has_cpus = std::thread::available_parallelism().is_ok_and(|cpus| cpus.get() > 1);
    if !has_cpus || !trial.is_ok_and(|output| output.status.success()) {
        capstan_testkit::needs::missing("`unshare -rm` and two CPUs");
    }
    for membership in ["0::/pod/app", "1:cpu,cpuacct:/app"] {
        for (quota, cpus) in [("50000", 1), ("150000", 1), ("200000", 2)] {
            let mut command = in_a_cgroup(BINARY, membership, quota);
            let node = Service::with("node --bind 127.0.0.1 --port 0", false, &mut command);
            node.logs("worker_threads=");
            assert!(node.log().contains(&format!("cpus={cpus} worker_threads=1")), "{quota}: {}", node.log());
        }
    }
}

#[test]
fn version_flag_prints_the_version_then_the_feature_level() {
    let output = Command::new(BINARY).arg("--version").output_in_time().expect("it runs");
    let (version, level) = (env!("CARGO_PKG_VERSION"), capstan_proto::level::Level::NEWEST);
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        format!("capstan {version}\nfeature level {level}\n")
    );
}
