//! Asks a meta group: tries its servers in turn, follows the way to the leader, gives up after a bounded time.
//!
//! A request that changes something keeps its id through all tries, so that it is done once. It decides what an
//! error says about the request: nothing was sent, it was refused, or its outcome is unknown.

mod lag;

use super::login::{self, Bearer, Login};
use crate::args::options::Ask;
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

/// How often one try follows the way to the leader before it starts again from the list.
const REDIRECTS_MAX: usize = 4;
/// One try is not cut off before, even if the timeout has passed.
const TRY_MIN: Duration = Duration::from_millis(2500);
/// The pause before the whole list is tried again.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// The user is told after this long that no connection has succeeded.
const WARN_AFTER: Duration = Duration::from_secs(1);
const NEEDS_LOGIN: &str =
    "the server requires the cluster secret: pass --secret-file, or an admin token with --token-file";

/// Why the group gave no answer that could be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// No server was reached, or none had an answer in time. What was asked changes nothing, or was never sent.
    #[error("no meta server answered: {}", by_reason(tried))]
    Silent {
        /// Each server's last word.
        tried: BTreeMap<String, String>,
    },
    /// A change was sent, and whether it was done is not known.
    #[error(
        "request {request} was sent, but no reply came ({why}); it may still be applied. Check with: capstan outcome {request}"
    )]
    Unknown {
        /// The request.
        request: RequestId,
        /// The last error.
        why: String,
    },
    /// The group said no.
    #[error("refused: {0}")]
    Refused(String),
    /// An answer of another version of the program.
    #[error("the meta server's reply cannot be decoded: {0}")]
    Foreign(#[from] BadMessage),
}

impl From<AskError> for Ended {
    fn from(error: AskError) -> Self {
        let code = match &error {
            AskError::Silent { .. } | AskError::Refused(_) | AskError::Foreign(_) => Code::Refused,
            AskError::Unknown { .. } => Code::Unknown,
        };
        Self::Badly { code, message: error.to_string() }
    }
}

/// What one call of one server came to.
enum Answer<T> {
    Here(T),
    /// Ask this server: it leads.
    There(String),
    /// This one has no answer; `sent` if the request may have arrived.
    Nothing {
        why: String,
        sent: bool,
    },
    Refused(String),
}

/// Asks one meta group. Cheap to make: it connects when it asks.
pub(crate) struct Client {
    env: Env,
    login: Login,
    addresses: Vec<String>,
    channels: BTreeMap<String, Channel>,
    leader: Option<String>,
    timeout: Duration,
    /// Whether to tell the user, once, that no server can be reached yet.
    warns: bool,
}

const _: () = assert!(TRY_MIN.as_millis() > DIAL_LIMIT.as_millis());

type Admin = AdminClient<InterceptedService<Channel, Bearer>>;
/// One call, made anew for every try.
type Call<T> = dyn Fn(Admin) -> BoxFuture<'static, Result<Response<T>, Status>> + Send + Sync;

impl Client {
    /// A client of the group that has servers at these addresses.
    pub(crate) fn new(env: Env, secret: Secret, addresses: Vec<String>, timeout: Duration) -> Self {
        Self::with_login((env, Login::Secret(secret)), addresses, timeout)
    }

    /// Whether it logs in with a cluster secret.
    pub(super) const fn has_secret(&self) -> bool {
        self.login.has_secret()
    }

    fn with_login((env, login): (Env, Login), addresses: Vec<String>, timeout: Duration) -> Self {
        Self { env, login, addresses, channels: BTreeMap::new(), leader: None, timeout, warns: false }
    }

