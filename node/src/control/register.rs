//! Registers an incarnation of this node with the meta group, exactly once however many retries it takes.
//!
//! Each reply means success, wait, retry or permanent failure. The incarnation's token is written to disk
//! before it is first sent, so that the next incarnation recognizes a registration whose reply was lost.
//! Registration fails if the data directory belongs to another meta group (rule `one-meta-group`), or if its
//! node may still run elsewhere (rule `death-needs-proof`). It waits while the meta group lacks the cluster state in
//! the data directory (rule `same-lineage`).

use super::backoff::jittered;
use super::client::MetaGroup;
use crate::control::Control;
use bytes::Bytes;
use capstan_node_engine::CAPSTAN_VERSION;
use capstan_node_engine::engine::addresses;
use capstan_node_engine::engine::offload::Offload;
use capstan_node_engine::persistence::identity::{DataDir, DataDirError, Identity};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{GroupId, Incarnation, NodeId, SpawnToken, Version};
use capstan_proto::level::Level;
use capstan_proto::lineage::StateId;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1::nodes_client::NodesClient;
use capstan_proto::rpc::{redirect, v1};
use capstan_proto::topology::{Predecessor, ProcessPlace};
use std::time::Duration;
use tonic::Code;

/// How long to wait for one reply of a meta server. Longer than the leader's own timeout for a proposal, so
/// that a slow commit gets a reply instead of a retry.
const REPLY_TIMEOUT: Duration = Duration::from_secs(6);
/// The longest delay before a retry after a failed call.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The longest wait before the next registration request, even if a meta server asks for more.
const REQUESTED_DELAY_MAX: Duration = Duration::from_secs(10);
/// Why a node waits that does not know the IP at which its peers can reach it.
const NO_ADDRESS: &str = "this node does not know its own IP address, because no name in --meta resolves to an \
    address of a family that it listens on: check those names and `bind`, or set cluster-announce-ip";

/// A permanent failure to register this incarnation.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    /// The identity could not be written to the data directory.
    #[error(transparent)]
    Dir(#[from] DataDirError),
    /// The configured meta servers belong to another meta group than this node does (rule `one-meta-group`).
    #[error(
        "the meta servers belong to group {theirs}, but this node belongs to group {ours}: give it its own group's --meta, or an empty --dir"
    )]
    OtherGroup {
        /// The group that this node belongs to.
        ours: GroupId,
        /// The group that replied.
        theirs: GroupId,
    },
    /// The node is running elsewhere, or has run elsewhere since this directory was copied.
    #[error(
        "this directory is a copy of node {node}, which may still run elsewhere (incarnation {current}). To put the copy back, stop that node with SIGTERM; if it has stopped in another way or its host is gone, run `capstan lost {node}`. Then start again. To add a node, use an empty --dir"
    )]
    RunsElsewhere {
        /// The node that this directory is a copy of.
        node: NodeId,
        /// The incarnation that is registered now.
        current: Incarnation,
    },
    /// The meta group rejected the registration.
    #[error("the meta group refuses this node ({code}): {why}")]
    Refused {
        /// The stable error code.
        code: String,
        /// The human-readable reason.
        why: String,
    },
    /// The node was asked to stop before it was registered.
    #[error("stopped before the node was registered")]
    Stopped,
}

/// The inputs for registering one incarnation.
#[allow(missing_debug_implementations)]
pub(crate) struct Registration<'a> {
    pub core: &'a Control,
    /// The client of the meta group.
    pub group: &'a MetaGroup,
    /// The data directory.
    pub dir: &'a DataDir,
    /// The meta group and the id of the cluster state in the data directory.
    pub saved_state: Option<(GroupId, StateId)>,
    /// Where this process runs.
    pub place: ProcessPlace,
    /// The random token of this incarnation, chosen by the supervisor if there is one.
    pub token: SpawnToken,
    /// Runs blocking calls.
    pub offload: Offload,
}

/// A registration that is still incomplete after this long is logged. It is logged again at every
/// [`LOG_EVERY`], or after this long if the reason has changed.
const LOG_AFTER: Duration = Duration::from_secs(3);
const LOG_EVERY: Duration = Duration::from_secs(60);

