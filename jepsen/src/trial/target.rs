//! Starts and forms the cluster of a run, or finds a running one.

use super::cluster::{Admin, Cluster, eventually, parse_nodes};
use super::faults::{Capabilities, Choice, Kind};
use super::flags::{Flags, Product};
use super::sentinel::{self, SENTINELS};
use super::site::{Host, Site};
use super::timing::Timing;
use super::workload::{add_home_tag, tags, words};
use capstan_io::tls::{ClientOptions, Connector};
use capstan_jepsen::connection::Options;
use capstan_jepsen::hosts;
use capstan_jepsen::resp::info_field;
use capstan_proto::env::{Random, RealRandom};
use capstan_proto::level::Level;
use capstan_proto::settings::{NODE_TIMEOUT, SERVE_WITHOUT_META};
use capstan_testkit::ports::PEER_OFFSET;
use capstan_testkit::process::{on_path, run};
use std::fs;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const META_SERVERS: usize = 3;
/// The environment variable that enables disk fault injection in a debug build of Capstan. `DISK_FAULT_FILE`
/// in the data directory names the fault.
const DISK_FAULTS: &str = "CAPSTAN_DISK_AILS";
pub(super) const DISK_FAULT_FILE: &str = "ails";
/// The file in a host's directory that holds the offset of its wall clock.
pub(super) const CLOCK_FILE: &str = "clock";
/// The size of a data directory that is a tmpfs.
pub(super) const DISK_SIZE: &str = "1g";
pub(super) const TRACE_FILE: &str = "serving";

/// The server program, as an absolute path.
pub(super) fn program(flags: &Flags) -> Result<PathBuf, String> {
    let name = flags.program.clone().unwrap_or_else(|| match flags.target {
        Product::Capstan => "capstan".into(),
        Product::Redis => "redis-server".into(),
        Product::Valkey => "valkey-server".into(),
    });
    let found = match name.components().count() {
        1 => {
            let beside = std::env::current_exe().ok().map(|own| own.with_file_name(&name));
            beside.filter(|file| file.is_file()).or_else(|| on_path(&name))
        }
        _ => Some(name.clone()).filter(|file| file.is_file()),
    };
    found
        .and_then(|file| std::path::absolute(file).ok())
        .ok_or(format!("{} was not found; name the server with --program", name.display()))
}

fn faketime() -> Option<String> {
    let dirs =
        [format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH), "/usr/lib64".into(), "/usr/lib".into()];
    dirs.into_iter().map(|dir| dir + "/faketime/libfaketimeMT.so.1").find(|file| Path::new(file).exists())
}

/// Whether a server starts under libfaketime; with some allocators it hangs.
fn runs_under_faketime(program: &Path) -> bool {
    let Some(library) = faketime() else { return false };
    let script = r#"mount -t tmpfs tmpfs /dev/shm && exec timeout -s KILL 5 env LD_PRELOAD="$0" FAKETIME=+0 "$1" --version"#;
    run(Command::new("unshare").args(["--mount", "sh", "-c", script, &library]).arg(program)).is_ok()
}

pub(super) fn means(flags: &Flags, program: &Path, dir: &Path) -> Capabilities {
    let may_step_clock =
        flags.faults.iter().any(|choice| [Choice::All, Choice::One(Kind::Clock)].contains(choice));
    // libfaketime leaves files in /dev/shm, so each host needs its own, which would hide a directory there.
    let can_hide_files = hosts::is_isolated() && !dir.starts_with("/dev/shm");
    let is_capstan = flags.target == Product::Capstan;
    let knows_disk_faults = || run(Command::new("grep").args(["-qF", DISK_FAULTS]).arg(program)).is_ok();
    Capabilities {
        is_capstan,
        is_plain: flags.plain,
        has_namespaces: hosts::is_isolated(),
        has_disk_faults: is_capstan && knows_disk_faults(),
        has_faketime: may_step_clock && !is_capstan && can_hide_files && runs_under_faketime(program),
        has_witnesses: is_capstan,
        shards: flags.shards(),
        replicas_max: flags.replicas().0 + flags.replicas().1,
    }
}

