//! Tells an election from an outage of the meta group, by asking all its servers at once.
//!
//! Primaries serve without the meta group. During an outage of the group, a CLI that relied on a leader would
//! wait out its timeout, blame `--meta`, and call a serving cluster `down`. So a [`Survey`] keeps asking each
//! server for its view of the group. [`Answers::verdict`] decides from the latest answers whether it is worth
//! waiting any longer, and does no I/O.
//!
//! A reachable majority may still elect, and gets the whole timeout; a minority gets a few seconds. A shorter
//! default timeout would also cut waits that have nothing to do with the quorum. A change is preceded by a
//! linearizable read, so that it is refused instead of having an unknown outcome.
//!
//! `status` has no state of its own for an outage, because scripts know only the existing four; `meta.quorum`
//! tells it. An outage in which all servers were killed cannot be dated, because that would need periodic
//! commits by an idle group.

use super::login_failure::LoginFailure;
use super::{AskError, CALL_TIMEOUT_MIN, CallResult, Client, ROUND_PAUSE};
use crate::{logging, output};
use capstan_meta::maintenance::outages::OUTAGE_AFTER;
use capstan_proto::env::{BootInstant, BoxFuture, Clock};
use capstan_proto::rpc::v1;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The advice for a meta group without a quorum.
pub(crate) const QUORUM_REMEDY: &str =
    "start a majority of the meta servers; if their data is lost, see `capstan adopt --help`";
/// How long to wait while no server answers. They may all be starting.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The time without any answer after which the user is told about the wait.
const WARN_AFTER: Duration = Duration::from_secs(1);

/// How long to wait for a meta group without a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    /// Until the timeout.
    Timeout,
    /// Through an election, counted from now, because servers may just have been started.
    FullElection,
    /// Through an election, counted from the loss of the leader. For subcommands that can show older state.
    RestOfElection,
    /// Like `RestOfElection`, but not at all if no server answers. For subcommands that can ask data nodes.
    RestOfElectionUnlessSilent,
}

/// A meta group without a quorum, as the server with the newest cluster state sees it.
#[derive(Debug, Clone)]
pub(crate) struct NoQuorum {
    /// The address at which that server answers.
    pub(super) address: String,
    pub(crate) members: v1::MembersReply,
}

impl fmt::Display for NoQuorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let missing = voters(&self.members).filter(|member| !member.reachable);
        let missing = Vec::from_iter(missing.map(|member| member.address.as_str()));
        let all = voters(&self.members).count();
        write!(f, "the meta group has no quorum: {} of {all} servers are reachable", all - missing.len())?;
        if has_majority(&self.members) {
            return write!(f, ", but they elect no leader. See their logs and `capstan meta members`");
        }
        write!(f, " (unreachable: {}). To go on, {QUORUM_REMEDY}", missing.join(", "))
    }
}

fn voters(group: &v1::MembersReply) -> impl Iterator<Item = &v1::Member> {
    group.members.iter().filter(|member| member.voter)
}

fn has_majority(group: &v1::MembersReply) -> bool {
    voters(group).filter(|member| member.reachable).count() * 2 > voters(group).count()
}

/// The latest result from one server.
#[derive(Debug)]
enum Answer {
    /// The first request is still in progress.
    Pending,
    Group(v1::MembersReply),
    /// The server runs, but cannot serve, for example because its group is not founded yet.
    NotReady(String),
    LoginFailed(LoginFailure),
    Silent(String),
}

/// The latest result from each server, by address.
#[derive(Debug, Default)]
struct Answers(BTreeMap<String, Answer>);

impl Answers {
    fn groups(&self) -> impl Iterator<Item = (&String, &v1::MembersReply)> {
        self.0.iter().filter_map(|(address, answer)| match answer {
            Answer::Group(group) => Some((address, group)),
            Answer::Pending | Answer::NotReady(_) | Answer::LoginFailed(_) | Answer::Silent(_) => None,
        })
    }

