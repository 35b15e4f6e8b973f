//! Asks primaries directly whether they serve, for `status` and `check`. The meta group cannot know that
//! about a primary that has no grant.

use crate::admin::client::{AskError, Client, Patience};
use crate::admin::client_port::{ClientPort, NodeCredentials, NodeError};
use crate::admin::stale;
use crate::admin::view::View;
use crate::admin::witnesses::MEANWHILE;
use crate::args::monitoring::DataNodeOptions;
use crate::args::options::AdminOptions;
use crate::output::{self, Ended};
use capstan_proto::refusal::{Refusal, Refusals};
use capstan_proto::topology::ShardRow;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a node may take to accept a connection and answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of nodes that are asked at a time.
const CONCURRENT_MAX: usize = 128;

/// What a primary serves under.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum LeaseSource {
    Grant,
    Promises,
    None,
    /// The node has not answered, or its release does not say.
    Unknown,
}

/// A primary's own account of its lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct PrimaryLease {
    address: String,
    /// The shard's number, or `None` if no meta server has answered.
    shard: Option<u32>,
    lease_source: LeaseSource,
    /// How long it has been serving without a grant.
    on_promises_ms: u64,
    /// Why `lease_source` is unknown. Empty if it is known.
    error: String,
    /// `None` if the node has not answered, or its release does not say.
    #[serde(skip)]
    refusals: Option<Refusals>,
}

impl PrimaryLease {
    fn from_info(address: String, shard: Option<u32>, info: Result<String, NodeError>) -> Self {
        let field = |name: &str| info_field(info.as_ref().ok()?, name);
        let (lease_source, error) = match (field("capstan_lease_source"), &info) {
            (Some("grant"), _) => (LeaseSource::Grant, String::new()),
            (Some("promises"), _) => (LeaseSource::Promises, String::new()),
            (Some("none"), _) => (LeaseSource::None, String::new()),
            (_, Ok(_)) => (LeaseSource::Unknown, format!("node {address} does not report its lease")),
            (_, Err(why @ (NodeError::Password { .. } | NodeError::LoginRefused { .. }))) => {
                let remedy = "As another user, send it INFO cluster and read capstan_lease_source";
                (LeaseSource::Unknown, format!("{why}. {remedy}"))
            }
            (_, Err(why)) => (LeaseSource::Unknown, why.to_string()),
        };
        let on_promises_ms = field("capstan_on_promises_ms").and_then(|ms| ms.parse().ok()).unwrap_or(0);
        let refusals = field("capstan_refusals").map(Refusals::from_names);
        Self { address, shard, lease_source, on_promises_ms, error, refusals }
    }

    /// Returns whether the primary serves, or `None` if it has not said.
    const fn is_serving(&self) -> Option<bool> {
        match self.lease_source {
            LeaseSource::Grant | LeaseSource::Promises => Some(true),
            LeaseSource::None => Some(false),
            LeaseSource::Unknown => None,
        }
    }

    /// Returns the name and the text of this primary's row in the text output.
    pub(super) fn row(&self) -> (&'static str, String) {
        let Self { address, error, .. } = self;
        let text = match self.lease_source {
            LeaseSource::Grant => format!("{address} is serving under a grant"),
            LeaseSource::Promises => {
                format!(
                    "{address} has been serving on promises for {}",
                    output::duration(self.on_promises_ms)
                )
            }
            LeaseSource::None => format!("{address} is not serving"),
            LeaseSource::Unknown => format!("unknown; {error}"),
        };
        let refusals = self.refusals.filter(|_| self.is_serving() == Some(true)).unwrap_or_default();
        let errors = Vec::from_iter(refusals.iter().map(Refusal::error)).join(", ");
        let text = if errors.is_empty() { text } else { format!("{text}, but refuses clients ({errors})") };
        ("primary", self.shard.map(|number| format!("shard {number}: ")).unwrap_or_default() + &text)
    }
}

/// Creates the client of `status` or `check`. With `--node`, it does not wait for silent meta servers.
pub(super) fn connect(options: &AdminOptions, data_nodes: &DataNodeOptions) -> Result<Client, Ended> {
    let client = stale::connect(options)?;
    Ok(if data_nodes.nodes.is_empty() {
        client
    } else {
        client.with_patience(Patience::RestOfElectionUnlessSilent)
    })
}