/// A cluster that somebody else runs.
pub(super) async fn find(flags: &Flags) -> Result<Cluster, String> {
    let auth = std::env::var("CAPSTAN_JEPSEN_PASSWORD").ok().map(|password| (flags.user.clone(), password));
    if auth.is_none() && flags.user != "default" {
        return Err("--user needs a password; put it into CAPSTAN_JEPSEN_PASSWORD".to_owned());
    }
    let (ca, cert, key) = (flags.cacert.clone(), flags.cert.clone(), flags.key.clone());
    let trust = ClientOptions { ca, cert, key, server_name: flags.sni.clone(), insecure: false };
    let tls = flags.tls.then(|| Connector::new(&trust)).transpose().map_err(|why| why.to_string())?;
    let mut cluster = Cluster {
        nodes: Vec::new(),
        sentinels: Vec::new(),
        gateways: Vec::new(),
        options: Options { auth, tls, ..Options::default() },
        admin: None,
        shards: 0,
        tags: Vec::new(),
    };
    let mut last = String::new();
    for seed in &flags.nodes {
        match cluster.text(seed, &["CLUSTER", "NODES"]).await {
            Err(why) => last = why,
            Ok(text) => {
                let nodes: Vec<_> =
                    parse_nodes(&text).into_iter().filter(|node| !node.is_suspected).collect();
                cluster.tags =
                    tags(2 * nodes.iter().filter(|node| node.follows.is_none()).count().clamp(1, 16));
                // A node that has met no other does not know its own address.
                cluster.nodes = nodes
                    .into_iter()
                    .map(|node| if node.address.starts_with(':') { seed.clone() } else { node.address })
                    .collect();
                if !cluster.nodes.is_empty() {
                    return Ok(cluster);
                }
                last = format!("{seed} knows no working node");
            }
        }
    }
    Err(format!("no cluster was found at --nodes: {last}"))
}

/// The product and its version, by its own word.
pub(super) async fn version(cluster: &Cluster) -> Result<String, String> {
    let info = cluster.text(cluster.nodes.first().ok_or("there is no node")?, &["INFO", "server"]).await?;
    let fields = [("Capstan", "capstan_version"), ("Valkey", "valkey_version"), ("Redis", "redis_version")];
    let named = fields.iter().find_map(|(name, field)| Some(format!("{name} {}", info_field(&info, field)?)));
    Ok(named.unwrap_or_else(|| "an unknown server".to_owned()))
}

fn token() -> String {
    (0..4).fold(String::new(), |text, _| text + &format!("{:016x}", RealRandom.u64()))
}

/// Strict mode survives a power loss of every host only with `appendfsync always`, so such a run has it,
/// unless it names another value.
pub(super) fn with_needed_settings(flags: &Flags, kinds: &[Kind]) -> Flags {
    let mut flags = flags.clone();
    let is_given = flags.setting.iter().chain(&flags.node_setting).any(|(name, _)| name == "appendfsync");
    if flags.is_strict() && kinds.contains(&Kind::PowerLoss) && !is_given {
        flags.node_setting.push(("appendfsync".to_owned(), "always".to_owned()));
    }
    flags
}

fn node_count(flags: &Flags) -> usize {
    let (replicas, more) = flags.replicas();
    usize::from(flags.shards()) * (replicas + 1) + more
}

fn sentinel_port_count(flags: &Flags, means: Capabilities) -> usize {
    if flags.plain && means.is_capstan { node_count(flags) } else { 0 }
}

/// Returns the names of a cluster's hosts, data nodes first.
pub(super) fn host_names(flags: &Flags, means: Capabilities) -> Vec<String> {
    let metas = (1..=META_SERVERS).filter(|_| means.is_capstan).map(|number| format!("meta-{number}"));
    let sentinels = (1..=SENTINELS)
        .filter(|_| flags.plain && !means.is_capstan)
        .map(|number| format!("sentinel-{number}"));
    (1..=node_count(flags)).map(|number| format!("node-{number}")).chain(metas).chain(sentinels).collect()
}

/// Starts all servers. The data nodes are the first hosts.
pub(super) fn start(
    flags: &Flags,
    means: Capabilities,
    kinds: &[Kind],
    dir: &Path,
) -> io::Result<(Site, Cluster)> {
    let program = program(flags).map_err(io::Error::other)?;
    let (sentinels, gateways) =
        (sentinel_port_count(flags, means), if flags.gateway { node_count(flags) } else { 0 });
    let mut site = Site::new(host_names(flags, means), program, dir, flags.port, sentinels, gateways)?;
    let hosts = 0..site.hosts.len();
    let cluster = start_on(flags, means, kinds, &mut site, hosts, dir)?;
    Ok((site, cluster))
}

