//! A test bed of hosts: Linux namespaces on a bridge, each with its own address, host name, machine id and
//! boot id.
//!
//! A program first re-executes itself through [`isolated`]. It then creates a [`TestBed`], and connects to
//! the hosts by name or address with ordinary sockets. The bridge, the hosts and their files exist only in
//! that program's namespaces, so nothing remains after it exits or is killed, and nothing outside is
//! reachable.
//!
//! This needs user namespaces (`unshare -r`), util-linux and iproute2. [`unavailable`] reports what is
//! missing.

use capstan_testkit::process::{Process, run};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Holds the shared hosts file and a directory for each host. It is in memory, and exists only inside the
/// namespaces.
const ROOT: &str = "/run/capstan-hosts";

/// The script that runs as PID 1 of the test bed. Its arguments are [`ROOT`] and the command to run.
const SET_UP_BED: &str = r#"
set -e
export PATH="$PATH:/usr/sbin:/sbin"
mount -t tmpfs tmpfs /run
mkdir "$1"
echo '127.0.0.1 localhost' >"$1/hosts"
mount --bind "$1/hosts" /etc/hosts
echo 'nameserver 127.0.0.1' >"$1/resolv.conf"
[ ! -e /etc/resolv.conf ] || mount --bind "$1/resolv.conf" /etc/resolv.conf
ip link set lo up
ip link add bridge0 address 02:00:00:00:00:01 up type bridge
ip address add 192.0.2.1/24 dev bridge0
ip link add probe0 type veth peer name probe1
nsenter --version >/dev/null
shift
"$@"
exit
"#;

/// The script that runs as PID 1 of a host, in the host's directory. It reaps orphans until its stdin closes.
/// The kernel then kills the host's other processes.
const SET_UP_HOST: &str = r#"
set -e
hostname "$1"
[ -e machine-id ] || tr -d - </proc/sys/kernel/random/uuid >machine-id
[ ! -e /etc/machine-id ] || mount --bind machine-id /etc/machine-id
cat /proc/sys/kernel/random/uuid >boot-id
mount --bind boot-id /proc/sys/kernel/random/boot_id
ip link set lo up
echo booted
cat >/dev/null
exit
"#;

/// A command that runs a program where it can make a [`TestBed`]. All of it dies with the thread that starts
/// the command.
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare", "--map-root-user", "--net", "--mount", "--pid"]);
    command.args(["--kill-child", "--mount-proc", "sh", "-c", SET_UP_BED, "bed", ROOT]).arg(program);
    command
}

/// Whether this process was started through [`isolated`].
#[must_use]
pub fn is_isolated() -> bool {
    Path::new(ROOT).exists()
}

/// Why this machine cannot run a bed, if it cannot.
#[must_use]
pub fn unavailable() -> Option<String> {
    let why = run(&mut isolated("true")).err()?;
    Some(format!("the test bed needs `unshare -r`, util-linux and iproute2: {why}"))
}

/// The address with this last byte on the bed's network. Hosts take 2 to 254; the program that runs the bed
/// has 1.
#[must_use]
pub const fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, number)
}

/// The running hosts, and the host names that resolve.
#[derive(Debug)]
pub struct TestBed {
    running: BTreeMap<String, Host>,
    names: BTreeMap<String, Ipv4Addr>,
    boots: u32,
}

#[derive(Debug)]
struct Host {
    /// `unshare`, which holds the namespaces.
    holder: Child,
    /// The name of the bridge's end of the host's veth pair.
    port: String,
    started: Vec<Process>,
}

impl TestBed {
    /// A bed without hosts. A process has at most one.
    pub fn new() -> io::Result<Self> {
        match is_isolated() {
            true => Ok(Self { running: BTreeMap::new(), names: BTreeMap::new(), boots: 0 }),
            false => {
                Err(io::Error::other("a bed needs a process that was started through `hosts::isolated`"))
            }
        }
    }

    /// The working directory of a host's commands. Like its machine id, it outlives the host's death.
    #[must_use]
    pub fn dir(&self, name: &str) -> PathBuf {
        Path::new(ROOT).join(format!("host-{name}"))
    }

