//! Keeps the wanted number of meta servers, and replaces those that are gone.
//!
//! Only a leader with a quorum plans. A new server copies the state as a learner before it votes, and takes
//! the place of the old one in a single change, so the old one need not have stopped.
//!
//! A server whose address has the same host as data nodes that all retire is likely to stop with them, so it
//! is the first to be removed, and is replaced if there is a spare.

use super::round::{Round, announced_hosts};
use super::{Facts, ServerFacts, Step, Task, voters};
use crate::planner::placement::Overlap;
use capstan_proto::topology::{FailureDomain, Location};
use std::collections::BTreeSet;
use std::time::Duration;

/// A server that can become a voter: a learner that answers, or a spare.
struct Candidate<'a> {
    address: &'a str,
    domain: FailureDomain<'a>,
    /// Whether an earlier step has begun to add it.
    is_partly_added: bool,
}

/// The announced hosts whose data nodes all retire.
struct RetiringHosts<'a>(BTreeSet<&'a str>);

impl<'a> RetiringHosts<'a> {
    fn of(round: &Round<'a>) -> Self {
        let (retiring, staying): (Vec<_>, Vec<_>) =
            round.topology.nodes.values().filter(|row| !row.dead).partition(|row| round.is_retiring(row));
        let mut hosts = BTreeSet::from_iter(retiring.into_iter().flat_map(announced_hosts));
        for host in staying.into_iter().flat_map(announced_hosts) {
            hosts.remove(host);
        }
        Self(hosts)
    }

    /// Returns the host of `address` if it retires.
    fn find(&self, address: &str) -> Option<&'a str> {
        self.0.get(Location::default().domain_at(address).host).copied()
    }
}

fn domain(server: &ServerFacts) -> FailureDomain<'_> {
    server.location.domain_at(&server.address)
}

fn candidates(facts: &Facts) -> Vec<Candidate<'_>> {
    let learners = facts.servers.iter().filter(|server| !server.is_voter && server.down_for.is_none());
    let learners = learners.map(|server| Candidate {
        address: &server.address,
        domain: domain(server),
        is_partly_added: true,
    });
    let spares = facts.spare_servers.iter().map(|spare| Candidate {
        address: &spare.address,
        domain: spare.location.domain_at(&spare.address),
        is_partly_added: spare.is_invited,
    });
    learners.chain(spares).collect()
}

pub(super) fn plan(round: &mut Round<'_>) {
    let (facts, plan_before) = (round.facts, round.plan.clone());
    let (voters, learners): (Vec<_>, Vec<_>) = facts.servers.iter().partition(|server| server.is_voter);
    let (candidates, retiring) = (candidates(facts), RetiringHosts::of(round));
    let first_gone = |servers: &[&'_ ServerFacts]| {
        servers.iter().find_map(|server| Some((server.id, why_gone(round, server, &candidates)?)))
    };
    let wanted = round.autopilot.shape.meta_servers as usize;
    let too_many = voters.len() > wanted;
    match (first_gone(&learners).or(first_gone(&voters).filter(|_| too_many)), first_gone(&voters)) {
        _ if voters.is_empty() => round.wait("the members of the meta group are not known yet".to_owned()),
        (Some((id, why)), _) => push_removal(round, id, why),
        (None, Some((id, why))) => add(round, &voters, &candidates, &retiring, Some(id), why),
        (None, None) if voters.len() < wanted => {
            let why = format!("the meta group has {} of {wanted} servers", voters.len());
            add(round, &voters, &candidates, &retiring, None, why);
        }
        (None, None) if too_many || voters.iter().any(|server| server.down_for.is_some()) => {
            wait_or_shrink(round, &voters, &retiring, wanted);
        }
        (None, None) => replace_retiring(round, &voters, &candidates, &retiring),
    }
    if voters.is_empty() {
        round.needed_hosts = retiring.0;
    } else if round.plan != plan_before {
        round.needed_hosts = voters.iter().filter_map(|server| retiring.find(&server.address)).collect();
    }
}

/// Replaces a running voter by a spare, if that leads to fewer zones or hosts whose loss would end the quorum.
pub(super) fn improve_placement(round: &mut Round<'_>) {
    let (facts, retiring) = (round.facts, RetiringHosts::of(round));
    let members = Vec::from_iter(facts.servers.iter().filter(|server| server.is_voter));
    let mut usable = candidates(facts);
    usable.retain(|it| {
        retiring.find(it.address).is_none() && members.iter().all(|voter| voter.address != it.address)
    });
    usable.sort_by_key(|it| (!it.is_partly_added, it.address.len(), it.address));
    let domains = Vec::from_iter(members.iter().map(|server| domain(server)));
    let Some(found) = voters::next_replacement(&domains, &Vec::from_iter(usable.iter().map(|it| it.domain)))
    else {
        return;
    };
    if round.require_quiet(&found.flaw) {
        push_addition(round, usable[found.spare].address, Some(members[found.voter].id), found.flaw);
    }
}

