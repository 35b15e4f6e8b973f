//! The client of a meta group: tries its servers in turn, follows redirects to the leader, and stops at a
//! timeout.
//!
//! A request for a change keeps its id across all attempts, so it is applied at most once. Errors distinguish
//! three cases: the request was not sent, it was refused, or its outcome is unknown.

mod lag;

use super::login::{self, Bearer, Login};
use crate::args::options::{AdminOptions, host_and_port};
use crate::keeper::META_OFFSET;
use crate::logging;
use crate::output::{Code, Ended};
use capstan_proto::auth::{AuthError, Secret};
use capstan_proto::env::{BoxFuture, Env};
use capstan_proto::ids::RequestId;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::transport::{BadAddress, DIAL_LIMIT, MESSAGE_MAX};
use capstan_proto::rpc::v1::admin_client::AdminClient;
use capstan_proto::rpc::{redirect, v1};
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
/// The time without a connection after which the user is warned.
const WARN_AFTER: Duration = Duration::from_secs(1);
const NEEDS_LOGIN: &str =
    "the server requires the cluster secret: pass --secret-file, or an admin token with --token-file";

/// The reason that a request to the meta group failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// No server was reached, or none replied in time. The request was read-only, or was never sent.
    #[error("no meta server answered: {}", by_reason(tried))]
    Unreachable {
        /// The last error from each server, by address.
        tried: BTreeMap<String, String>,
    },
    /// A change was sent, but it is unknown whether it was applied.
    #[error(
        "request {request} was sent, but no reply came ({why}); it may still be applied. Check with: capstan outcome {request}"
    )]
    Unknown {
        request: RequestId,
        /// The last error from one of the servers that were tried.
        why: String,
    },
    /// The meta group refused the request.
    #[error("refused: {0}")]
    Refused(String),
    /// The reply cannot be decoded, probably because it is from another release.
    #[error("the meta server's reply cannot be decoded: {0}")]
    Undecodable(#[from] BadMessage),
}

impl From<AskError> for Ended {
    fn from(error: AskError) -> Self {
        let code = match &error {
            AskError::Unreachable { .. } | AskError::Refused(_) | AskError::Undecodable(_) => Code::Refused,
            AskError::Unknown { .. } => Code::Unknown,
        };
        Self::Failure { code, message: error.to_string() }
    }
}

/// The result of one call to one server.
enum CallResult<T> {
    Reply(T),
    /// The server is not the leader, and redirects to this address.
    Redirect(String),
    /// The server gave no usable reply. `sent` is `true` if the request may have arrived.
    NoReply {
        why: String,
        sent: bool,
    },
    Refused(String),
}

/// A client of one meta group. It is cheap to create, and connects on first use.
pub(crate) struct Client {
    env: Env,
    login: Login,
    addresses: Vec<String>,
    channels: BTreeMap<String, Channel>,
    leader: Option<String>,
    timeout: Duration,
    /// Whether to warn the user, once, that no server can be reached yet.
    warns: bool,
}

const _: () = assert!(CALL_TIMEOUT_MIN.as_millis() > DIAL_LIMIT.as_millis());

type Admin = AdminClient<InterceptedService<Channel, Bearer>>;
/// A function that makes one gRPC call. It is invoked again for every retry.
type Call<T> = dyn Fn(Admin) -> BoxFuture<'static, Result<Response<T>, Status>> + Send + Sync;

impl Client {
    /// Creates a client of the meta group with servers at `addresses`.
    pub(crate) fn new(env: Env, secret: Secret, addresses: Vec<String>, timeout: Duration) -> Self {
        Self::with_login((env, Login::Secret(secret)), addresses, timeout)
    }

    /// Returns whether the client logs in with a cluster secret.
    pub(super) const fn has_secret(&self) -> bool {
        self.login.has_secret()
    }

    fn with_login((env, login): (Env, Login), addresses: Vec<String>, timeout: Duration) -> Self {
        Self { env, login, addresses, channels: BTreeMap::new(), leader: None, timeout, warns: false }
    }