/// Starts a cluster's servers on `hosts`, which correspond to [`host_names`].
pub(super) fn start_on(
    flags: &Flags,
    means: Capabilities,
    kinds: &[Kind],
    site: &mut Site,
    hosts: Range<usize>,
    dir: &Path,
) -> io::Result<Cluster> {
    let program = program(flags).map_err(io::Error::other)?;
    let (shards, sentinel_ports) = (usize::from(flags.shards()), sentinel_port_count(flags, means));
    let (nodes, others) = site.hosts[hosts.clone()].split_at_mut(node_count(flags));
    let addresses = nodes.iter().map(Host::address).collect();
    let mut cluster = Cluster {
        nodes: addresses,
        sentinels: nodes[..sentinel_ports]
            .iter()
            .map(|node| format!("{}:{}", node.ip, node.sentinel_port))
            .collect(),
        gateways: nodes
            .iter()
            .filter(|_| flags.gateway)
            .map(|node| format!("{}:{}", node.ip, node.gateway_port))
            .collect(),
        options: Options::default(),
        admin: None,
        shards,
        tags: tags(2 * shards),
    };
    if flags.has_pinned_database() {
        add_home_tag(&mut cluster.tags);
    }
    let mut shared = Vec::new();
    if means.is_capstan {
        shared = prepare_meta_group(others, dir)?;
        cluster.admin = Some(Admin { program, options: shared.clone() });
        // Beyond loopback a node needs a password.
        cluster.options.auth = means.has_namespaces.then(|| ("default".to_owned(), token()));
    } else if flags.plain {
        cluster.sentinels = prepare_sentinels(flags, nodes, others)?;
    }
    for node in nodes {
        node.arguments.extend(node_arguments(flags, node, &shared));
        node.env.extend(
            cluster
                .options
                .auth
                .iter()
                .map(|(_, password)| ("CAPSTAN_REQUIREPASS".to_owned(), password.clone())),
        );
        prepare_faults(node, means, kinds)?;
    }
    for at in hosts.rev() {
        site.hosts[at].env.extend(flags.env.iter().cloned());
        site.start(at)?;
    }
    Ok(cluster)
}

/// Gives Redis or Valkey servers and their Sentinels configuration files, with the first node as the primary.
/// Returns the addresses of the Sentinels.
fn prepare_sentinels(flags: &Flags, nodes: &mut [Host], sentinels: &mut [Host]) -> io::Result<Vec<String>> {
    for at in 0..nodes.len() {
        nodes[at].arguments = vec![sentinel::prepare_node(&nodes[at], &nodes[0])?];
    }
    for host in &mut *sentinels {
        host.arguments = sentinel::prepare_process(flags, host, &nodes[0])?;
    }
    Ok(sentinels.iter().map(Host::address).collect())
}

/// Writes the cluster secret and gives the meta servers their arguments. Returns the options that lead others
/// to them.
fn prepare_meta_group(metas: &mut [Host], dir: &Path) -> io::Result<Vec<String>> {
    let secret = dir.join("secret");
    fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&secret)?
        .write_all(token().as_bytes())?;
    let secret = secret.display().to_string();
    let peers: Vec<String> =
        (1..).zip(&*metas).map(|(id, meta)| format!("{id}@{}", meta.address())).collect();
    for (id, meta) in (1..).zip(&mut *metas) {
        let place = format!(
            "meta --id {id} --bind {} --port {} --announce {} --peers {}",
            meta.ip,
            meta.listen_port,
            meta.address(),
            peers.join(",")
        );
        meta.arguments = place.split(' ').map(String::from).collect();
        meta.arguments.extend(words(&[
            "--secret-file",
            &secret,
            "--dir",
            &meta.data().display().to_string(),
        ]));
    }
    Ok(words(&[
        "--secret-file",
        &secret,
        "--meta",
        &metas.iter().map(Host::address).collect::<Vec<_>>().join(","),
    ]))
}

fn node_arguments(flags: &Flags, node: &Host, shared: &[String]) -> Vec<String> {
    let mut settings = vec![
        ("bind", node.ip.to_string()),
        ("port", node.listen_port.to_string()),
        ("dir", node.data().display().to_string()),
        ("cluster-announce-ip", node.ip.to_string()),
        ("cluster-announce-port", node.port.to_string()),
        ("cluster-announce-bus-port", (node.port + PEER_OFFSET).to_string()),
        ("appendonly", "yes".to_owned()),
    ];
    let mut given = flags.node_setting.clone();
    let mut arguments = Vec::new();
    if flags.target == Product::Capstan {
        arguments = [&["node".to_owned()], shared].concat();
        settings.push(("trace-serving", node.dir.join(TRACE_FILE).display().to_string()));
        settings.extend(flags.gateway.then(|| ("gateway-port", node.gateway_port.to_string())));
        if flags.plain {
            arguments.push("--plain".to_owned());
            settings.push(("sentinel-port", node.sentinel_port.to_string()));
        }
    } else {
        let fixed = [
            ("cluster-enabled", if flags.plain { "no" } else { "yes" }),
            ("protected-mode", "no"),
            ("save", ""),
            ("repl-diskless-sync-delay", "0"),
        ];
        settings.extend(fixed.map(|(name, value)| (name, value.to_owned())));
        settings.push(("cluster-node-timeout", flags.node_timeout_ms().to_string()));
        if flags.plain {
            settings.push(("replica-announce-ip", node.ip.to_string()));
            settings.push(("replica-announce-port", node.port.to_string()));
        }
        // The default of 10 s exceeds the short node timeout, and replicas would think their data too old.
        settings.push(("repl-ping-replica-period", "1".to_owned()));
        given.extend(flags.setting.iter().cloned());
    }
    settings.retain(|(name, _)| !given.iter().any(|(other, _)| other == name));
    let all = settings.into_iter().map(|(name, value)| (name.to_owned(), value)).chain(given);
    arguments.extend(all.flat_map(|(name, value)| [format!("--{name}"), value]));
    arguments
}

