//! The workload `search`: writers change indexed hashes, while one client on each node searches them.
//!
//! It has clients of its own, because a search waits for every shard. A shared client would send little to a
//! deposed primary. Each document has one writer, so the order of its acknowledged writes is known.

use super::client::{Client, Failure, Request};
use super::cluster::{Cluster, eventually};
use super::flags::Flags;
use super::load::{RETRY_PAUSE, Shared, perform};
use super::workload::{self, Workload, words};
use crate::history::{Action, Op, Outcome, Run};
use crate::query::{Query, Search};
use capstan_jepsen::resp::Value;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::sleep;

pub(super) const WRITERS: u32 = 3;
/// Longer than the server's own timeout, so that its error is recorded.
pub(super) const SEARCH_TIMEOUT: Duration = Duration::from_secs(11);
const EXTRA_SLOTS_MAX: usize = 24;
/// A serving trace tells two slots apart if they differ modulo this number.
pub(super) const LANES: u16 = 64;
const ROWS_MAX: usize = 10_000;

/// Returns the hash tags of the documents with their slots: those that faults are aimed at, and then more.
pub(super) fn tags(cluster: &Cluster) -> Vec<(String, u16)> {
    let mut extra = workload::tags(EXTRA_SLOTS_MAX);
    extra.retain(|(_, slot)| cluster.tags.iter().all(|(_, used)| used % LANES != slot % LANES));
    [cluster.tags.clone(), extra].concat()
}

/// Creates the index, whose name is also the prefix of its keys. Returns false if the workload is left out.
pub(super) async fn create_index(
    flags: &Flags,
    cluster: &Cluster,
    index: &str,
    run: &mut Run,
) -> Result<bool, String> {
    let is_named = flags.names(Workload::Search);
    let schema = ["id", "NUMERIC", "SORTABLE", "value", "NUMERIC", "parity", "TAG"];
    let create =
        Request::One([words(&["FT.CREATE", index, "PREFIX", "1", index, "SCHEMA"]), words(&schema)].concat());
    let mut client = Client::following(cluster, cluster.options.clone());
    let attempt = async || match client.call(index, &create).await {
        Ok(_) => Ok(None),
        Err(Failure::NoEffect(error) | Failure::Unknown(error)) => match error {
            _ if error.contains("already exists") => Ok(None),
            _ if error.contains("unknown command") => Ok(Some("the target has no FT.CREATE")),
            _ if error.starts_with("NOPERM") => Ok(Some("the user may not create its index")),
            _ => Err(format!("the search index cannot be created: {error}")),
        },
    };
    let obstacle = if !run.target.starts_with("Capstan") {
        Some("it checks promises that only Capstan makes")
    } else if !flags.nodes.is_empty() && !is_named {
        Some("it creates an index, so with --nodes it must be named in --workloads")
    } else {
        eventually(attempt).await?
    };
    if let Some(why) = obstacle.filter(|_| is_named) {
        return Err(format!("the workload search is not available: {why}"));
    }
    run.unavailable.extend(obstacle.map(|why| format!("search: {why}")));
    Ok(obstacle.is_none())
}

pub(super) fn store_command(key: &str, document: i64, value: Option<i64>) -> Vec<String> {
    let Some(value) = value else { return words(&["DEL", key]) };
    let parity = if Query::Odd.matches(value) { "odd" } else { "even" };
    words(&["HSET", key, "id", &document.to_string(), "value", &value.to_string(), "parity", parity])
}

pub(super) fn search_command(index: &str, query: Query) -> Vec<String> {
    let (command, rest) = match query {
        Query::All => ("FT.SEARCH", format!("* SORTBY id RETURN 2 id value LIMIT 0 {ROWS_MAX}")),
        Query::Odd => ("FT.SEARCH", format!("@parity:{{odd}} RETURN 2 id value LIMIT 0 {ROWS_MAX}")),
        Query::Total => ("FT.SEARCH", "* LIMIT 0 0".to_owned()),
        Query::Groups => ("FT.AGGREGATE", "* GROUPBY 2 @id @value REDUCE COUNT 0 AS copies".to_owned()),
    };
    [command, index].into_iter().chain(rest.split(' ')).map(str::to_owned).collect()
}