    /// The cluster state. Linearizable: not older than the question; else what any server has.
    pub(crate) async fn state(&mut self, linearizable: bool) -> Result<v1::StateReply, AskError> {
        let request = v1::StateRequest { linearizable };
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.state(request).await })
        };
        self.read(&call).await
    }

    /// Past decisions.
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

    /// The cluster state as it was.
    pub(crate) async fn past(&mut self, request: v1::PastRequest) -> Result<v1::PastReply, AskError> {
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.past(request).await })
        };
        self.read(&call).await
    }

    /// The meta servers.
    pub(crate) async fn members(&mut self) -> Result<v1::MembersReply, AskError> {
        let call = |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.members(v1::MembersRequest {}).await })
        };
        self.read(&call).await
    }

    /// How this client has logged in.
    pub(super) async fn who_am_i(&mut self) -> Result<v1::Credential, AskError> {
        let call = |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.who_am_i(v1::WhoAmIRequest {}).await })
        };
        self.read(&call).await
    }

    /// The admin tokens and certificate names.
    pub(super) async fn credentials(&mut self) -> Result<v1::CredentialsReply, AskError> {
        let call = |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.credentials(v1::CredentialsRequest {}).await })
        };
        self.read(&call).await
    }

    /// What became of a request.
    pub(crate) async fn outcome(&mut self, request: RequestId) -> Result<v1::OutcomeReply, AskError> {
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            let request = v1::OutcomeRequest { request_id: request.0.to_vec().into() };
            Box::pin(async move { admin.outcome(request).await })
        };
        self.read(&call).await
    }

    /// Asks for a change of the cluster state. A rejection is an answer here, not an error.
    pub(crate) async fn propose(
        &mut self,
        request: RequestId,
        author: &str,
        verb: v1::verb::Verb,
    ) -> Result<v1::ProposeReply, AskError> {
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
            Err(AskError::Unknown { request, why }) => {
                // The leader that took it may have been lost after the commit: the log knows.
                let found = self.outcome(request).await.ok().filter(|reply| reply.found);
                found.and_then(|reply| reply.outcome).ok_or(AskError::Unknown { request, why })
            }
            other => other,
        }
    }

    /// Asks for a change of the group itself.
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

    /// Asks for the floor for a rolling restart, or has a process go on as the program that now lies at its path.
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
            Err(Exhausted::Silent { tried, .. }) => Err(AskError::Silent { tried }),
        }
    }

    async fn change<T>(&mut self, request: RequestId, call: &Call<T>) -> Result<T, AskError> {
        match self.until_answered(call).await {
            Ok(answer) => Ok(answer),
            Err(Exhausted::Refused(why)) => Err(AskError::Refused(why)),
            Err(Exhausted::Silent { tried, sent: false }) => Err(AskError::Silent { tried }),
            Err(Exhausted::Silent { tried, sent: true }) => {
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
                        Answer::Here(answer) => {
                            self.leader = Some(address);
                            return Ok(answer);
                        }
                        Answer::There(leader) => address = leader,
                        Answer::Nothing { why, sent } => {
                            any_sent |= sent;
                            tried.insert(address, why);
                            self.leader = None;
                            break;
                        }
                        Answer::Refused(why) => return Err(Exhausted::Refused(why)),
                    }
                }
            }
            if self.env.clock.boot() >= deadline {
                return Err(Exhausted::Silent { tried, sent: any_sent });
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

    /// The leader, if known, then the others as they were given.
    fn in_order(&self) -> Vec<String> {
        let others = self.addresses.iter().filter(|address| Some(*address) != self.leader.as_ref());
        self.leader.iter().chain(others).cloned().collect()
    }

    async fn try_one<T>(&mut self, address: &str, call: &Call<T>, left: Duration) -> Answer<T> {
        let channel = match self.channel(address) {
            Ok(channel) => channel,
            Err(bad) => return Answer::Refused(bad.to_string()),
        };
        let admin = AdminClient::with_interceptor(channel, self.login.bearer())
            .max_decoding_message_size(MESSAGE_MAX)
            .max_encoding_message_size(MESSAGE_MAX);
        // Long enough for a connection to fail by itself: only then it is known that nothing was sent.
        match tokio::time::timeout(left.max(TRY_MIN), call(admin)).await {
            Ok(Ok(response)) => Answer::Here(response.into_inner()),
            Ok(Err(status)) => match judge(&status) {
                Answer::Nothing { why, sent: false } => {
                    Answer::Nothing { why: self.with_advice(why), sent: false }
                }
                answer => answer,
            },
            Err(_) => Answer::Nothing { why: "no answer in time".into(), sent: true },
        }
    }

    /// Its TLS credentials, for the client ports of data nodes.
    pub(crate) fn connector(&self) -> Option<capstan_io::tls::Connector> {
        self.env.net.tls().map(|tls| tls.connector()).or_else(|| self.login.connector())
    }

    /// Says what to do about a connection that failed for this reason.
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
    Silent { tried: BTreeMap<String, String>, sent: bool },
}

