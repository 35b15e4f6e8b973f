//! The client of a meta group: tries its servers in turn, follows redirects to the leader, and stops at a
//! timeout.
//!
//! A request for a change keeps its id across all attempts, so it is applied at most once. Errors distinguish
//! three cases: the request was not sent, it was refused, or its outcome is unknown. [`quorum`] ends the
//! wait early if the group is not merely electing a leader.

mod aftermath;
mod autopilot;
mod from_options;
mod inspection;
mod lag;
mod login_failure;
mod quorum;
mod server;
mod state;
mod usage;

pub(super) use aftermath::{Scope, warning_of_autopilot};
pub(super) use from_options::{connect, connect_with_secret};
pub(super) use inspection::{Inspector, NoAnswer};
pub(crate) use quorum::{NoQuorum, Patience, QUORUM_REMEDY};

use super::login::{CallerHeader, Login};
use crate::output::{Code, Ended};
use capstan_proto::auth::Secret;
use capstan_proto::env::{BoxFuture, Env};
use capstan_proto::ids::RequestId;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::transport::{BadAddress, DIAL_LIMIT, MESSAGE_MAX};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::admin_client::AdminClient;
use login_failure::LoginFailure;
use quorum::Survey;
use server::{CallResult, Server, TOO_SLOW};
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// Maximum number of calls in one chain of redirects, before the next listed server is tried.
const REDIRECTS_MAX: usize = 4;
/// The minimum time allowed for one call, even if the timeout has passed.
const CALL_TIMEOUT_MIN: Duration = Duration::from_millis(2500);
/// The delay before the whole list of servers is tried again.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// How long a read may take before the servers are asked whether they have a quorum.
const SURVEY_DELAY: Duration = Duration::from_millis(300);

/// The reason that a request to the meta group failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// No server was reached, or none replied in time. The request was read-only, or was never sent.
    #[error("no meta server answered: {}", by_reason(tried))]
    Unreachable {
        /// The last error from each server, by address.
        tried: BTreeMap<String, String>,
    },
    /// Some server has answered, but none could serve the request. The request was read-only.
    #[error("the meta group cannot serve the request now: {}", by_reason(tried))]
    Unavailable {
        /// The last error from each server, by address.
        tried: BTreeMap<String, String>,
    },
    /// The group has had no leader for longer than an election takes. The request was read-only.
    #[error("{0}")]
    NoQuorum(Box<NoQuorum>),
    /// A change was sent, but it is unknown whether it was applied.
    #[error(
        "request {request} was sent, but no reply came ({why}); it may still be applied. Check with: capstan outcome {request}"
    )]
    Unknown {
        request: RequestId,
        /// The last error from one of the servers that were tried.
        why: String,
    },
    /// The meta group refused the request, or the login.
    #[error("refused: {0}")]
    Refused(String),
    /// The reply cannot be decoded, probably because it is from another release.
    #[error("the meta server's reply cannot be decoded: {0}")]
    Undecodable(#[from] BadMessage),
}

impl From<AskError> for Ended {
    fn from(error: AskError) -> Self {
        let code = match &error {
            AskError::Unreachable { .. }
            | AskError::Unavailable { .. }
            | AskError::NoQuorum(_)
            | AskError::Refused(_)
            | AskError::Undecodable(_) => Code::Refused,
            AskError::Unknown { .. } => Code::Unknown,
        };
        Self::Failure { code, message: error.to_string() }
    }
}

/// A client of one meta group. It is cheap to create, and connects on first use.
#[derive(Clone)]
pub(crate) struct Client {
    env: Env,
    login: Login,
    addresses: Vec<String>,
    channels: BTreeMap<String, Channel>,
    leader: Option<String>,
    timeout: Duration,
    patience: Patience,
    /// Whether a leader has answered a linearizable read. From then on the client waits until the timeout.
    has_met_leader: bool,
    /// Whether to warn the user, once, that no server answers or no leader is elected.
    warns: bool,
    /// For how long the server that last sent the cluster state had stalled as the leader.
    leader_stall_ms: Option<u64>,
}

const _: () = assert!(CALL_TIMEOUT_MIN.as_millis() > DIAL_LIMIT.as_millis());

type Admin = AdminClient<InterceptedService<Channel, CallerHeader>>;
/// A function that makes one gRPC call. It is invoked again for every retry.
type Call<T> = dyn Fn(Admin) -> BoxFuture<'static, Result<Response<T>, Status>> + Send + Sync;