    /// Boots a host at an address, with a new boot id, and makes its name resolve to that address.
    pub fn boot(&mut self, name: &str, ip: Ipv4Addr) -> io::Result<()> {
        if self.running.contains_key(name) {
            return Err(io::Error::other(format!("host {name} is running already")));
        }
        fs::create_dir_all(self.dir(name))?;
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "--uts", "--pid", "--kill-child", "--mount-proc"]);
        command.args(["sh", "-c", SET_UP_HOST, "host", name]).current_dir(self.dir(name));
        let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let said = holder.stdout.take().and_then(|out| BufReader::new(out).lines().next()).transpose()?;
        if said.as_deref() != Some("booted") {
            return Err(io::Error::other(format!("host {name} did not boot: {}", holder.wait()?)));
        }
        self.boots += 1;
        let (port, pid) = (format!("port{}", self.boots), holder.id());
        // The MAC address follows from the IP address, so the neighbours' ARP caches stay right when an
        // address is reused.
        let mac = format!("02:00:00:00:00:{:02x}", ip.octets()[3]);
        let cable = format!("link add {port} up type veth peer name eth0 address {mac} netns {pid}");
        self.running.insert(name.to_owned(), Host { holder, port, started: Vec::new() });
        run(Command::new("ip").args(cable.split(' ')))?;
        let configure = format!("ip address add {ip}/24 dev eth0 && ip link set eth0 up");
        run(self.command(name, "sh")?.args(["-c", &configure]))?;
        self.reconnect(name)?;
        self.resolve(name, Some(ip))
    }

    /// Kills a host as a power cut does: its link goes first, so no peer gets a FIN or a reset. Its name
    /// still resolves. What it wrote without syncing is not lost.
    pub fn kill(&mut self, name: &str) -> io::Result<()> {
        self.disconnect(name)?;
        let Host { mut holder, started, .. } = self.running.remove(name).ok_or_else(|| not_running(name))?;
        drop(holder.stdin.take());
        drop(started);
        holder.wait().map(drop)
    }

    /// Drops every packet from and to a host. The host goes on running, and its own link stays up.
    pub fn disconnect(&self, name: &str) -> io::Result<()> {
        run(Command::new("ip").args(["link", "set", &self.host(name)?.port, "nomaster"]))
    }

    /// Undoes [`Self::disconnect`].
    pub fn reconnect(&self, name: &str) -> io::Result<()> {
        run(Command::new("ip").args(["link", "set", &self.host(name)?.port, "master", "bridge0"]))
    }

    /// Makes a name resolve to an address on every host, or to nothing.
    pub fn resolve(&mut self, name: &str, ip: Option<Ipv4Addr>) -> io::Result<()> {
        match ip {
            Some(ip) => self.names.insert(name.to_owned(), ip),
            None => self.names.remove(name),
        };
        let lines = self.names.iter().map(|(name, ip)| format!("{ip} {name}\n"));
        let text: String = ["127.0.0.1 localhost\n".to_owned()].into_iter().chain(lines).collect();
        // In place, because the file is mounted; and not truncated first, so that no reader finds it empty.
        let mut file = File::options().write(true).open(Path::new(ROOT).join("hosts"))?;
        file.write_all(text.as_bytes())?;
        file.set_len(text.len() as u64)
    }

    /// A command that runs a program on a host, in the host's directory. Process ids there are the host's
    /// own.
    pub fn command(&self, name: &str, program: impl AsRef<OsStr>) -> io::Result<Command> {
        let pid = self.host(name)?.holder.id();
        let mut command = Command::new("nsenter");
        command.args([format!("--target={pid}"), format!("--pid=/proc/{pid}/ns/pid_for_children")]);
        command.args(["--net", "--mount", "--uts", "env", "--chdir"]).arg(self.dir(name)).arg(program);
        Ok(command)
    }

    /// Starts a [`Self::command`] in the background. Its output is appended to the file `log` in the host's
    /// directory.
    pub fn start(&mut self, name: &str, command: &mut Command, log: &str) -> io::Result<()> {
        let log = self.dir(name).join(log);
        let host = self.running.get_mut(name).ok_or_else(|| not_running(name))?;
        host.started.push(Process::logged(command, log)?);
        Ok(())
    }

    fn host(&self, name: &str) -> io::Result<&Host> {
        self.running.get(name).ok_or_else(|| not_running(name))
    }
}

fn not_running(name: &str) -> io::Error {
    io::Error::other(format!("host {name} is not running"))
}
