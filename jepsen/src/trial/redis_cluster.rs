//! Runs a cluster of Debian's redis-server for comparison, with one replica per primary. Each process has its
//! own directory, is restarted when it exits, and is listed in `DIR/pids` as with `capstan dev`.

use super::cluster::{Cluster, eventually};
use super::site::{Host, Site};
use super::workload::words;
use capstan_jepsen::connection::Options;
use capstan_proto::env::{Clock, RealClock};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Timeout for forming the cluster, which takes several seconds of gossip.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the servers are checked for having exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The options of `redis-cluster`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Flags {
    /// First port; the others follow, and each cluster bus port is 10000 higher
    #[arg(long, default_value_t = 7400)]
    port: u16,
    /// Directory for the data, the logs and the list of processes
    #[arg(long, default_value = "./redis-cluster")]
    dir: PathBuf,
    /// Number of primaries; each has one replica
    #[arg(long, default_value_t = 3)]
    shards: u16,
    /// cluster-node-timeout in milliseconds
    #[arg(long, default_value_t = 5000)]
    node_timeout: u64,
    /// Milliseconds before a process that has exited is restarted. A primary that is back before its replica
    /// is elected stays primary, without any data
    #[arg(long, default_value_t = 15_000)]
    respawn_after: u64,
    /// The redis-server program
    #[arg(long, default_value = "redis-server")]
    redis: PathBuf,
}

/// Runs the cluster until Ctrl-C or SIGTERM. In a runtime of one thread: a process dies with the thread that
/// started it.
pub(crate) async fn run(flags: Flags) -> io::Result<()> {
    println!("starting {} servers below {} ...", 2 * flags.shards, flags.dir.display());
    let ports = (0..2 * flags.shards).map(|at| flags.port + at);
    let mut site = Site::direct(ports, flags.redis.clone(), &std::path::absolute(&flags.dir)?)?;
    for at in 0..site.hosts.len() {
        site.hosts[at].arguments = arguments(&flags, &site.hosts[at]);
        site.start(at)?;
    }
    let cluster = Cluster {
        nodes: site.hosts.iter().map(Host::address).collect(),
        sentinels: Vec::new(),
        gateways: Vec::new(),
        options: Options::default(),
        admin: None,
        shards: usize::from(flags.shards),
        tags: Vec::new(),
    };
    let serve = async {
        let formed = timeout(READY_TIMEOUT, form(&cluster)).await;
        formed
            .unwrap_or_else(|_| Err("the cluster did not form in time".to_owned()))
            .map_err(io::Error::other)?;
        println!("ready: {} primaries and as many replicas from port {}", flags.shards, flags.port);
        std::future::pending().await
    };
    // Dropping the site kills the servers.
    tokio::select! {
        biased;
        () = told_to_end() => Ok(()),
        never = supervise(&flags, &mut site) => match never {},
        failed = serve => failed,
    }
}

async fn told_to_end() {
    use tokio::signal::unix::{SignalKind, signal};
    let Ok(mut term) = signal(SignalKind::terminate()) else { return };
    tokio::select! {
        biased;
        _ = term.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
}

fn arguments(flags: &Flags, host: &Host) -> Vec<String> {
    let (port, dir) = (host.port.to_string(), host.dir.display().to_string());
    [
        words(&["--port", &port, "--bind", "127.0.0.1", "--dir", &dir]),
        words(&["--save", "", "--appendonly", "no", "--cluster-enabled", "yes"]),
        words(&[
            "--cluster-config-file",
            "nodes.conf",
            "--cluster-node-timeout",
            &flags.node_timeout.to_string(),
        ]),
    ]
    .concat()
}

/// Forms the cluster, unless an earlier start in the same directory has done so, and waits until it is
/// healthy.
async fn form(cluster: &Cluster) -> Result<(), String> {
    let mut is_formed = false;
    for node in &cluster.nodes {
        let known = eventually(async || cluster.text(node, &["CLUSTER", "NODES"]).await).await?;
        is_formed |= known.lines().count() > 1;
    }
    if !is_formed {
        cluster.form_redis().await?;
    }
    eventually(async || cluster.health().await).await.map(drop)
}

/// Restarts each server `--respawn-after` its exit, and keeps `DIR/pids` current.
async fn supervise(flags: &Flags, site: &mut Site) -> ! {
    let mut restart_at = vec![None; site.hosts.len()];
    let mut has_changed = true;
    loop {
        let now = RealClock.boot();
        for (at, restart_at) in restart_at.iter_mut().enumerate() {
            let port = site.hosts[at].port;
            if let Some(status) = site.reap(at) {
                eprintln!("the process at port {port} exited: {status}");
                *restart_at = Some(now.after(Duration::from_millis(flags.respawn_after)));
                has_changed = true;
            } else if restart_at.take_if(|due| *due <= now).is_some() {
                if let Err(why) = site.start(at) {
                    eprintln!("the process at port {port} cannot be restarted: {why}");
                }
                has_changed = true;
            }
        }
        if std::mem::take(&mut has_changed) {
            write_pids(&flags.dir.join("pids"), &site.hosts);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Replaces the file atomically with a line `PORT PID` for each running server.
fn write_pids(path: &Path, hosts: &[Host]) {
    let text: String =
        hosts.iter().filter_map(|host| Some(format!("{} {}\n", host.port, host.pid()?))).collect();
    let fresh = path.with_extension("new");
    if let Err(why) = std::fs::write(&fresh, text).and_then(|()| std::fs::rename(&fresh, path)) {
        eprintln!("{}: {why}", path.display());
    }
}