fn credentials(client: &Client, options: &DataNodeOptions) -> NodeCredentials {
    NodeCredentials::with_password(client, options.password.requirepass.clone())
}

/// Asks the primaries of which the meta group cannot tell whether they serve, and records their answers in
/// `view`.
pub(super) async fn ask(client: &Client, options: &DataNodeOptions, view: &mut View) -> Vec<PrimaryLease> {
    let is_in_doubt = |shard: &&ShardRow| {
        // A new meta leader will soon know more.
        let is_awaited = view.leader_is_new && !view.reports.contains_key(&shard.primary);
        view.stale.is_some()
            || view.may_be_serving(shard) && !is_awaited && !view.topology.runs_of(shard.id).is_empty()
    };
    let shards = Vec::from_iter(view.shards().into_iter().filter(is_in_doubt));
    let ports = shards.iter().map(|shard| (ClientPort::of(view, shard.primary), Some(shard.number)));
    let ports = Vec::from_iter(ports);
    let primaries = BTreeMap::from_iter(shards.iter().map(|shard| (shard.number, shard.primary)));
    let leases = ask_all(&credentials(client, options), &ports).await;
    let answer = |lease: &PrimaryLease| Some((*primaries.get(&lease.shard?)?, lease.is_serving()?));
    view.says_serving = leases.iter().filter_map(answer).collect();
    let refusals = |lease: &PrimaryLease| Some((*primaries.get(&lease.shard?)?, lease.refusals?));
    view.says_refusing = leases.iter().filter_map(refusals).collect();
    leases
}

async fn ask_all(credentials: &NodeCredentials, ports: &[(ClientPort, Option<u32>)]) -> Vec<PrimaryLease> {
    let mut leases = Vec::new();
    for some in ports.chunks(CONCURRENT_MAX) {
        let start = |(port, shard): (ClientPort, Option<u32>)| {
            let credentials = credentials.clone();
            tokio::spawn(async move {
                let info = credentials.ask(&port, &[b"INFO", b"cluster"], ANSWER_TIMEOUT).await;
                PrimaryLease::from_info(port.name, shard, info)
            })
        };
        let tasks = Vec::from_iter(some.iter().cloned().map(start));
        for task in tasks {
            leases.extend(task.await.ok());
        }
    }
    leases
}

/// Asks all primaries that the first answering node of `seeds` knows. Fails with the last error if none
/// answers.
async fn ask_through(credentials: &NodeCredentials, seeds: &[String]) -> Result<Vec<PrimaryLease>, String> {
    let mut failure = String::new();
    for seed in seeds {
        match primaries_known_to(credentials, seed).await {
            Ok(primaries) => {
                let ports = primaries.iter().map(|address| (ClientPort::at(address), None));
                return Ok(ask_all(credentials, &Vec::from_iter(ports)).await);
            }
            Err(why) => failure = why.to_string(),
        }
    }
    Err(failure)
}

async fn primaries_known_to(credentials: &NodeCredentials, seed: &str) -> Result<Vec<String>, NodeError> {
    let port = ClientPort::at(seed);
    match credentials.ask(&port, &[b"CLUSTER", b"NODES"], ANSWER_TIMEOUT).await {
        Err(why) if why.is_from_plain_node() => {
            let info = credentials.ask(&port, &[b"INFO", b"replication"], ANSWER_TIMEOUT).await?;
            let primary = info_field(&info, "master_host").zip(info_field(&info, "master_port"));
            // A node that knows no primary reports port 0.
            let primary = primary.filter(|(_, port)| *port != "0");
            Ok(vec![primary.map_or_else(|| seed.to_owned(), |(host, port)| joined(host, port))])
        }
        nodes => Ok(primaries_in(&nodes?)),
    }
}

fn info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

