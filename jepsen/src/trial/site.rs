//! The hosts of a run's cluster, with one server each, and the faults that can be injected into them and
//! their network.
//!
//! Every command that changes a network or a mount runs inside the run's own namespaces. Signals go only to
//! the run's own processes, and dropping the `Site` kills them all.

use capstan_jepsen::hosts::{self, TestBed};
use capstan_proto::env::{Random, RealRandom};
use capstan_testkit::ports::{PEER_OFFSET, local};
use capstan_testkit::process::{Process, process_tree, stdout_of, try_signal};
use capstan_testkit::proxy::{Cuts, Front, Link, relay};
use capstan_testkit::wait::wait_until;
use rustix::process::Signal;
use std::fs;
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

pub(super) use capstan_testkit::process::run;

pub(super) struct Host {
    pub(super) name: String,
    pub(super) ip: Ipv4Addr,
    /// The port that the server listens on. Others connect to `port`.
    pub(super) listen_port: u16,
    pub(super) port: u16,
    /// The Sentinel port of a node of Capstan, or 0 if it has none. Only clients use it, so it has no proxy.
    pub(super) sentinel_port: u16,
    /// The gateway port, or 0. It has no proxy either.
    pub(super) gateway_port: u16,
    /// The directory with the host's log, its serving trace and its `data` directory.
    pub(super) dir: PathBuf,
    pub(super) arguments: Vec<String>,
    pub(super) env: Vec<(String, String)>,
    process: Option<Process>,
    is_booted: bool,
}

impl Host {
    fn new(name: String, ip: Ipv4Addr, listens: u16, port: u16, parent_dir: &Path) -> Self {
        let dir = parent_dir.join(&name);
        Self {
            name,
            ip,
            listen_port: listens,
            port,
            sentinel_port: 0,
            gateway_port: 0,
            dir,
            arguments: Vec::new(),
            env: Vec::new(),
            process: None,
            is_booted: false,
        }
    }

    /// Returns the id of the host's first process, if it runs.
    pub(super) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    pub(super) fn address(&self) -> String {
        format!("{}:{}", self.ip, self.port)
    }

    pub(super) fn data(&self) -> PathBuf {
        self.dir.join("data")
    }
}

enum Network {
    Namespaces(TestBed),
    /// Each server announces the port of a relay. The proxy knows a server by the index of its host.
    Loopback(Arc<Cuts>),
    /// Loopback without a proxy. It has no network faults.
    Direct,
}

pub(super) struct Site {
    pub(super) hosts: Vec<Host>,
    program: PathBuf,
    network: Network,
    cuts: Vec<(usize, usize)>,
    /// The host whose link has a queueing discipline.
    shaped: Option<usize>,
}

fn send(pids: &[u32], signal: Signal) {
    // A process may have ended already.
    pids.iter().for_each(|pid| _ = try_signal(*pid, signal));
}

/// The input must fit into a pipe.
fn start_with_input(command: &mut Command, input: &str) -> io::Result<Child> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    child.stdin.take().map_or(Ok(()), |mut pipe| pipe.write_all(input.as_bytes()))?;
    Ok(child)
}

/// The first of `count` ports that are free, like those [`PEER_OFFSET`] above them.
fn free_ports(wanted: Option<u16>, count: u16) -> io::Result<u16> {
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    // Below the ports that Linux gives to outgoing connections.
    let mut tries = (0..100).map(|_| wanted.unwrap_or_else(|| 10_000 + (RealRandom.u64() % 9000) as u16));
    let found =
        tries.find(|first| (*first..first + count).all(|port| is_free(port) && is_free(port + PEER_OFFSET)));
    found.ok_or_else(|| {
        io::Error::other(format!("{count} ports in a row are not free; choose others with --port"))
    })
}