impl Client {
    /// Creates a client of the meta group with servers at `addresses`.
    pub(crate) fn new(env: Env, secret: Secret, addresses: Vec<String>, timeout: Duration) -> Self {
        Self::with_login(env, Login::Secret(secret), addresses, timeout)
    }

    /// Returns whether the client logs in with a cluster secret.
    pub(super) const fn has_secret(&self) -> bool {
        self.login.has_secret()
    }

    pub(super) fn with_login(env: Env, login: Login, addresses: Vec<String>, timeout: Duration) -> Self {
        Self {
            env,
            login,
            addresses,
            channels: BTreeMap::new(),
            leader: None,
            timeout,
            patience: Patience::FullElection,
            has_met_leader: false,
            warns: false,
            leader_stall_ms: None,
        }
    }

    /// Sets how long to wait for a group without a leader, unless the user has asked for a long timeout.
    pub(super) fn with_patience(self, patience: Patience) -> Self {
        if self.patience == Patience::Timeout { self } else { Self { patience, ..self } }
    }

    /// Adds the servers of `group` to those that are tried, after the known ones.
    pub(super) fn add_members(&mut self, group: &v1::MembersReply) {
        for member in &group.members {
            if !self.addresses.contains(&member.address) {
                self.addresses.push(member.address.clone());
            }
        }
    }

    /// Fetches the list of meta servers, after waiting through an election. The group may have no quorum.
    pub(crate) async fn group(&mut self) -> Result<v1::MembersReply, AskError> {
        let (address, group) = match Survey::start(self, Duration::ZERO).next_quorum().await {
            Ok(found) => found,
            Err(AskError::NoQuorum(outage)) => (outage.address, outage.members),
            Err(error) => return Err(error),
        };
        self.leader = Some(address);
        Ok(group)
    }