/// Gives a node the disk and the clock that the chosen faults need.
fn prepare_faults(node: &mut Host, means: Capabilities, kinds: &[Kind]) -> io::Result<()> {
    let needs_disk =
        [Kind::DiskFull, Kind::DiskSlow, Kind::PowerLoss].iter().any(|kind| kinds.contains(kind));
    if needs_disk && means.has_disk_faults {
        node.env.push((DISK_FAULTS.to_owned(), DISK_FAULT_FILE.to_owned()));
    } else if needs_disk && means.has_namespaces {
        run(Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={DISK_SIZE}"), "tmpfs"])
            .arg(node.data()))?;
    }
    if let Some(library) = faketime().filter(|_| kinds.contains(&Kind::Clock)) {
        let file = node.dir.join(CLOCK_FILE);
        fs::write(&file, "+0\n")?;
        let file = file.display().to_string();
        let env = [
            ("LD_PRELOAD", &*library),
            ("FAKETIME_TIMESTAMP_FILE", &file),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ];
        node.env.extend(env.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    Ok(())
}

/// Makes one cluster of the servers, and returns its timeouts.
pub(super) async fn form(flags: &Flags, site: &mut Site, cluster: &Cluster) -> Result<Timing, String> {
    for node in &cluster.nodes {
        let answers = async || match site.exited().first().map(|at| &site.hosts[*at]) {
            Some(host) => {
                Ok(Err(format!("{} has exited; see {}", host.name, host.dir.join("log").display())))
            }
            None => cluster.call(node, &["PING"]).await.map(Ok),
        };
        eventually(answers).await??;
    }
    let timing = match &cluster.admin {
        Some(admin) => form_capstan(flags, admin, cluster).await?,
        // The configuration files have formed the group.
        None if flags.plain => Timing::of_redis(flags),
        None => cluster.form_redis().await.map(|()| Timing::of_redis(flags))?,
    };
    eventually(async || cluster.health().await).await.map(|_| timing)
}

async fn form_capstan(flags: &Flags, admin: &Admin, cluster: &Cluster) -> Result<Timing, String> {
    let replicas = flags.replicas().0.to_string();
    let (even, more) = cluster.nodes.split_at(cluster.nodes.len() - flags.replicas().1);
    let shape = if flags.plain { vec!["--plain"] } else { vec!["--replicas", &replicas] };
    let create: Vec<&str> =
        ["create", "--yes"].into_iter().chain(shape).chain(even.iter().map(String::as_str)).collect();
    eventually(async || admin.run(&create).await).await?;
    for node in more {
        eventually(async || admin.run(&["add-node", node, "--shard", "1"]).await).await?;
    }
    // New settings and short leases need the newest feature level, which the group reaches by itself.
    let is_raised = async || {
        let status: serde_json::Value = admin.json(&["status"]).await?;
        let level = status["feature_level"]["level"].as_u64().and_then(|level| u32::try_from(level).ok());
        level
            .map(Level)
            .filter(|level| *level > Level::FIRST)
            .ok_or("the feature level is still 1".to_owned())
    };
    let level = eventually(is_raised).await?;
    if flags.node_timeout.is_some() || level < Level::SHORT_LEASES {
        let timeout = flags.node_timeout_ms().to_string();
        eventually(async || admin.run(&["settings", "set", NODE_TIMEOUT, &timeout]).await).await?;
    }
    for (name, value) in &flags.setting {
        admin.run(&["settings", "set", name, value]).await?;
    }
    let settings: Vec<serde_json::Value> = eventually(async || admin.json(&["settings"]).await).await?;
    let value = |name: &str| settings.iter().find(|row| row["name"] == name)?["value"].as_str();
    let lease_ms = value(NODE_TIMEOUT).and_then(|text| text.parse().ok());
    let lease_ms = lease_ms.ok_or(format!("`capstan settings` shows no {NODE_TIMEOUT}"))?;
    Ok(Timing::of_capstan(level, lease_ms, value(SERVE_WITHOUT_META)))
}