impl Site {
    /// Hosts with these names, none of them running. They are namespaces if this process is inside a bed. The
    /// first `sentinel_ports` of them get a Sentinel port, and the first `gateway_ports` a gateway port.
    pub(super) fn new(
        names: Vec<String>,
        program: PathBuf,
        dir: &Path,
        port: Option<u16>,
        sentinel_ports: usize,
        gateway_ports: usize,
    ) -> io::Result<Self> {
        if !Path::new("/proc/thread-self/children").exists() {
            return Err(io::Error::other(
                "this kernel does not list a process's children (CONFIG_PROC_CHILDREN)",
            ));
        }
        let proxy = (!hosts::is_isolated()).then(Arc::<Cuts>::default);
        let network = match &proxy {
            None => Network::Namespaces(TestBed::new()?),
            Some(proxy) => Network::Loopback(Arc::clone(proxy)),
        };
        let main_ports = 2 * names.len() as u16;
        let gateway_offset = main_ports + sentinel_ports as u16;
        let first = if hosts::is_isolated() {
            7000
        } else {
            free_ports(port, gateway_offset + gateway_ports as u16)?
        };
        let mut all = Vec::new();
        for (at, name) in names.into_iter().enumerate() {
            let host = match &proxy {
                None => Host::new(name, hosts::address(11 + at as u8), first, first, dir),
                Some(proxy) => {
                    let port = first + 2 * at as u16;
                    for announced in [port, port + PEER_OFFSET] {
                        relay(proxy, Front::Server(at as u16), local(announced), local(announced + 1))?;
                    }
                    Host::new(name, Ipv4Addr::LOCALHOST, port + 1, port, dir)
                }
            };
            fs::create_dir_all(host.data())?;
            let sentinel_port = if at < sentinel_ports { first + main_ports + at as u16 } else { 0 };
            let gateway_port = if at < gateway_ports { first + gateway_offset + at as u16 } else { 0 };
            all.push(Host { sentinel_port, gateway_port, ..host });
        }
        Ok(Self { hosts: all, program, network, cuts: Vec::new(), shaped: None })
    }

    /// Creates hosts that listen on these loopback ports without a proxy, none of them running. Each is named
    /// after its port.
    pub(super) fn direct(ports: impl Iterator<Item = u16>, program: PathBuf, dir: &Path) -> io::Result<Self> {
        let hosts = Vec::from_iter(
            ports.map(|port| Host::new(port.to_string(), Ipv4Addr::LOCALHOST, port, port, dir)),
        );
        hosts.iter().try_for_each(|host| fs::create_dir_all(&host.dir))?;
        Ok(Self { hosts, program, network: Network::Direct, cuts: Vec::new(), shaped: None })
    }

    /// Starts a host's server, unless it runs.
    pub(super) fn start(&mut self, at: usize) -> io::Result<()> {
        let host = &mut self.hosts[at];
        if host.process.is_some() {
            return Ok(());
        }
        let mut command = match &mut self.network {
            Network::Namespaces(bed) => {
                if !std::mem::replace(&mut host.is_booted, true) {
                    bed.boot(&host.name, host.ip)?;
                    if host.env.iter().any(|(name, _)| name == "FAKETIME_TIMESTAMP_FILE") {
                        run(bed.command(&host.name, "mount")?.args(["-t", "tmpfs", "tmpfs", "/dev/shm"]))?;
                    }
                }
                bed.command(&host.name, "env")?
            }
            Network::Loopback(_) | Network::Direct => {
                let mut command = Command::new("setpriv");
                command.args(["--pdeathsig", "KILL", "env"]).process_group(0);
                command
            }
        };
        // Through `env`, so that a preloaded library affects only the server.
        let (inherited, preload): (Vec<_>, Vec<_>) =
            host.env.iter().cloned().partition(|(name, _)| name != "LD_PRELOAD");
        command.envs(inherited).args(preload.iter().map(|(name, value)| format!("{name}={value}")));
        let process = Process::logged(command.arg(&self.program).args(&host.arguments), host.dir.join("log"));
        let process = process.map_err(|why| match why.kind() {
            io::ErrorKind::NotFound => io::Error::other(format!("util-linux is needed: {why}")),
            _ => why,
        })?;
        if let Network::Loopback(proxy) = &self.network {
            proxy.name(process.pid(), at as u16);
        }
        host.process = Some(process);
        Ok(())
    }