/// What a registration remembers between its requests.
struct Waiting {
    /// When the wait was last logged, or else when it began.
    logged_at: BootInstant,
    /// The reason that was last logged, without its digits, which change with every countdown.
    logged_reason: Option<String>,
    /// The tokens of the processes that have recorded their end in this directory.
    ended: Vec<SpawnToken>,
    /// Whether the meta group has shown that this directory is a copy from an earlier incarnation.
    is_older_copy: bool,
}

impl Waiting {
    /// Returns what the directory shows about the incarnation `last`.
    fn predecessor(&self, last: Option<Incarnation>) -> Predecessor {
        match last {
            _ if self.is_older_copy => Predecessor::NewerThanDirectory,
            Some(last) if self.ended.contains(&last.token) => Predecessor::Ended,
            Some(_) | None => Predecessor::Unknown,
        }
    }
}

enum Next {
    Registered(GroupId, Incarnation, Version),
    Again(Duration),
}

impl Registration<'_> {
    /// Retries until the incarnation is registered, without a time limit. Keeps `identity` up to date on
    /// disk. Returns the incarnation, and a version of the cluster state that lists it.
    pub(crate) async fn register(
        &self,
        identity: &mut Identity,
    ) -> Result<(Incarnation, Version), RegisterError> {
        identity.attempt(self.token);
        self.save_identity(identity).await?;
        let dir = self.dir.clone();
        let ended = self.offload.run(move || dir.ended()).await.ok_or(RegisterError::Stopped)?;
        let logged_at = self.core.engine.now();
        let mut waiting = Waiting { logged_at, logged_reason: None, ended, is_older_copy: false };
        loop {
            let next = tokio::select! {
                biased;
                next = self.ask(identity, &mut waiting) => next?,
                () = self.core.engine.stopping.requested() => return Err(RegisterError::Stopped),
            };
            match next {
                Next::Registered(group, incarnation, version) => {
                    identity.registered(group, incarnation);
                    self.save_identity(identity).await?;
                    return Ok((incarnation, version));
                }
                Next::Again(pause) => tokio::select! {
                    biased;
                    () = tokio::time::sleep(pause) => {}
                    () = self.core.engine.stopping.requested() => return Err(RegisterError::Stopped),
                },
            }
        }
    }

    async fn ask(&self, identity: &mut Identity, waiting: &mut Waiting) -> Result<Next, RegisterError> {
        let (address, channel) = match self.group.pick() {
            Ok(picked) => picked,
            Err(error) => return Ok(self.retry_later(waiting, &error.to_string())),
        };
        addresses::discover_route(&self.core.engine, &address).await;
        if !addresses::is_ip_known(&self.core.engine) {
            self.group.mark_unreachable(&address);
            return Ok(self.retry_later(waiting, NO_ADDRESS));
        }
        identity.group = self.core.engine.group_binding.adopter().or(identity.group);
        let request = self.request(identity, waiting.predecessor(identity.last));
        let mut client = NodesClient::new(channel);
        let answer = tokio::time::timeout(REPLY_TIMEOUT, client.register(request)).await;
        let reply = match answer {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) => {
                let led = redirect::leader(&status).is_some();
                self.group.failed(&address, &status);
                let refused = matches!(
                    status.code(),
                    Code::InvalidArgument | Code::PermissionDenied | Code::FailedPrecondition
                );
                if refused && !led {
                    let why = status.message().to_owned();
                    return Err(RegisterError::Refused { code: status.code().to_string(), why });
                }
                let pause = self.retry_later(waiting, &format!("{address}: {}", redirect::reason(&status)));
                return Ok(if led { Next::Again(Duration::ZERO) } else { pause });
            }
            Err(_) => {
                self.group.mark_unreachable(&address);
                return Ok(self.retry_later(waiting, &format!("{address} does not answer")));
            }
        };
        self.group.set_leader(&address);
        // This server's name may have begun to resolve only now, and give a better route than loopback.
        // Heartbeats report the change.
        addresses::discover_route(&self.core.engine, &address).await;
        match self.handle_reply(identity, reply, waiting) {
            Ok(next) => next,
            Err(bad) => Ok(self.retry_later(waiting, &format!("{address}: {bad}"))),
        }
    }

    fn request(&self, identity: &Identity, predecessor: Predecessor) -> v1::RegisterRequest {
        let saved_state = self.saved_state.filter(|(group, _)| Some(*group) == identity.group);
        v1::RegisterRequest {
            node: Bytes::copy_from_slice(&identity.node.0),
            token: Bytes::copy_from_slice(&self.token.0),
            place: Some((&self.place).into()),
            addresses: Some((&addresses::announced(&self.core.engine)).into()),
            software: CAPSTAN_VERSION.to_owned(),
            group: identity.group.map(|group| Bytes::copy_from_slice(&group.0)).unwrap_or_default(),
            last: identity.last.as_ref().map(Into::into),
            level: Level::NEWEST.0,
            adopted: self.core.engine.group_binding.adopter().is_some(),
            predecessor: predecessor as u32,
            seen: saved_state.map(|(_, id)| id.into()),
        }
    }

    fn handle_reply(
        &self,
        identity: &mut Identity,
        reply: v1::RegisterReply,
        waiting: &mut Waiting,
    ) -> Result<Result<Next, RegisterError>, BadMessage> {
        if !reply.group.is_empty() {
            let theirs = GroupId::from_slice(&reply.group)?;
            if let Some(ours) = identity.group.filter(|ours| *ours != theirs) {
                return Ok(Err(RegisterError::OtherGroup { ours, theirs }));
            }
        }
        if reply.wait_ms > 0 {
            self.retry_later(waiting, &reply.wait_why);
            return Ok(Ok(Next::Again(Duration::from_millis(reply.wait_ms).min(REQUESTED_DELAY_MAX))));
        }
        if let Some(current) = reply.current.clone() {
            let current = Incarnation::try_from(current)?;
            // If an earlier incarnation of this directory was registered but exited before it got the reply,
            // register as its successor.
            return Ok(match identity.learn(current) {
                true if current.token != self.token => Ok(Next::Again(Duration::ZERO)),
                _ if identity.last == Some(current) => Err(refused(reply)),
                // An older copy of the data directory was restored, and the node's newer incarnation has
                // ended. The copy's log is older than the shard's epoch, so this node is promoted only if no
                // other holder has more (rule `wait-for-holders`).
                _ if reply.current_ended
                    && identity.last.is_none_or(|last| last.counter <= current.counter) =>
                {
                    tracing::warn!(
                        incarnation = current.counter,
                        "this directory is an older copy: the node has run elsewhere since, and what it wrote there is not here"
                    );
                    (identity.last, waiting.is_older_copy) = (Some(current), true);
                    Ok(Next::Again(Duration::ZERO))
                }
                _ => Err(RegisterError::RunsElsewhere { node: identity.node, current }),
            });
        }
        if !reply.rejected_code.is_empty() {
            return Ok(Err(refused(reply)));
        }
        if self.core.engine.is_in_plain_group() && !reply.knows_plain {
            let why = "its release has no plain groups: upgrade the meta servers first".to_owned();
            return Ok(Err(RegisterError::Refused { code: "PLAIN".to_owned(), why }));
        }
        let incarnation = reply.incarnation.ok_or(BadMessage::Missing("incarnation"))?.try_into()?;
        let version = reply.version.ok_or(BadMessage::Missing("version"))?.try_into()?;
        self.core.acl.expect_users(reply.has_users);
        Ok(Ok(Next::Registered(GroupId::from_slice(&reply.group)?, incarnation, version)))
    }

    /// Returns a retry after a jittered delay. Logs `why` if the registration is taking long.
    fn retry_later(&self, waiting: &mut Waiting, why: &str) -> Next {
        let now = self.core.engine.now();
        let reason = Some(why.replace(|letter: char| letter.is_ascii_digit(), ""));
        let pause = if reason == waiting.logged_reason { LOG_EVERY } else { LOG_AFTER };
        if now.since(waiting.logged_at) >= pause {
            tracing::info!(why, "cannot register with the meta group yet: retrying");
            (waiting.logged_at, waiting.logged_reason) = (now, reason);
        } else {
            tracing::debug!(why, "not registered yet");
        }
        Next::Again(jittered(RETRY_DELAY, self.core.engine.env.random.u64()))
    }

    async fn save_identity(&self, identity: &Identity) -> Result<(), RegisterError> {
        let (dir, identity) = (self.dir.clone(), identity.clone());
        let kept = self.offload.run(move || dir.save_identity(&identity)).await;
        kept.ok_or(RegisterError::Stopped)?.map_err(RegisterError::from)
    }
}

fn refused(reply: v1::RegisterReply) -> RegisterError {
    RegisterError::Refused { code: reply.rejected_code, why: reply.rejected_why }
}