/// Fills in the result of a search. Returns `None` if the command cannot return this reply.
pub(super) fn interpret(search: &mut Search, reply: &Value) -> Option<()> {
    let (total, rows) = reply.items()?.split_first()?;
    search.total = total.integer()?.try_into().ok()?;
    let is_grouped = search.query == Query::Groups;
    for row in rows.chunks(if is_grouped { 1 } else { 2 }) {
        let fields = row.last()?.items()?;
        let field =
            |name| fields.chunks(2).find(|pair| pair[0].text().as_deref() == Some(name))?.get(1)?.integer();
        let hit = (field("id")?, field("value")?);
        (is_grouped || row[0].text()?.ends_with(&format!(":{}", hit.0))).then_some(())?;
        let copies = if is_grouped { field("copies")?.min(2) } else { 1 };
        search.hits.extend((0..copies).map(|_| hit));
    }
    Some(())
}

/// One writer or searcher.
pub(super) struct Worker {
    pub(super) client: Client,
    pub(super) process: u32,
    pub(super) rng: SmallRng,
    /// The mean time between two operations, in nanoseconds.
    pub(super) interval: u64,
    pub(super) ops: Vec<Op>,
}

impl Worker {
    /// Performs and records an operation, and waits until the next one is due.
    async fn perform(&mut self, key: &str, action: Action, shared: &Shared) -> Outcome {
        let request = workload::request(Workload::Search, key, &action, "");
        let op = Op::new(self.process, (0, 0), Outcome::Ok, key, action);
        let (op, _) = perform(&mut self.client, op, &request, shared.stopwatch).await;
        let (outcome, due) = (op.outcome, op.start + self.rng.random_range(0..=2 * self.interval));
        self.ops.push(op);
        if outcome != Outcome::Ok {
            sleep(2 * RETRY_PAUSE).await;
        }
        while let Some(left) = due.checked_sub(shared.stopwatch.now())
            && !shared.is_over.load(Relaxed)
        {
            sleep(Duration::from_nanos(left).min(RETRY_PAUSE)).await;
        }
        outcome
    }

    /// Creates one document for each tag, and then changes, deletes and recreates them at random.
    pub(super) async fn write(&mut self, index: &str, tags: &[(String, u16)], shared: &Shared) {
        let fresh = || shared.next_value.fetch_add(2, Relaxed);
        let mut documents = Vec::from_iter(tags.iter().map(|_| fresh()));
        let mut unwritten = 0..tags.len();
        while !shared.is_over.load(Relaxed) {
            let (at, deletes) = match unwritten.next() {
                Some(at) => (at, false),
                None => (self.rng.random_range(0..tags.len()), self.rng.random_bool(0.25)),
            };
            let (document, value) =
                (documents[at], (!deletes).then(|| fresh() + self.rng.random_range(0..2)));
            let key = format!("{index}{{{}}}:{document}", tags[at].0);
            if self.perform(&key, Action::Store { document, value }, shared).await == Outcome::Unknown {
                // The write may take effect during any later search, so replace the document.
                while !shared.is_over.load(Relaxed) {
                    if self.perform(&key, Action::Store { document, value: None }, shared).await
                        == Outcome::Ok
                    {
                        break;
                    }
                }
                documents[at] = fresh();
            }
        }
    }

    pub(super) async fn search(&mut self, index: &str, shared: &Shared) {
        while !shared.is_over.load(Relaxed) {
            if self.client.waits_for_promotion() && self.client.connect().await.is_err() {
                sleep(RETRY_PAUSE).await;
                continue;
            }
            let query = [Query::All, Query::Odd, Query::Total, Query::Groups][self.rng.random_range(0..4)];
            self.perform(index, Action::Search(Search { query, ..Search::default() }), shared).await;
        }
    }
}