fn joined(host: &str, port: &str) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the sorted addresses of the primaries with slots in a reply to CLUSTER NODES.
fn primaries_in(nodes: &str) -> Vec<String> {
    let primary = |line: &str| {
        let fields = Vec::from_iter(line.split(' '));
        let [_, address, flags, _, _, _, _, _, _slots, ..] = fields[..] else { return None };
        let (host, port) = address.split('@').next()?.rsplit_once(':')?;
        flags.split(',').any(|flag| flag == "master").then(|| joined(host, port))
    };
    let mut addresses = Vec::from_iter(nodes.lines().filter_map(primary));
    addresses.sort();
    addresses
}

/// The failure of `status` or `check` to get a report from the meta group.
pub(super) struct NoReport {
    /// The subcommand's result.
    pub(super) ended: Ended,
    /// Whether the meta servers run, but have refused the request or the login.
    pub(super) is_refusal: bool,
    /// The answers of the primaries that were found through `--node`.
    primaries: Vec<PrimaryLease>,
}

impl NoReport {
    /// Explains `error`. If no meta server has answered, asks the primaries that `--node` leads to.
    pub(super) async fn of(error: AskError, client: &Client, options: &DataNodeOptions) -> Self {
        if !matches!(error, AskError::Unreachable { .. }) {
            let is_refusal = matches!(error, AskError::Refused(_));
            return Self { ended: error.into(), is_refusal, primaries: Vec::new() };
        }
        let (primaries, hint) = match ask_through(&credentials(client, options), &options.nodes).await {
            Ok(primaries) => (primaries, String::new()),
            Err(_) if options.nodes.is_empty() => {
                (Vec::new(), ". To ask them, name any data node with --node HOST:PORT".to_owned())
            }
            Err(why) => (Vec::new(), format!(". They were not asked: {why}")),
        };
        let message = format!(
            "{error}. If the meta group is down, shards may be serving on promises; {MEANWHILE}{hint}"
        );
        Self { ended: Ended::refused(message), is_refusal: false, primaries }
    }

    /// Returns one line for each primary that was asked.
    pub(super) fn lines(&self) -> Vec<String> {
        match self.primaries.is_empty() {
            true => Vec::new(),
            false => output::lay_out_pairs(self.primaries.iter().map(PrimaryLease::row)),
        }
    }

    /// Prints the answers of the primaries, if there are any, and returns the subcommand's result.
    pub(super) fn print(self, json: bool) -> Ended {
        if !json {
            self.lines().iter().for_each(output::line);
        } else if !self.primaries.is_empty() {
            output::json(&serde_json::json!({ "primaries": self.primaries }));
        }
        self.ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_primaries_with_slots_are_asked() {
        let nodes = "a 10.0.0.2:7000@17000,two myself,master - 0 0 1 connected 0-99 200\n\
                     b 10.0.0.3:7000@17000 slave a 0 0 1 connected\n\
                     c 10.0.0.4:7000@17000 master,fail - 0 0 2 disconnected\n\
                     d ::1:7001@17001 master - 0 0 3 connected 100-199\n\
                     garbage\n";
        assert_eq!(primaries_in(nodes), ["10.0.0.2:7000", "[::1]:7001"]);
    }

    #[test]
    fn info_says_whether_and_for_how_long_a_primary_serves_on_promises() {
        let text = |info| PrimaryLease::from_info("a:1".to_owned(), Some(2), info).row().1;
        let info = |source| Ok(format!("capstan_lease_source:{source}\r\ncapstan_on_promises_ms:7000\r\n"));
        assert_eq!(text(info("promises")), "shard 2: a:1 has been serving on promises for 7.0 s");
        assert_eq!(text(info("grant")), "shard 2: a:1 is serving under a grant");
        assert_eq!(text(info("none")), "shard 2: a:1 is not serving");
        let full = text(info("grant\r\ncapstan_refusals:out-of-memory"));
        assert_eq!(full, "shard 2: a:1 is serving under a grant, but refuses clients (OOM)");
        assert_eq!(text(Ok(String::new())), "shard 2: unknown; node a:1 does not report its lease");
        assert!(text(Err(NodeError::Password { at: "a:1".to_owned() })).contains("CAPSTAN_REQUIREPASS"));
        let refused = text(Err(NodeError::LoginRefused { at: "a:1".to_owned() }));
        assert!(refused.contains("that user is off") && refused.contains("As another user"), "{refused}");
    }
}