/// What an error status says about the request.
fn judge<T>(status: &Status) -> Answer<T> {
    if let Some(leader) = redirect::leader(status) {
        return Answer::There(leader.to_owned());
    }
    if redirect::try_the_next(status) {
        return Answer::Nothing { why: redirect::reason(status), sent: !redirect::never_sent(status) };
    }
    if status.code() == tonic::Code::Unimplemented && status.message().is_empty() {
        return Answer::Refused(
            "the meta server runs an earlier release that does not support this request: upgrade it".into(),
        );
    }
    Answer::Refused(status.message().to_owned())
}

/// A client for the meta servers that the flags or the environment name, else for those of the dev cluster.
pub(super) fn connect(ask: &Ask) -> Result<Client, Ended> {
    connect_as(ask, Login::of(ask)?)
}

/// The same for a subcommand that goes on to the peer ports of data nodes, and so needs the cluster secret.
pub(super) async fn connect_with_secret(ask: &Ask) -> Result<Client, Ended> {
    let mut client = connect_as(ask, Login::for_peer_ports(ask)?)?;
    // Only the servers know whether they have a secret. Any other error is left to the subcommand's own first request.
    if !client.login.has_secret() {
        let call = |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.members(v1::MembersRequest {}).await })
        };
        let first = client.addresses.first().cloned().unwrap_or_default();
        if matches!(client.try_one(&first, &call, Duration::ZERO).await, Answer::Nothing { why, .. } if why == NEEDS_LOGIN)
        {
            return Err(login::needs_secret());
        }
    }
    Ok(client)
}

fn connect_as(ask: &Ask, login: (Env, Login)) -> Result<Client, Ended> {
    let given = Vec::from_iter(ask.meta.iter().filter(|address| !address.is_empty()).cloned());
    let addresses = if given.is_empty() { dev_addresses() } else { given };
    addresses.iter().try_for_each(|address| host_and_port(address)).map_err(Ended::usage)?;
    let client = Client::with_login(login, addresses, Duration::from_secs(ask.timeout));
    Ok(Client { warns: true, ..client })
}

/// The meta servers of `capstan dev` in the current directory, or where it would start them.
fn dev_addresses() -> Vec<String> {
    let layout = std::fs::read("./capstan-dev/dev.json").unwrap_or_default();
    let layout: serde_json::Value = serde_json::from_slice(&layout).unwrap_or_default();
    let number =
        |name: &str, default| layout[name].as_u64().and_then(|it| it.try_into().ok()).unwrap_or(default);
    let first: u16 = number("port", 7000u16).saturating_add(META_OFFSET);
    (first..first.saturating_add(number("meta", 3))).map(|port| format!("127.0.0.1:{port}")).collect()
}

/// Checks an address before it is asked for or stored.
pub(crate) fn host_and_port(address: &str) -> Result<(), String> {
    let bad = || format!("'{address}' is not a HOST:PORT address");
    let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
    match port.parse::<u16>() {
        Ok(port) if port > 0 && !host.is_empty() && !host.contains([' ', '/', '@', ',']) => Ok(()),
        Ok(_) | Err(_) => Err(bad()),
    }
}

/// Each reason once, after the servers that it holds for.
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
        assert!(matches!(error, AskError::Silent { .. }), "{error}");
        assert!(error.to_string().contains(&address), "{error}");
    }

    #[tokio::test]
    async fn a_server_that_takes_the_connection_and_says_nothing_is_given_up() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("loopback");
        let address = silent.local_addr().expect("bound").to_string();
        let error = client(&[&address]).members().await.expect_err("silent");
        assert!(matches!(error, AskError::Silent { .. }), "{error}");
    }

    #[test]
    fn the_way_to_the_leader_is_followed_and_a_refusal_is_final() {
        let status = redirect::not_leader(Some("127.0.0.1:7051"));
        assert!(matches!(judge::<()>(&status), Answer::There(to) if to == "127.0.0.1:7051"));
        assert!(matches!(judge::<()>(&Status::invalid_argument("no")), Answer::Refused(why) if why == "no"));
        assert!(matches!(judge::<()>(&Status::unavailable("x")), Answer::Nothing { sent: true, .. }));
    }
}
