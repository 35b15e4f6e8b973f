//! A group without cluster support, as Sentinel shows it: its primary, its health, and the requested
//! failover. It is a plain group of Capstan, or Redis or Valkey with Sentinel processes.

use super::cluster::{Cluster, Node, eventually};
use super::flags::Flags;
use super::site::Host;
use super::workload::words;
use crate::facts;
use capstan_jepsen::connection::Options;
use capstan_jepsen::resp::{Value, info_field};
use capstan_proto::slot::SLOTS;
use std::time::Duration;
use std::{fs, io};
use tokio::time::timeout;

const PRIMARY_NAME: &str = "mymaster";
/// The number of Sentinel processes beside Redis or Valkey, and how many must agree that the primary is down.
pub(super) const SENTINELS: usize = 3;
const QUORUM: usize = SENTINELS / 2 + 1;
/// Sentinel's `failover-timeout`. With the default of 3 minutes, a run would wait 6 minutes for its second
/// failover.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The flags of an instance that a healthy group does not have.
const UNHEALTHY_FLAGS: [&str; 4] = ["s_down", "o_down", "disconnected", "failover_in_progress"];

/// Asks `sentinel` for the address of the primary.
pub(super) async fn look_up(sentinel: &str, options: &Options) -> Result<String, String> {
    let reply = facts::call(sentinel, options, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", PRIMARY_NAME]).await;
    let reply = reply.map_err(|why| why.to_string())?;
    match &Vec::from_iter(reply.items().unwrap_or_default().iter().filter_map(Value::text))[..] {
        [host, port] => Ok(format!("{host}:{port}")),
        _ => Err(format!("{sentinel} names no primary: {}", reply.error().unwrap_or_default())),
    }
}

/// Writes the configuration file of a Sentinel process that watches `primary`, and returns its arguments.
pub(super) fn prepare_process(flags: &Flags, host: &Host, primary: &Host) -> io::Result<Vec<String>> {
    let settings = [
        format!("bind {}", host.ip),
        format!("port {}", host.listen_port),
        "protected-mode no".to_owned(),
        format!("sentinel announce-ip {}", host.ip),
        format!("sentinel announce-port {}", host.port),
        format!("sentinel monitor {PRIMARY_NAME} {} {} {QUORUM}", primary.ip, primary.port),
        format!("sentinel down-after-milliseconds {PRIMARY_NAME} {}", flags.node_timeout_ms()),
        format!("sentinel failover-timeout {PRIMARY_NAME} {}", FAILOVER_TIMEOUT.as_millis()),
    ];
    Ok(words(&[&write_config(host, &settings.join("\n"))?, "--sentinel"]))
}

/// Writes the file in which Sentinel has a Redis or Valkey store its role, and returns its path.
pub(super) fn prepare_node(host: &Host, primary: &Host) -> io::Result<String> {
    let role = if host.name == primary.name {
        "no one".to_owned()
    } else {
        format!("{} {}", primary.ip, primary.port)
    };
    write_config(host, &format!("replicaof {role}"))
}

fn write_config(host: &Host, text: &str) -> io::Result<String> {
    let path = host.dir.join("redis.conf");
    fs::write(&path, format!("{text}\n")).map(|()| path.display().to_string())
}

impl Cluster {
    /// Like `health`, for a group without cluster support. The primary owns all slots.
    pub(super) async fn plain_health(&self) -> Result<Vec<Node>, String> {
        let primary = look_up(self.sentinels.first().ok_or("there is no Sentinel")?, &self.options).await?;
        let mut nodes = Vec::new();
        for address in &self.nodes {
            let info = self.text(address, &["INFO", "replication"]).await?;
            let field = |name| info_field(&info, name).unwrap_or_default();
            let is_primary = *address == primary;
            let is_linked = match is_primary {
                true => facts::following(&info) == Some(self.nodes.len() - 1),
                false => {
                    field("master_link_status") == "up"
                        && format!("{}:{}", field("master_host"), field("master_port")) == primary
                }
            };
            if !is_linked {
                return Err(format!("{address} is not in sync with the group of {primary}"));
            }
            let (follows, slots) =
                if is_primary { (None, vec![(0, SLOTS - 1)]) } else { (Some(primary.clone()), Vec::new()) };
            nodes.push(Node {
                id: address.clone(),
                address: address.clone(),
                follows,
                is_suspected: false,
                slots,
            });
        }
        for sentinel in &self.sentinels {
            self.check_sentinel(sentinel, &primary).await?;
        }
        Ok(nodes)
    }

    /// Checks that `sentinel` names `primary`, and takes every server and every other Sentinel for healthy.
    async fn check_sentinel(&self, sentinel: &str, primary: &str) -> Result<(), String> {
        let mut rows = vec![self.call(sentinel, &["SENTINEL", "MASTER", PRIMARY_NAME]).await?];
        for kind in ["REPLICAS", "SENTINELS"] {
            let reply = self.call(sentinel, &["SENTINEL", kind, PRIMARY_NAME]).await?;
            rows.extend(reply.items().unwrap_or_default().iter().cloned());
        }
        for row in &rows {
            let fields = Vec::from_iter(row.items().unwrap_or_default().iter().filter_map(Value::text));
            let is_bad = |field: &&[String; 2]| match field[0].as_str() {
                "flags" => field[1].split(',').any(|flag| UNHEALTHY_FLAGS.contains(&flag)),
                "master-link-status" => field[1] != "ok",
                _ => false,
            };
            if let Some(field) = fields.as_chunks::<2>().0.iter().find(is_bad) {
                return Err(format!("the Sentinel {sentinel} shows {} for {}", field.join(" "), fields[1]));
            }
        }
        let is_complete = rows.len() == self.nodes.len() + self.sentinels.len() - 1;
        match is_complete && look_up(sentinel, &self.options).await? == primary {
            true => Ok(()),
            false => Err(format!("the Sentinel {sentinel} misses a server or disagrees with the others")),
        }
    }

    /// Sends SENTINEL FAILOVER, and waits until the Sentinel names another primary than `primary`.
    pub(super) async fn request_failover(&self, primary: &str) -> Result<(), String> {
        // In Capstan a Sentinel is part of the node with the same index, and a fault may hit the primary.
        let mut sentinels = self.sentinels.iter().zip(&self.nodes);
        let (sentinel, _) = sentinels.find(|(_, node)| *node != primary).ok_or("there is no replica")?;
        self.call(sentinel, &["SENTINEL", "FAILOVER", PRIMARY_NAME]).await?;
        let has_changed = async || {
            let named = look_up(sentinel, &self.options).await?;
            (named != primary).then_some(()).ok_or_else(String::new)
        };
        timeout(2 * FAILOVER_TIMEOUT, eventually(has_changed)).await.map_err(|_| "no replica took over")?
    }
}