    /// The hosts whose servers have exited without being told to. They count as stopped from now on.
    pub(super) fn exited(&mut self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| self.reap(*at).is_some()).collect()
    }

    /// Returns the exit status of a host's server if it has exited by itself. The host then counts as
    /// stopped.
    pub(super) fn reap(&mut self, at: usize) -> Option<ExitStatus> {
        let status = self.hosts[at].process.as_mut()?.child.try_wait().ok()??;
        self.hosts[at].process = None;
        self.forget(&[at]);
        Some(status)
    }

    fn forget(&self, hosts: &[usize]) {
        if let Network::Loopback(proxy) = &self.network {
            hosts.iter().for_each(|at| proxy.forget(*at as u16));
        }
    }

    fn processes(&self, at: usize) -> Vec<u32> {
        self.hosts[at].pid().map(process_tree).unwrap_or_default()
    }

    pub(super) fn signal(&self, at: usize, signal: Signal) {
        // Children first: `nsenter` stops itself again if it wakes up and finds its child stopped.
        let mut pids = self.processes(at);
        pids.reverse();
        send(&pids, signal);
    }

    /// Signals the process that serves clients, which is the last descendant.
    pub(super) fn signal_worker(&self, at: usize, signal: Signal) {
        send(self.processes(at).pop().as_slice(), signal);
    }

    /// Kills all processes of these hosts, and returns when they have ended. All are stopped first, so that
    /// none sees another die.
    pub(super) fn kill(&mut self, hosts: &[usize]) {
        let pids: Vec<u32> = hosts.iter().flat_map(|at| self.processes(*at)).collect();
        send(&pids, Signal::STOP);
        send(&pids, Signal::KILL);
        hosts.iter().for_each(|at| self.hosts[*at].process = None);
        // A worker is no child of ours. It has let go of its files when only a zombie without threads is
        // left.
        let is_alive = |pid: &u32| {
            let status = fs::read_to_string(format!("/proc/{pid}/status"));
            status.is_ok_and(|status| !(status.contains("State:\tZ") && status.contains("Threads:\t1\n")))
        };
        wait_until(Duration::from_secs(10), || !pids.iter().any(is_alive));
        self.forget(hosts);
    }

    /// Kills a host silently: its peers see no connection end until it is back.
    pub(super) fn power_off(&mut self, at: usize) -> io::Result<()> {
        match &self.network {
            Network::Namespaces(bed) => bed.disconnect(&self.hosts[at].name)?,
            Network::Loopback(_) | Network::Direct => {
                let pairs = (0..self.hosts.len()).flat_map(|other| [(at, other), (other, at)]);
                self.cut_also(pairs.collect())?;
            }
        }
        self.kill(&[at]);
        if let Network::Namespaces(bed) = &mut self.network {
            self.hosts[at].is_booted = false;
            bed.kill(&self.hosts[at].name)?;
        }
        Ok(())
    }

    fn shell(&self, bed: &TestBed, at: usize, script: &str) -> io::Result<()> {
        run(bed.command(&self.hosts[at].name, "sh")?.args(["-ec", script]))
    }

    /// Drops all that goes from the first host of each pair to the second, and ends all other cuts. Clients
    /// reach every host.
    pub(super) fn cut(&mut self, pairs: Vec<(usize, usize)>) -> io::Result<()> {
        match &self.network {
            Network::Loopback(proxy) => {
                let link = |(from, to): &(usize, usize)| Link::OneWay { from: *from as u16, to: *to as u16 };
                proxy.cut_only(&Vec::from_iter(pairs.iter().map(link)));
            }
            Network::Direct => return Err(io::Error::other("it needs a proxy or namespaces")),
            // Frames go to an Ethernet address that nobody has, so the sender gets no error.
            Network::Namespaces(bed) => {
                let mut changing = Vec::new();
                // A host that is off boots without any cut.
                for (at, host) in self.hosts.iter().enumerate().filter(|(_, host)| host.is_booted) {
                    let entry = |(to, peer): (usize, &Host)| {
                        let is_cut = pairs.contains(&(at, to));
                        let (ip, prefix) = (peer.ip, if is_cut { "ff" } else { "00" });
                        (is_cut != self.cuts.contains(&(at, to))).then(|| {
                            let last = ip.octets()[3];
                            format!("neigh replace {ip} lladdr 02:00:00:00:{prefix}:{last:02x} dev eth0 nud permanent\n")
                        })
                    };
                    let batch: String = self.hosts.iter().enumerate().filter_map(entry).collect();
                    if !batch.is_empty() {
                        changing.push(start_with_input(
                            bed.command(&host.name, "ip")?.args(["-batch", "-"]),
                            &batch,
                        )?);
                    }
                }
                // All hosts at once, so that the steps of a fault keep their timing on a busy machine.
                changing
                    .into_iter()
                    .try_for_each(|child| stdout_of("ip", child.wait_with_output()).map(drop))?;
            }
        }
        self.cuts = pairs;
        Ok(())
    }

    /// Like [`Self::cut`], but keeps the other cuts.
    pub(super) fn cut_also(&mut self, mut pairs: Vec<(usize, usize)>) -> io::Result<()> {
        pairs.extend(&self.cuts);
        self.cut(pairs)
    }

    /// Delays what a host sends, and says how.
    pub(super) fn delay(&mut self, at: usize, delay: Duration) -> io::Result<String> {
        let milliseconds = delay.as_millis();
        match &self.network {
            Network::Loopback(proxy) => proxy.set_delay(Some((at as u16, delay))),
            Network::Direct => return Err(io::Error::other("it needs a proxy or namespaces")),
            Network::Namespaces(bed) => {
                let netem =
                    self.shell(bed, at, &format!("tc qdisc add dev eth0 root netem delay {milliseconds}ms"));
                if netem.is_err() {
                    self.shell(bed, at, "tc qdisc add dev eth0 root tbf rate 64kbit burst 2k latency 2s")?;
                    self.shaped = Some(at);
                    return Ok("its packets queue for a link of 64 kbit/s, since this kernel has no netem"
                        .to_owned());
                }
                self.shaped = Some(at);
            }
        }
        Ok(format!("what it sends is delayed by {milliseconds} ms"))
    }

    /// Drops the packets of a host that have three bits of their IP checksum clear.
    pub(super) fn lose_packets(&mut self, at: usize) -> io::Result<()> {
        let Network::Namespaces(bed) = &self.network else {
            return Err(io::Error::other("it needs namespaces"));
        };
        self.shell(bed, at, "tc qdisc add dev eth0 root handle 1: htb")?;
        self.shaped = Some(at);
        let script = "tc class add dev eth0 parent 1: classid 1:1 htb rate 1gbit quantum 1514
            tc qdisc add dev eth0 parent 1:1 pfifo limit 0
            tc filter add dev eth0 parent 1: protocol ip u32 match u16 0 0x0007 at 10 flowid 1:1";
        self.shell(bed, at, script)
    }

    /// Ends all faults of the network, and starts or continues every server.
    pub(super) fn heal(&mut self) -> io::Result<()> {
        self.cut(Vec::new())?;
        match (self.shaped.take(), &self.network) {
            (Some(at), Network::Namespaces(bed)) => self.shell(bed, at, "tc qdisc del dev eth0 root")?,
            (None, Network::Namespaces(_)) | (_, Network::Direct) => {}
            (_, Network::Loopback(proxy)) => proxy.set_delay(None),
        }
        (0..self.hosts.len()).try_for_each(|at| {
            self.signal(at, Signal::CONT);
            self.start(at)
        })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.kill(&Vec::from_iter(0..self.hosts.len()));
    }
}