    /// Fetches the cluster state. With `linearizable` it is at least as new as the request; otherwise it is
    /// any server's copy.
    pub(crate) async fn state(&mut self, linearizable: bool) -> Result<v1::StateReply, AskError> {
        let request = v1::StateRequest { linearizable };
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.state(request).await })
        };
        self.read(&call).await
    }

    /// Fetches the history of decisions.
    pub(crate) async fn history(
        &mut self,
        request: v1::HistoryRequest,
    ) -> Result<v1::HistoryReply, AskError> {
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            let request = request.clone();
            Box::pin(async move { admin.history(request).await })
        };
        self.read(&call).await
    }

    /// Fetches a past version of the cluster state.
    pub(crate) async fn past(&mut self, request: v1::PastRequest) -> Result<v1::PastReply, AskError> {
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.past(request).await })
        };
        self.read(&call).await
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
    pub(super) async fn credentials(&mut self) -> Result<v1::CredentialsReply, AskError> {
        let call = |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.credentials(v1::CredentialsRequest {}).await })
        };
        self.read(&call).await
    }

    /// Fetches the outcome of an earlier request.
    pub(crate) async fn outcome(&mut self, request: RequestId) -> Result<v1::OutcomeReply, AskError> {
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            let request = v1::OutcomeRequest { request_id: request.0.to_vec().into() };
            Box::pin(async move { admin.outcome(request).await })
        };
        self.read(&call).await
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
                | v1::verb::Verb::Asked(v1::Asked { ask: Some(v1::asked::Ask::Forget(_)), .. })
        );
        let message = v1::ProposeRequest {
            request_id: request.0.to_vec().into(),
            author: author.to_owned(),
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
                let found = self.outcome(request).await.ok().filter(|reply| reply.found);
                found.and_then(|reply| reply.outcome).ok_or(AskError::Unknown { request, why })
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

    async fn read<T>(&mut self, call: &Call<T>) -> Result<T, AskError> {
        match self.until_answered(call).await {
            Ok(answer) => Ok(answer),
            Err(Exhausted::Refused(why)) => Err(AskError::Refused(why)),
            Err(Exhausted::Unreachable { tried, .. }) => Err(AskError::Unreachable { tried }),
        }
    }

    async fn change<T>(&mut self, request: RequestId, call: &Call<T>) -> Result<T, AskError> {
        match self.until_answered(call).await {
            Ok(answer) => Ok(answer),
            Err(Exhausted::Refused(why)) => Err(AskError::Refused(why)),
            Err(Exhausted::Unreachable { tried, sent: false }) => Err(AskError::Unreachable { tried }),
            Err(Exhausted::Unreachable { tried, sent: true }) => {
                let why = tried.into_values().next_back().unwrap_or_default();
                Err(AskError::Unknown { request, why })
            }
        }
    }

    /// Tries every server, the leader first, round after round until the timeout has passed.
    async fn until_answered<T>(&mut self, call: &Call<T>) -> Result<T, Exhausted> {
        let deadline = self.env.clock.boot().after(self.timeout);
        let mut tried = BTreeMap::new();
        let mut any_sent = false;
        loop {
            for mut address in self.in_order() {
                for _ in 0..REDIRECTS_MAX {
                    let left = deadline.since(self.env.clock.boot());
                    match self.try_one(&address, call, left).await {
                        CallResult::Reply(answer) => {
                            self.leader = Some(address);
                            return Ok(answer);
                        }
                        CallResult::Redirect(leader) => address = leader,
                        CallResult::NoReply { why, sent } => {
                            any_sent |= sent;
                            tried.insert(address, why);
                            self.leader = None;
                            break;
                        }
                        CallResult::Refused(why) => return Err(Exhausted::Refused(why)),
                    }
                }
            }
            if self.env.clock.boot() >= deadline {
                return Err(Exhausted::Unreachable { tried, sent: any_sent });
            }
            let left = deadline.since(self.env.clock.boot());
            if !any_sent && left + WARN_AFTER <= self.timeout && std::mem::take(&mut self.warns) {
                logging::error(&format!(
                    "cannot reach a meta server yet; trying for {} s (--timeout)",
                    self.timeout.as_secs()
                ));
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Returns the addresses to try: the leader, if it is known, and then the others in the order given.
    fn in_order(&self) -> Vec<String> {
        let others = self.addresses.iter().filter(|address| Some(*address) != self.leader.as_ref());
        self.leader.iter().chain(others).cloned().collect()
    }

    async fn try_one<T>(&mut self, address: &str, call: &Call<T>, left: Duration) -> CallResult<T> {
        let channel = match self.channel(address) {
            Ok(channel) => channel,
            Err(bad) => return CallResult::Refused(bad.to_string()),
        };
        let admin = AdminClient::with_interceptor(channel, self.login.bearer())
            .max_decoding_message_size(MESSAGE_MAX)
            .max_encoding_message_size(MESSAGE_MAX);
        // Wait long enough for the connection attempt to fail by itself: only then is it certain that nothing
        // was sent.
        match tokio::time::timeout(left.max(CALL_TIMEOUT_MIN), call(admin)).await {
            Ok(Ok(response)) => CallResult::Reply(response.into_inner()),
            Ok(Err(status)) => match classify_status(&status) {
                CallResult::NoReply { why, sent: false } => {
                    CallResult::NoReply { why: self.with_advice(why), sent: false }
                }
                answer => answer,
            },
            Err(_) => CallResult::NoReply { why: "no answer in time".into(), sent: true },
        }
    }

    /// Returns the client's TLS credentials, for the client ports of data nodes.
    pub(crate) fn connector(&self) -> Option<capstan_io::tls::Connector> {
        self.env.net.tls().map(|tls| tls.connector()).or_else(|| self.login.connector())
    }

    /// Returns the connection error `why`, with advice on what to do about it.
    fn with_advice(&self, why: String) -> String {
        match (why.contains(&AuthError::OneSided.to_string()), self.login.has_secret()) {
            (true, false) => NEEDS_LOGIN.to_owned(),
            (true, true) => "the server runs without a cluster secret, but this command has read one (see --secret-file in --help)".to_owned(),
            (false, _) if why.contains(&AuthError::Mismatch.to_string()) || why.contains("TLS") => why,
            (false, _) => format!("{why}. Check that --meta names running meta servers (default port 7050), not data nodes"),
        }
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
    Unreachable { tried: BTreeMap<String, String>, sent: bool },
}

/// Classifies an error status as a redirect, a retryable failure or a refusal.
fn classify_status<T>(status: &Status) -> CallResult<T> {
    if let Some(leader) = redirect::leader(status) {
        return CallResult::Redirect(leader.to_owned());
    }
    if redirect::try_the_next(status) {
        return CallResult::NoReply { why: redirect::reason(status), sent: !redirect::never_sent(status) };
    }
    if status.code() == tonic::Code::Unimplemented && status.message().is_empty() {
        return CallResult::Refused(
            "the meta server runs an earlier release that does not support this request: upgrade it".into(),
        );
    }
    CallResult::Refused(status.message().to_owned())
}

/// Creates a client for the meta servers given by the flags or the environment, or else for those of the dev
/// cluster.
pub(super) fn connect(options: &AdminOptions) -> Result<Client, Ended> {
    connect_as(options, Login::of(options)?)
}

/// Like [`connect`], for a subcommand that also calls the peer ports of data nodes and therefore needs the
/// cluster secret.
pub(super) async fn connect_with_secret(options: &AdminOptions) -> Result<Client, Ended> {
    let mut client = connect_as(options, Login::for_peer_ports(options)?)?;
    // Without a secret, send a probe: only the servers know whether they require one. Any other error is left
    // to the subcommand's own first request.
    if !client.login.has_secret() {
        let call = |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.members(v1::MembersRequest {}).await })
        };
        let first = client.addresses.first().cloned().unwrap_or_default();
        if matches!(client.try_one(&first, &call, Duration::ZERO).await, CallResult::NoReply { why, .. } if why == NEEDS_LOGIN)
        {
            return Err(login::needs_secret());
        }
    }
    Ok(client)
}

fn connect_as(options: &AdminOptions, login: (Env, Login)) -> Result<Client, Ended> {
    let given = Vec::from_iter(options.meta.iter().filter(|address| !address.is_empty()).cloned());
    let addresses = if given.is_empty() { dev_addresses() } else { given };
    addresses.iter().try_for_each(|address| host_and_port(address)).map_err(Ended::usage)?;
    let client = Client::with_login(login, addresses, Duration::from_secs(options.timeout));
    Ok(Client { warns: true, ..client })
}

/// Returns the addresses of the meta servers of `capstan dev` in the current directory, or its default
/// addresses.
fn dev_addresses() -> Vec<String> {
    let layout = std::fs::read("./capstan-dev/dev.json").unwrap_or_default();
    let layout: serde_json::Value = serde_json::from_slice(&layout).unwrap_or_default();
    let number =
        |name: &str, default| layout[name].as_u64().and_then(|it| it.try_into().ok()).unwrap_or(default);
    let first: u16 = number("port", 7000u16).saturating_add(META_OFFSET);
    (first..first.saturating_add(number("meta", 3))).map(|port| format!("127.0.0.1:{port}")).collect()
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

    #[test]
    fn redirect_is_followed_and_a_refusal_is_final() {
        let status = redirect::not_leader(Some("127.0.0.1:7051"));
        assert!(matches!(classify_status::<()>(&status), CallResult::Redirect(to) if to == "127.0.0.1:7051"));
        assert!(
            matches!(classify_status::<()>(&Status::invalid_argument("no")), CallResult::Refused(why) if why == "no")
        );
        assert!(matches!(
            classify_status::<()>(&Status::unavailable("x")),
            CallResult::NoReply { sent: true, .. }
        ));
    }
}
