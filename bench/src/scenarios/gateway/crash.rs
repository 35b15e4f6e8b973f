//! How long a crashed primary keeps a gateway's client waiting, compared with a cluster client in the same crash.
//!
//! Each round starts a cluster with default settings, and kills one primary's process with SIGKILL while both clients
//! increment a key of its shard. The cluster client, its timeouts and the definition of the wait are those of the
//! figure `worker-killed` of the scenario `failovers`. That client pauses for 50 ms after a failed connection.

use super::{await_gateway, gateway_flag};
use crate::engine::now;
use crate::launch::say;
use crate::report::{Row, Topic};
use crate::scenarios::control::cluster::{Cluster, SHARDS};
use crate::servers::{Configuration, Kind, READY_TIMEOUT, Server};
use crate::stats::median;
use capstan_jepsen::cluster::ClusterClient;
use capstan_jepsen::connection::{CallError, Connection, Options};
use capstan_jepsen::resp::Value;
use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// The beginning of the rows' names.
pub(super) const NAME: &str = "crash";
const TOPIC: Topic = ("crash", "Longest wait of a client when a primary crashes, in ms");
/// How long the clients write before the crash.
const BEFORE_CRASH: Duration = Duration::from_secs(2);
/// A client stops at its first acknowledgement that is this long after the crash.
const AFTER_CRASH: Duration = Duration::from_secs(2);
/// The cluster client abandons a server that has not replied for this long.
const CLUSTER_CLIENT_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest waits in one crash.
#[derive(Debug, Clone, Copy)]
struct Waits {
    gateway_ms: f64,
    cluster_ms: f64,
}

/// Crashes a primary of a new cluster in each round. Adds the first cluster's configuration to `servers`.
pub(super) fn run(kind: &Kind, rounds: usize, servers: &mut Vec<Configuration>) -> io::Result<Vec<Row>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut crashes = Vec::new();
    for round in 0..rounds {
        let cluster = Cluster::start_with(kind, &[&gateway_flag(2 * SHARDS)?])?;
        if round == 0 {
            servers.push(cluster.configuration.clone());
        }
        let [victim, survivor] =
            [round, round + 1].map(|shard| &cluster.primaries[shard % usize::from(SHARDS)]);
        let (gateway, key) = (await_gateway(survivor.address)?, victim.own_key());
        let victim = kind.server_at(victim.address, &cluster.configuration.command)?;
        let waits = runtime.block_on(crash(&victim, &key, survivor.address, gateway))?;
        say(format!(
            "crash {}: the gateway's client waited {:.0} ms, and the cluster client {:.0} ms",
            round + 1,
            waits.gateway_ms,
            waits.cluster_ms
        ));
        crashes.push(waits);
    }
    Ok(rows(&crashes).into())
}

/// Kills `victim` while two clients increment `key`: one through `gateway`, and a cluster client that knows `seed`.
async fn crash(victim: &Server, key: &str, seed: SocketAddr, gateway: SocketAddr) -> io::Result<Waits> {
    let options = Options { reply_timeout: CLUSTER_CLIENT_TIMEOUT, ..Options::default() };
    let mut cluster_client =
        ClusterClient::connect(&[seed.to_string()], options).await.map_err(io::Error::other)?;
    let mut gateway_client = GatewayClient { address: gateway.to_string(), connection: None };
    let (increment, crashed_at) = (["INCR", key], Cell::new(None));
    let (gateway_ms, cluster_ms, ()) = tokio::try_join!(
        longest_wait_ms(&crashed_at, async || gateway_client.call(&increment).await),
        longest_wait_ms(&crashed_at, async || cluster_client.call(key.as_bytes(), &increment).await),
        async {
            tokio::time::sleep(BEFORE_CRASH).await;
            crashed_at.set(Some(now()));
            victim.kill()
        },
    )?;
    Ok(Waits { gateway_ms, cluster_ms })
}

/// A client without cluster support, which connects again as soon as it has lost its connection.
struct GatewayClient {
    address: String,
    connection: Option<Connection>,
}

impl GatewayClient {
    async fn call(&mut self, command: &[&str]) -> Result<Value, CallError> {
        let options = Options { reply_timeout: READY_TIMEOUT, ..Options::default() };
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(&self.address, &options).await?,
        };
        let reply = connection.call(command).await?;
        self.connection = Some(connection);
        Ok(reply)
    }
}

/// Repeats `increment` without a pause, and returns the longest time after the crash without an acknowledgement.
/// `crashed_at` gets the time of the crash, by [`now`].
async fn longest_wait_ms(
    crashed_at: &Cell<Option<u64>>,
    mut increment: impl AsyncFnMut() -> Result<Value, CallError>,
) -> io::Result<f64> {
    let (mut acknowledged_at, mut longest_ns) = (now(), 0);
    loop {
        let (outcome, answered_at) = (increment().await, now());
        if !outcome.as_ref().is_ok_and(|reply| reply.integer().is_some()) {
            if Duration::from_nanos(answered_at - acknowledged_at) > READY_TIMEOUT {
                return Err(io::Error::other(format!(
                    "no write succeeded for {READY_TIMEOUT:?}: {outcome:?}"
                )));
            }
            continue;
        }
        if let Some(crashed_at) = crashed_at.get() {
            longest_ns = longest_ns.max(answered_at - acknowledged_at.max(crashed_at));
            if Duration::from_nanos(answered_at - crashed_at) > AFTER_CRASH {
                return Ok(longest_ns as f64 / 1e6);
            }
        }
        acknowledged_at = answered_at;
    }
}

/// Returns the medians of both waits, and of their difference in each crash.
fn rows(crashes: &[Waits]) -> [Row; 3] {
    let row = |label: &str, pick: fn(&Waits) -> f64| {
        let runs = Vec::from_iter(crashes.iter().map(pick));
        let row = Row::single(format!("{NAME}: {label}"), "ms", median(&runs));
        Row { capstan: runs, ..row }.captioned(TOPIC, label)
    };
    [
        row("gateway's client", |waits| waits.gateway_ms),
        row("cluster client", |waits| waits.cluster_ms),
        row("gateway's client minus cluster client", |waits| waits.gateway_ms - waits.cluster_ms),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn difference_is_the_median_of_the_differences_in_each_crash() {
        let crashes = [(10.0, 50.0), (60.0, 55.0), (70.0, 100.0)]
            .map(|(gateway_ms, cluster_ms)| Waits { gateway_ms, cluster_ms });
        assert_eq!(rows(&crashes).map(|row| row.result), [60.0, 55.0, -30.0]);
    }
}