    /// Fails unless the group has a leader, or elects one. A change that is refused here was certainly not
    /// applied, whereas one that was sent to a group without a quorum has an unknown outcome.
    pub(crate) async fn require_quorum(&mut self) -> Result<(), AskError> {
        if self.has_met_leader {
            return Ok(());
        }
        match self.history(v1::HistoryRequest { limit: 1, linearizable: true, ..Default::default() }).await {
            // Send the change anyway: its own refusal explains more.
            Ok(_) | Err(AskError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Fetches the history of decisions.
    pub(crate) async fn history(
        &mut self,
        request: v1::HistoryRequest,
    ) -> Result<v1::HistoryReply, AskError> {
        let linearizable = request.linearizable;
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            let request = request.clone();
            Box::pin(async move { admin.history(request).await })
        };
        if linearizable { self.read_at_leader(&call).await } else { self.read(&call).await }
    }

    /// Fetches a past version of the cluster state.
    pub(crate) async fn past(&mut self, request: v1::PastRequest) -> Result<v1::PastReply, AskError> {
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.past(request).await })
        };
        if request.linearizable { self.read_at_leader(&call).await } else { self.read(&call).await }
    }

    /// Fetches the list of meta servers.
    pub(crate) async fn members(&mut self) -> Result<v1::MembersReply, AskError> {
        let call = |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.members(v1::MembersRequest {}).await })
        };
        self.read(&call).await
    }

    /// Fetches the credential with which this client is logged in.
    pub(super) async fn who_am_i(&mut self) -> Result<v1::Credential, AskError> {
        let call = |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.who_am_i(v1::WhoAmIRequest {}).await })
        };
        self.read(&call).await
    }

    /// Fetches the admin tokens and certificate names.
    pub(super) async fn credentials(&mut self, linearizable: bool) -> Result<v1::CredentialsReply, AskError> {
        let request = v1::CredentialsRequest { allow_stale: !linearizable };
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.credentials(request).await })
        };
        if linearizable { self.read_at_leader(&call).await } else { self.read(&call).await }
    }

    /// Fetches the outcome of an earlier request.
    pub(crate) async fn outcome(&mut self, request: RequestId) -> Result<v1::OutcomeReply, AskError> {
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            let request = v1::OutcomeRequest { request_id: request.0.to_vec().into() };
            Box::pin(async move { admin.outcome(request).await })
        };
        self.read_at_leader(&call).await
    }

    /// Proposes a change to the cluster state. A rejection is returned as a reply, not as an error.
    pub(crate) async fn propose(
        &mut self,
        request: RequestId,
        author: &str,
        verb: v1::verb::Verb,
    ) -> Result<v1::ProposeReply, AskError> {
        // The remembered outcome of these does not show whether the change is in force.
        let needs_reply = matches!(
            verb,
            v1::verb::Verb::Users(_)
                | v1::verb::Verb::Libraries(_)
                | v1::verb::Verb::SearchIndex(_)
                | v1::verb::Verb::Asked(v1::Asked { ask: Some(v1::asked::Ask::Forget(_)), .. })
        );
        let message = v1::ProposeRequest {
            request_id: request.0.to_vec().into(),
            author: self.login.author(author),
            obeys: None,
            verb: Some(v1::Verb { verb: Some(verb) }),
        };
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            let message = message.clone();
            Box::pin(async move { admin.propose(message).await })
        };
        match self.change(request, &call).await {
            Err(AskError::Unknown { request, why }) if !needs_reply => {
                // The leader may have failed after it committed the request, so look up the outcome.
                let why = match self.outcome(request).await {
                    Ok(v1::OutcomeReply { found: true, outcome: Some(outcome) }) => return Ok(outcome),
                    Err(AskError::NoQuorum(_)) => format!("{why}; the meta group has no quorum"),
                    Ok(_) | Err(_) => why,
                };
                Err(AskError::Unknown { request, why })
            }
            other => other,
        }
    }

    /// Requests a change to the membership of the meta group.
    pub(crate) async fn change_members(
        &mut self,
        request: RequestId,
        author: &str,
        change: v1::change_members_request::Change,
    ) -> Result<v1::MembersReply, AskError> {
        let message = v1::ChangeMembersRequest {
            request_id: request.0.to_vec().into(),
            author: author.to_owned(),
            change: Some(change),
        };
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            let message = message.clone();
            Box::pin(async move { admin.change_members(message).await })
        };
        self.change(request, &call).await
    }

    /// Asks the meta group whether a process may restart now in a rolling restart, or makes the process
    /// execute the binary that is now at its path.
    pub(crate) async fn renew(&mut self, message: v1::RenewRequest) -> Result<v1::RenewReply, AskError> {
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            let message = message.clone();
            Box::pin(async move { admin.renew(message).await })
        };
        self.read(&call).await
    }

    /// Makes a read that any server can answer.
    async fn read<T>(&mut self, call: &Call<T>) -> Result<T, AskError> {
        self.until_answered(call).await.map_err(|exhausted| match exhausted {
            Exhausted::Refused(why) => AskError::Refused(why),
            Exhausted::Unreachable { tried, answered: true, .. } => AskError::Unavailable { tried },
            Exhausted::Unreachable { tried, answered: false, .. } => AskError::Unreachable { tried },
        })
    }

    /// Makes a read that needs a leader. If that takes long, all servers are asked why. After
    /// [`AskError::NoQuorum`], the next request goes to the server with the newest state.
    async fn read_at_leader<T>(&mut self, call: &Call<T>) -> Result<T, AskError> {
        let mut survey = Survey::start(self, SURVEY_DELAY);
        let first_try = tokio::select! {
            biased;
            result = self.read(call) => Ok(result),
            found = survey.next_quorum() => Err(found),
        };
        let mut result = match first_try {
            Ok(result) => result,
            Err(Err(error)) => Err(error),
            // The read may be stuck at a frozen server, so start again at one that knows the leader.
            Err(Ok((address, _))) => {
                self.leader = Some(address);
                tokio::select! {
                    biased;
                    result = self.read(call) => result,
                    error = survey.failure() => Err(error),
                }
            }
        };
        if matches!(result, Err(AskError::Unavailable { .. } | AskError::Unreachable { .. }))
            && let Ok(Err(outage @ AskError::NoQuorum(_))) =
                tokio::time::timeout(CALL_TIMEOUT_MIN, survey.next_quorum()).await
        {
            result = Err(outage);
        }
        if let Err(AskError::NoQuorum(outage)) = &result {
            self.leader = Some(outage.address.clone());
        }
        self.has_met_leader |= result.is_ok();
        result
    }

    async fn change<T>(&mut self, request: RequestId, call: &Call<T>) -> Result<T, AskError> {
        match self.until_answered(call).await {
            Ok(answer) => {
                self.note_change();
                Ok(answer)
            }
            Err(Exhausted::Refused(why)) => Err(AskError::Refused(why)),
            Err(Exhausted::Unreachable { tried, sent: false, .. }) => Err(AskError::Unreachable { tried }),
            Err(Exhausted::Unreachable { tried, sent: true, .. }) => {
                let why = tried.into_values().next_back().unwrap_or_default();
                Err(AskError::Unknown { request, why })
            }
        }
    }

    /// Tries every server, the leader first, round after round until the timeout has passed. A round in which
    /// the servers reject the login is the last.
    async fn until_answered<T>(&mut self, call: &Call<T>) -> Result<T, Exhausted> {
        let deadline = self.env.clock.boot().after(self.timeout);
        let mut tried = BTreeMap::new();
        let (mut any_sent, mut answered) = (false, false);
        loop {
            let (addresses, mut login_failures) = (self.in_order(), Vec::new());
            let server_count = addresses.len();
            for mut address in addresses {
                for _ in 0..REDIRECTS_MAX {
                    let left = deadline.since(self.env.clock.boot());
                    let why = match self.server(&address).call(call, left).await {
                        CallResult::Reply(answer) => {
                            self.leader = Some(address);
                            return Ok(answer);
                        }
                        CallResult::Refused(why) => return Err(Exhausted::Refused(why)),
                        CallResult::Redirect(leader) => {
                            (address, answered) = (leader, true);
                            continue;
                        }
                        CallResult::Unavailable(why) => {
                            (any_sent, answered) = (true, true);
                            why
                        }
                        CallResult::LoginFailed(failure) => {
                            login_failures.push(failure);
                            failure.to_string()
                        }
                        CallResult::NoReply { why, sent } => {
                            any_sent |= sent;
                            why
                        }
                    };
                    tried.insert(address, why);
                    self.leader = None;
                    break;
                }
            }
            if !any_sent
                && !answered
                && let Some(failure) = LoginFailure::of_group(&login_failures, server_count)
            {
                return Err(Exhausted::Refused(failure.to_string()));
            }
            if self.env.clock.boot() >= deadline {
                return Err(Exhausted::Unreachable { tried, sent: any_sent, answered });
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Returns the addresses to try: the leader, if it is known, and then the others in the order given.
    fn in_order(&self) -> Vec<String> {
        let others = self.addresses.iter().filter(|address| Some(*address) != self.leader.as_ref());
        self.leader.iter().chain(others).cloned().collect()
    }

    fn server(&mut self, address: &str) -> Server {
        let admin = self.channel(address).map_err(|bad| bad.to_string()).map(|channel| {
            AdminClient::with_interceptor(channel, self.login.caller_header())
                .max_decoding_message_size(MESSAGE_MAX)
                .max_encoding_message_size(MESSAGE_MAX)
        });
        Server { admin, has_secret: self.login.has_secret() }
    }

    /// Returns the client's TLS credentials, for the client ports of data nodes.
    pub(crate) fn connector(&self) -> Option<capstan_io::tls::Connector> {
        self.env.net.tls().map(|tls| tls.connector()).or_else(|| self.login.connector())
    }

    fn channel(&mut self, address: &str) -> Result<Channel, BadAddress> {
        if let Some(channel) = self.channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.login.channel(&self.env, address)?;
        self.channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

enum Exhausted {
    Refused(String),
    Unreachable { tried: BTreeMap<String, String>, sent: bool, answered: bool },
}

/// Formats the errors in `tried`: each distinct reason once, after the servers that it applies to.
fn by_reason(tried: &BTreeMap<String, String>) -> String {
    let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    tried.iter().for_each(|(address, why)| reasons.entry(why).or_default().push(address));
    Vec::from_iter(reasons.iter().map(|(why, addresses)| format!("{}: {why}", addresses.join(", "))))
        .join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(addresses: &[&str]) -> Client {
        let addresses = addresses.iter().map(|a| (*a).to_owned()).collect();
        Client::new(Env::real(), Secret::NONE, addresses, Duration::from_millis(300))
    }

    #[tokio::test]
    async fn a_change_that_no_server_took_is_refused_and_not_unknown() {
        let nobody = std::net::TcpListener::bind("127.0.0.1:0").expect("loopback");
        let address = nobody.local_addr().expect("bound").to_string();
        drop(nobody);
        let verb = v1::verb::Verb::SetSetting(v1::Setting::default());
        let error = client(&[&address]).propose(RequestId([1; 16]), "me", verb).await.expect_err("nobody");
        assert!(matches!(error, AskError::Unreachable { .. }), "{error}");
        assert!(error.to_string().contains(&address), "{error}");
    }

    #[tokio::test]
    async fn server_that_accepts_but_never_replies_times_out() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("loopback");
        let address = silent.local_addr().expect("bound").to_string();
        let error = client(&[&address]).members().await.expect_err("silent");
        assert!(matches!(error, AskError::Unreachable { .. }), "{error}");
    }
}