    /// Adds the time that has `passed` to the age of each server's state.
    fn grow_older(&mut self, passed: Duration) {
        let passed_ms = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        for answer in self.0.values_mut() {
            if let Answer::Group(v1::MembersReply { state_age_ms: Some(age_ms), .. }) = answer {
                *age_ms = age_ms.saturating_add(passed_ms);
            }
        }
    }

    /// Returns whether no server has accepted the client and answered.
    fn is_silent(&self) -> bool {
        self.0
            .values()
            .all(|answer| matches!(answer, Answer::Pending | Answer::LoginFailed(_) | Answer::Silent(_)))
    }

    /// Returns the fault in the login, if that is why no server has answered.
    fn login_failure(&self) -> Option<LoginFailure> {
        let failures = Vec::from_iter(self.0.values().filter_map(|answer| match answer {
            Answer::LoginFailed(failure) => Some(*failure),
            Answer::Pending | Answer::Group(_) | Answer::NotReady(_) | Answer::Silent(_) => None,
        }));
        LoginFailure::of_group(&failures, self.0.len()).filter(|_| self.is_silent())
    }

    /// Returns the error to give up with after `waited`, or `None` to keep waiting.
    fn verdict(&self, patience: Patience, waited: Duration, timeout: Duration) -> Option<AskError> {
        let is_pending = self.0.values().any(|answer| matches!(answer, Answer::Pending));
        if is_pending && waited < CALL_TIMEOUT_MIN {
            return None;
        }
        if let Some(failure) = self.login_failure() {
            return Some(AskError::Refused(failure.to_string()));
        }
        let newest = self.groups().max_by_key(|(_, group)| group.commit);
        let may_elect = self.groups().any(|(_, group)| group.quorum || has_majority(group));
        let limit = match (patience, newest) {
            (Patience::RestOfElectionUnlessSilent, None) if self.is_silent() => Duration::ZERO,
            (Patience::Timeout, _) => timeout,
            (_, None) if self.is_silent() => SILENCE_MAX,
            (_, None) => timeout,
            (_, Some(_)) if may_elect => timeout,
            (Patience::RestOfElection | Patience::RestOfElectionUnlessSilent, Some((_, group)))
                if is_outage_old(group) =>
            {
                Duration::ZERO
            }
            (_, Some(_)) => OUTAGE_AFTER,
        };
        if waited < limit.min(timeout) {
            return None;
        }
        Some(match newest {
            Some((address, group)) if self.groups().all(|(_, group)| !group.quorum) => {
                AskError::NoQuorum(Box::new(NoQuorum { address: address.clone(), members: group.clone() }))
            }
            Some(_) | None if self.is_silent() => AskError::Unreachable { tried: self.errors() },
            Some(_) | None => AskError::Unavailable { tried: self.errors() },
        })
    }

    fn errors(&self) -> BTreeMap<String, String> {
        let error = |answer: &Answer| match answer {
            Answer::NotReady(why) | Answer::Silent(why) => why.clone(),
            Answer::LoginFailed(failure) => failure.to_string(),
            Answer::Pending => super::TOO_SLOW.to_owned(),
            Answer::Group(_) => "this server answers, but the meta leader does not".to_owned(),
        };
        self.0.iter().map(|(address, answer)| (address.clone(), error(answer))).collect()
    }
}

/// Returns whether the answering server has been running without a leader for longer than an election takes.
fn is_outage_old(group: &v1::MembersReply) -> bool {
    let uptime_ms = group.members.iter().find(|it| it.id == group.answered_by).map_or(0, |it| it.lives_ms);
    Duration::from_millis(group.state_age_ms.unwrap_or(0).min(uptime_ms)) > OUTAGE_AFTER
}

/// Asks every meta server for its view of the group, again and again until it is dropped.
pub(super) struct Survey {
    _tasks: JoinSet<()>,
    results: mpsc::Receiver<(String, CallResult<v1::MembersReply>)>,
    answers: Answers,
    clock: Arc<dyn Clock>,
    began: BootInstant,
    patience: Patience,
    timeout: Duration,
    /// Whether the user is still to be told if no server answers.
    warns: bool,
}