/// Replaces a voter on a retiring host. Without a spare it may stay, unless the group has no quorum without
/// such voters.
fn replace_retiring(
    round: &mut Round<'_>,
    voters: &[&ServerFacts],
    candidates: &[Candidate<'_>],
    retiring: &RetiringHosts<'_>,
) {
    let leaving = Vec::from_iter(voters.iter().filter(|server| retiring.find(&server.address).is_some()));
    let Some(server) = leaving.first() else { return };
    let why = format!("the host of meta server {} is retiring", server.id);
    let is_free = |address: &str| voters.iter().all(|voter| voter.address != address);
    if candidates.iter().any(|it| retiring.find(it.address).is_none() && is_free(it.address)) {
        add(round, voters, candidates, retiring, Some(server.id), why);
    } else if 2 * leaving.len() >= voters.len() {
        round.obstacle(
            format!("{why}, and the meta group has no quorum without the retiring hosts"),
            "start an empty meta server on another host, or lower --meta-servers with `capstan autopilot set`",
        );
    }
}

/// Returns why `server` is not expected back, or `None` if it runs or may still return.
fn why_gone(round: &Round<'_>, server: &ServerFacts, candidates: &[Candidate<'_>]) -> Option<String> {
    let (ServerFacts { id, address, .. }, down_for) = (server, server.down_for?);
    let is_superseded = candidates.iter().any(|candidate| candidate.address == address);
    if is_superseded && down_for >= Duration::from_millis(round.topology.failure_timeout_ms()) {
        return Some(format!("meta server {id} is down, and a new one has its address {address}"));
    }
    let seconds = round.autopilot.replace_after.as_secs();
    (down_for >= round.autopilot.replace_after)
        .then(|| format!("meta server {id} has been down for more than {seconds} s"))
}

/// Adds the step that makes a candidate a voter, in place of the member `old` if that is given.
fn add(
    round: &mut Round<'_>,
    voters: &[&ServerFacts],
    candidates: &[Candidate<'_>],
    retiring: &RetiringHosts<'_>,
    old: Option<u64>,
    why: String,
) {
    let (replaced, others): (Vec<&ServerFacts>, Vec<_>) =
        voters.iter().partition(|server| Some(server.id) == old);
    let domains = Vec::from_iter(others.iter().map(|server| domain(server)));
    // A server at the address of another voter is kept for replacing that one.
    let free = candidates.iter().filter(|it| others.iter().all(|server| server.address != it.address));
    let best = free.min_by_key(|it| {
        let is_namesake = replaced.iter().any(|server| server.address == it.address);
        let is_retiring = retiring.find(it.address).is_some();
        (
            is_retiring,
            !is_namesake,
            !it.is_partly_added,
            Overlap::of(it.domain, &domains),
            it.address.len(),
            it.address,
        )
    });
    let Some(Candidate { address, .. }) = best else {
        let remedy = "start an empty meta server with the group's --peers, and itself among them";
        return round.obstacle(format!("{why}, and no spare meta server runs"), remedy);
    };
    push_addition(round, address, old, why);
}

fn push_addition(round: &mut Round<'_>, address: &str, old: Option<u64>, why: String) {
    let what = match old {
        Some(id) => format!("replace meta server {id} by the server at {address}"),
        None => format!("add the meta server at {address}"),
    };
    round.plan.steps.push(Step { task: Task::AddServer { address: address.to_owned(), old }, what, why });
}

/// Waits for the voters that are down. If all run and there are too many, removes one on a retiring host, or
/// else the one that is placed worst, or else the one whose address comes last.
fn wait_or_shrink(
    round: &mut Round<'_>,
    voters: &[&ServerFacts],
    retiring: &RetiringHosts<'_>,
    wanted: usize,
) {
    if let Some(server) = voters.iter().find(|server| server.down_for.is_some()) {
        let seconds = round.autopilot.replace_after.as_secs();
        return round.wait(format!("meta server {} is down, and is replaced after {seconds} s", server.id));
    }
    let domains = Vec::from_iter(voters.iter().map(|server| domain(server)));
    let worst = voters.iter().max_by_key(|it| {
        let is_retiring = retiring.find(&it.address).is_some();
        (is_retiring, Overlap::of(domain(it), &domains), it.address.len(), &it.address)
    });
    if let Some(server) = worst {
        push_removal(
            round,
            server.id,
            format!("the meta group has {} servers, and needs {wanted}", voters.len()),
        );
    }
}

fn push_removal(round: &mut Round<'_>, id: u64, why: String) {
    round.plan.steps.push(Step {
        task: Task::RemoveServer { id },
        what: format!("remove meta server {id}"),
        why,
    });
}
