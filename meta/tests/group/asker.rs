//! An admin client for tests: tries every server, follows redirects, and reports the outcome as far as it is
//! known.

use crate::servers::Server;
use capstan_proto::auth::Secret;
use capstan_proto::env::{BoxFuture, Env};
use capstan_proto::ids::RequestId;
use capstan_proto::rpc::v1::{self, admin_client::AdminClient};
use capstan_proto::rpc::{redirect, transport};
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::Status;
use tonic::transport::Channel;

/// The timeout of one call to one server. It is longer than any answer may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);
/// The message of a call that timed out in the test.
pub(crate) const NO_ANSWER: &str = "did not answer the test";

pub(crate) struct TestClient {
    pub(crate) env: Env,
    secret: Secret,
    addresses: Vec<String>,
    channels: BTreeMap<String, Channel>,
}

/// One RPC call. A new one is created for each attempt.
pub(crate) type Call<T> = BoxFuture<'static, Result<tonic::Response<T>, Status>>;

/// The outcome of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answer {
    Done {
        repeated: bool,
    },
    Rejected(String),
    /// No server that answered accepted the change, or one accepted it and never reported the outcome.
    Unknown(String),
}

/// The consistency level of a history read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// At least as new as the request.
    Linearizable,
    /// The local state of the answering server.
    Local,
}

impl TestClient {
    pub(crate) fn of(servers: &[Server]) -> Self {
        let addresses = servers.iter().map(|server| server.address().to_owned()).collect();
        Self {
            env: Env::real(),
            secret: servers[0].config.secret.clone(),
            addresses,
            channels: BTreeMap::new(),
        }
    }

    pub(crate) fn add_address(&mut self, address: &str) {
        self.addresses.push(address.to_owned());
    }

    pub(crate) fn fresh_id(&self) -> RequestId {
        let mut id = [0; 16];
        self.env.random.fill(&mut id);
        RequestId(id)
    }

    pub(crate) fn admin(&mut self, address: &str) -> AdminClient<Channel> {
        let fresh = || transport::channel(&self.env, &self.secret, address).expect("an address");
        let channel = self.channels.entry(address.to_owned()).or_insert_with(fresh).clone();
        AdminClient::new(channel).max_decoding_message_size(64 << 20)
    }

    /// Calls the servers in turn, following redirects to the leader, until one answers or the time is up.
    pub(crate) async fn ask<T>(
        &mut self,
        within: Duration,
        call: impl Fn(AdminClient<Channel>) -> Call<T> + Send,
    ) -> Result<T, Status> {
        let deadline = self.env.clock.boot().after(within);
        let mut turn = 0;
        let mut hint: Option<String> = None;
        loop {
            let address = hint.take().unwrap_or_else(|| self.addresses[turn % self.addresses.len()].clone());
            turn += 1;
            let admin = self.admin(&address);
            let status = match tokio::time::timeout(CALL_TIMEOUT, call(admin)).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded(format!("{address} {NO_ANSWER}")),
            };
            hint = redirect::leader(&status).map(str::to_owned);
            let goes_on = hint.is_some() || redirect::try_the_next(&status);
            if !goes_on || self.env.clock.boot() >= deadline {
                return Err(status);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Sends one change until it is answered or the time is up. Its author field identifies it in the
    /// history.
    pub(crate) async fn set(&mut self, request: RequestId, value: &str, within: Duration) -> Answer {
        let setting = v1::Setting { name: "restart-wait".to_owned(), value: value.to_owned() };
        let message = v1::ProposeRequest {
            request_id: request.0.to_vec().into(),
            author: request.to_string(),
            obeys: None,
            verb: Some(v1::Verb { verb: Some(v1::verb::Verb::SetSetting(setting)) }),
        };
        let call = |mut admin: AdminClient<Channel>| -> Call<_> {
            let message = message.clone();
            Box::pin(async move { admin.propose(message).await })
        };
        match self.ask(within, call).await {
            Ok(reply) if reply.done => Answer::Done { repeated: reply.repeated },
            Ok(reply) => Answer::Rejected(reply.rejected_code),
            Err(status) => Answer::Unknown(status.to_string()),
        }
    }

    /// Adds `entries` entries to the Raft log. They are rejected changes, which leave the history short.
    pub(crate) async fn fill_log(&mut self, entries: usize, within: Duration) {
        for _ in 0..entries {
            let answer = self.set(self.fresh_id(), "not a number", within).await;
            assert!(matches!(answer, Answer::Rejected(_)), "{answer:?}");
        }
    }

    pub(crate) async fn state(&mut self) -> v1::StateReply {
        let request = v1::StateRequest { linearizable: true };
        let call = |mut admin: AdminClient<Channel>| -> Call<_> {
            Box::pin(async move { admin.state(request).await })
        };
        self.ask(Duration::from_secs(20), call).await.expect("a quorum")
    }

    /// Returns the number of history events by author, from a linearizable read.
    pub(crate) async fn events_by_author(&mut self) -> BTreeMap<String, usize> {
        self.try_events_by_author(Consistency::Linearizable, Duration::from_secs(20)).await.expect("a quorum")
    }

    /// Returns the number of history events by author, if a server answers in time at the given consistency.
    pub(crate) async fn try_events_by_author(
        &mut self,
        confirmed: Consistency,
        within: Duration,
    ) -> Result<BTreeMap<String, usize>, Status> {
        let linearizable = confirmed == Consistency::Linearizable;
        let request = v1::HistoryRequest { linearizable, ..v1::HistoryRequest::default() };
        let history = |mut admin: AdminClient<Channel>| -> Call<_> {
            let request = request.clone();
            Box::pin(async move { admin.history(request).await })
        };
        let history = self.ask(within, history).await?;
        let mut counts = BTreeMap::new();
        history.events.into_iter().for_each(|event| *counts.entry(event.who).or_default() += 1);
        Ok(counts)
    }

    pub(crate) async fn members(&mut self) -> Result<v1::MembersReply, Status> {
        self.members_within(Duration::from_secs(20)).await
    }

    pub(crate) async fn members_within(&mut self, within: Duration) -> Result<v1::MembersReply, Status> {
        let call = |mut admin: AdminClient<Channel>| -> Call<_> {
            Box::pin(async move { admin.members(v1::MembersRequest {}).await })
        };
        self.ask(within, call).await
    }

    pub(crate) async fn change(
        &mut self,
        change: v1::change_members_request::Change,
    ) -> Result<v1::MembersReply, Status> {
        let request = v1::ChangeMembersRequest {
            request_id: self.fresh_id().0.to_vec().into(),
            author: "test".to_owned(),
            change: Some(change),
        };
        let call = |mut admin: AdminClient<Channel>| -> Call<_> {
            let request = request.clone();
            Box::pin(async move { admin.change_members(request).await })
        };
        self.ask(Duration::from_secs(40), call).await
    }

    /// Returns the id of the leader, once it is in contact with a quorum.
    pub(crate) async fn leader(&mut self) -> u64 {
        let deadline = self.env.clock.boot().after(Duration::from_secs(20));
        loop {
            let state = self.state().await;
            if state.leader != 0 {
                return state.leader;
            }
            assert!(self.env.clock.boot() < deadline, "no leader");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