impl Survey {
    /// Asks the first server after `delay`, and each further one a little later, so that a healthy group
    /// gets only one request.
    pub(super) fn start(client: &mut Client, delay: Duration) -> Self {
        let addresses = client.in_order();
        let (sender, results) = mpsc::channel(addresses.len().max(1));
        let (mut tasks, mut answers) = (JoinSet::new(), Answers::default());
        for (place, address) in (0..).zip(addresses) {
            answers.0.insert(address.clone(), Answer::Pending);
            let (server, sender, timeout) = (client.server(&address), sender.clone(), client.timeout);
            tasks.spawn(async move {
                let call = |mut admin: super::Admin| -> BoxFuture<'static, _> {
                    Box::pin(async move { admin.members(v1::MembersRequest {}).await })
                };
                tokio::time::sleep(delay + ROUND_PAUSE * place).await;
                while sender.send((address.clone(), server.call(&call, timeout).await)).await.is_ok() {
                    tokio::time::sleep(2 * ROUND_PAUSE).await;
                }
            });
        }
        let (clock, timeout) = (client.env.clock.clone(), client.timeout);
        // A subcommand that is under way should not be abandoned halfway.
        let patience = if client.has_met_leader { Patience::Timeout } else { client.patience };
        let warns = std::mem::take(&mut client.warns);
        Self { _tasks: tasks, results, answers, began: clock.boot(), clock, patience, timeout, warns }
    }

    /// Waits for the next server that reports a quorum, and returns its address and its reply. Fails once
    /// waiting is no longer worthwhile. It is safe to cancel.
    pub(super) async fn next_quorum(&mut self) -> Result<(String, v1::MembersReply), AskError> {
        loop {
            let before = self.clock.boot();
            let received = tokio::time::timeout(ROUND_PAUSE, self.results.recv()).await;
            self.answers.grow_older(self.clock.boot().since(before));
            let mut found = None;
            if let Ok(Some((address, result))) = received {
                let answer = match result {
                    CallResult::Reply(group) => {
                        found = group.quorum.then(|| (address.clone(), group.clone()));
                        Answer::Group(group)
                    }
                    CallResult::Refused(why) => return Err(AskError::Refused(why)),
                    CallResult::Unavailable(why) => Answer::NotReady(why),
                    CallResult::Redirect(leader) => Answer::NotReady(format!("it redirects to {leader}")),
                    CallResult::LoginFailed(failure) => Answer::LoginFailed(failure),
                    CallResult::NoReply { why, .. } => Answer::Silent(why),
                };
                self.answers.0.insert(address, answer);
            }
            if let Some(found) = found {
                return Ok(found);
            }
            let waited = self.clock.boot().since(self.began);
            if let Some(error) = self.answers.verdict(self.patience, waited, self.timeout) {
                return Err(error);
            }
            self.warn_of_wait(waited);
        }
    }

    /// Waits until the group is found to have no quorum, or no server to answer.
    pub(super) async fn failure(&mut self) -> AskError {
        loop {
            if let Err(error) = self.next_quorum().await {
                return error;
            }
        }
    }

    fn warn_of_wait(&mut self, waited: Duration) {
        let (what, after, limit) = match (self.answers.is_silent(), self.patience) {
            _ if self.answers.groups().any(|(_, group)| group.quorum) => return,
            _ if self.answers.login_failure().is_some() => return,
            (true, Patience::RestOfElectionUnlessSilent) => return,
            (true, Patience::Timeout) => ("cannot reach a meta server", WARN_AFTER, self.timeout),
            // A server needs a moment to find out that the others are frozen.
            (true, _) => ("cannot reach a meta server", CALL_TIMEOUT_MIN, SILENCE_MAX.min(self.timeout)),
            (false, _) => ("the meta group has no leader", OUTAGE_AFTER + WARN_AFTER, self.timeout),
        };
        if waited >= after && std::mem::take(&mut self.warns) {
            let limit = output::counted(limit.as_secs(), "second");
            logging::error(&format!("{what} yet; trying for {limit} in all (--timeout)"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the view of server 1, in a group of three without a leader.
    fn leaderless(reachable: u64, state_age_ms: u64) -> Answer {
        let member = |id| v1::Member {
            id,
            address: format!("meta:{id}"),
            voter: true,
            reachable: id <= reachable,
            lives_ms: 60_000,
            ..Default::default()
        };
        let (members, state_age_ms) = ((1..=3).map(member).collect(), Some(state_age_ms));
        Answer::Group(v1::MembersReply { members, state_age_ms, answered_by: 1, ..Default::default() })
    }

    fn refused() -> Answer {
        Answer::Silent("connection refused".to_owned())
    }

    /// Returns the second at which the client gives up, and its message.
    fn gives_up(patience: Patience, answers: [Answer; 2]) -> (u64, String) {
        let answers = Answers(["a:1", "b:2"].map(String::from).into_iter().zip(answers).collect());
        let at = |second| {
            let error = answers.verdict(patience, Duration::from_secs(second), Duration::from_secs(10))?;
            Some((second, error.to_string()))
        };
        (0..=10).find_map(at).expect("the timeout ends every wait")
    }

    #[test]
    fn minority_is_reported_as_no_quorum_after_an_election() {
        let (second, said) = gives_up(Patience::FullElection, [leaderless(1, 60_000), refused()]);
        assert_eq!(second, 3);
        assert!(
            said.contains("no quorum: 1 of 3 servers are reachable (unreachable: meta:2, meta:3)"),
            "{said}"
        );
        assert!(said.contains(QUORUM_REMEDY) && !said.contains("--meta"), "{said}");
    }

    #[test]
    fn reader_does_not_wait_in_an_old_outage() {
        assert_eq!(gives_up(Patience::RestOfElection, [leaderless(1, 60_000), refused()]).0, 0);
        assert_eq!(gives_up(Patience::RestOfElection, [leaderless(1, 500), refused()]).0, 3);
        assert_eq!(gives_up(Patience::RestOfElection, [leaderless(1, 60_000), Answer::Pending]).0, 3);
    }

    #[test]
    fn majority_gets_the_whole_timeout_to_elect() {
        let (second, said) = gives_up(Patience::RestOfElection, [leaderless(2, 60_000), refused()]);
        assert!(second == 10 && said.contains("elect no leader"), "{second}: {said}");
        assert_eq!(gives_up(Patience::Timeout, [leaderless(1, 60_000), refused()]).0, 10);
    }

    #[test]
    fn rejected_login_ends_the_wait_at_once_unless_another_server_may_serve() {
        let (missing, wrong) = (LoginFailure::MissingSecret, LoginFailure::WrongSecret);
        let said = gives_up(Patience::Timeout, [Answer::LoginFailed(missing), refused()]);
        assert_eq!(said, (0, format!("refused: {missing}")));
        let (second, said) = gives_up(Patience::FullElection, [Answer::LoginFailed(wrong), refused()]);
        assert!(second == 5 && said.starts_with("no meta server answered"), "{second}: {said}");
        let (_, said) = gives_up(Patience::FullElection, [Answer::LoginFailed(missing), leaderless(1, 0)]);
        assert!(said.contains("no quorum"), "{said}");
    }

    #[test]
    fn no_server_answered_is_said_only_if_none_did() {
        let (second, said) = gives_up(Patience::FullElection, [Answer::Pending, refused()]);
        assert!(second == 5 && said.starts_with("no meta server answered"), "{second}: {said}");
        assert_eq!(gives_up(Patience::RestOfElectionUnlessSilent, [refused(), refused()]).0, 0);
        let (second, said) =
            gives_up(Patience::FullElection, [Answer::NotReady("unfounded".into()), refused()]);
        assert!(second == 10 && !said.contains("answered") && said.contains("unfounded"), "{second}: {said}");
    }
}
