//! Asks data nodes questions through the meta servers (`meta/src/inspection.rs`).

use super::{AskError, Client};
use crate::admin::login::CallerHeader;
use capstan_proto::ids::NodeId;
use capstan_proto::inspection::{ANSWER_TIMEOUT, Question, measuring_time};
use capstan_proto::rpc::redirect;
use capstan_proto::rpc::transport::MESSAGE_MAX;
use capstan_proto::rpc::v1::inspection_client::InspectionClient;
use capstan_proto::rpc::v1::{self, answer::About};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The maximum number of nodes that [`Inspector::ask_each`] asks at the same time.
const NODES_AT_ONCE_MAX: usize = 128;
/// The time allowed for the round trip to a meta server.
const TRANSPORT_TIME_MAX: Duration = Duration::from_secs(2);
/// A node that has just started, or has lost its meta server, connects within this many rounds over all
/// servers, with `ROUND_PAUSE` after each.
const ROUNDS_MAX: usize = 8;
const ROUND_PAUSE: Duration = Duration::from_millis(250);

type Server = InspectionClient<InterceptedService<Channel, CallerHeader>>;

/// The reason that a node's answer is missing. Its text calls the node "it".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(in crate::admin) enum NoAnswer {
    /// The user may not ask this question, of any node.
    #[error("refused: {0}")]
    Denied(String),
    /// The question has not reached the node.
    #[error("it is down, is still starting, cannot reach the meta group, or runs a release before 0.6.0")]
    NotConnected,
    /// The node or its meta server has declined the question, which had no effect.
    #[error("{0}")]
    Refused(String),
    /// The question may have reached the node, and may have had its effect.
    #[error("{0}")]
    Lost(String),
}

/// Asks data nodes. Its clones share their connections.
#[derive(Clone)]
pub(in crate::admin) struct Inspector {
    servers: Vec<Server>,
    /// For each node, the index in `servers` of the one that last had its answer.
    routes: Arc<Mutex<BTreeMap<NodeId, usize>>>,
}

impl Client {
    /// Returns an inspector that goes through the reachable servers of `group`.
    pub(in crate::admin) fn inspector_of(&mut self, group: &v1::MembersReply) -> Inspector {
        let mut members = Vec::from_iter(group.members.iter().filter(|member| member.reachable));
        // The nodes of a small cluster watch the leader.
        members.sort_by_key(|member| member.id != group.leader);
        let servers = members.into_iter().filter_map(|member| {
            let channel = self.channel(&member.address).ok()?;
            let server = InspectionClient::with_interceptor(channel, self.login.caller_header());
            Some(server.max_decoding_message_size(MESSAGE_MAX))
        });
        Inspector { servers: servers.collect(), routes: Arc::default() }
    }

    /// Fetches the meta group's members, and returns an inspector that goes through them.
    pub(in crate::admin) async fn inspector(&mut self) -> Result<Inspector, AskError> {
        let group = self.members().await?;
        Ok(self.inspector_of(&group))
    }
}

impl Inspector {
    /// Asks `node`. The question reaches the node at most once.
    pub(in crate::admin) async fn ask<Q: Question>(
        &self,
        node: NodeId,
        question: Q,
    ) -> Result<Q::Answer, NoAnswer> {
        match self.find_and_ask(node, question.into()).await?.about {
            Some(About::Refused(why)) => Err(NoAnswer::Refused(why)),
            about => about.and_then(Q::answer_in).ok_or_else(|| {
                NoAnswer::Lost("its answer cannot be decoded: use the CLI of its release".to_owned())
            }),
        }
    }

    /// Asks each of `nodes` the same question, many at the same time. Returns the answers in their order.
    pub(in crate::admin) async fn ask_each<Q: Question + Clone>(
        &self,
        nodes: Vec<NodeId>,
        question: Q,
    ) -> Vec<(NodeId, Result<Q::Answer, NoAnswer>)> {
        let asking = Vec::from_iter(nodes.into_iter().map(|node| {
            let question = question.clone();
            async move { (node, self.ask(node, question).await) }
        }));
        stream::iter(asking).buffered(NODES_AT_ONCE_MAX).collect().await
    }

    async fn find_and_ask(&self, node: NodeId, question: v1::Question) -> Result<v1::Answer, NoAnswer> {
        let timeout = measuring_time(&question) + ANSWER_TIMEOUT + TRANSPORT_TIME_MAX;
        let request = v1::InspectRequest { node: node.0.to_vec().into(), question: Some(question) };
        let first = self.routes.lock().get(&node).copied().unwrap_or_default();
        let mut indexes = Vec::from_iter((first..self.servers.len()).chain(0..first));
        let mut failure = NoAnswer::Refused("no meta server is reachable".to_owned());
        for round in 0..ROUNDS_MAX {
            if round > 0 && !indexes.is_empty() {
                tokio::time::sleep(ROUND_PAUSE).await;
            }
            for index in std::mem::take(&mut indexes) {
                let mut server = self.servers[index].clone();
                let Ok(reply) = tokio::time::timeout(timeout, server.inspect(request.clone())).await else {
                    return Err(NoAnswer::Lost("its meta server has not answered in time".to_owned()));
                };
                match reply.map(|reply| reply.into_inner().answer) {
                    Ok(Some(answer)) => {
                        self.routes.lock().insert(node, index);
                        return Ok(answer);
                    }
                    Ok(None) => {
                        indexes.push(index);
                        failure = NoAnswer::NotConnected;
                    }
                    Err(status) if status.code() == Code::Unimplemented => failure = NoAnswer::NotConnected,
                    Err(status) if redirect::never_sent(&status) => {}
                    Err(status) => return Err(classify(&status)),
                }
            }
        }
        Err(failure)
    }
}

fn classify(status: &Status) -> NoAnswer {
    match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => NoAnswer::Denied(status.message().to_owned()),
        Code::ResourceExhausted | Code::InvalidArgument | Code::FailedPrecondition => {
            NoAnswer::Refused(status.message().to_owned())
        }
        Code::DeadlineExceeded => NoAnswer::Lost(status.message().to_owned()),
        _ => NoAnswer::Lost(format!("its meta server has failed: {}", redirect::reason(status))),
    }
}
