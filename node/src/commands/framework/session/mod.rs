//! The state that a connection keeps between commands. The commands and `dispatch` modify it.

pub(crate) mod fieldsets;
pub mod link;
pub(crate) mod notice_subscription;
pub(crate) mod sync;

use super::Flags;
use super::lookup::Command;
use crate::clients::deferred_reply::DeferredReply;
use crate::clients::{Client, ClientKind};
use capstan_node_engine::engine::gathering::Gathering;
use capstan_node_engine::view::LocalEndpoint;
use capstan_node_resp::args::OwnedArgs;
use capstan_node_resp::{Error, Reply, Resp};
use capstan_node_store::watch::Watched;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use notice_subscription::NoticeSubscription;
use std::sync::Arc;
use sync::RdbTransfer;

/// The state of one connection.
#[derive(Debug, Default)]
pub struct Session {
    /// The connection's entry in the client registry. `None` for a session without a connection, as in tests.
    pub client: Option<Arc<Client>>,
    /// Whether the commands come from an append-only file, which an older Redis may have written.
    pub is_import: bool,
    /// Whether the connection is to the Sentinel port.
    pub is_sentinel: bool,
    pub kind: ClientKind,
    /// Set if the connection is a gateway's link.
    pub link: Option<Box<link::LinkState>>,
    /// The lines of the section Keyspace for a gateway client's next INFO, if all shards have answered.
    pub keyspace: Option<String>,
    /// The selected database.
    pub db: u8,
    /// The protocol version.
    pub resp: Resp,
    /// Whether the client may run commands other than HELLO and AUTH.
    pub authenticated: bool,
    /// The ACL user of the connection.
    pub login: super::login::Login,
    /// Set by READONLY: a replica may serve reads.
    pub readonly: bool,
    /// Seeds the choices of SPOP and similar commands. `None` until the first of them.
    pub random: Option<capstan_node_store::usage::SplitMix64>,
    /// Set by ASKING, for the next command only.
    pub asking: bool,
    /// Set when a refused EXEC ends WATCH, for the gateway, which keeps its clients' watches elsewhere.
    pub was_exec_refused: bool,
    /// The slot that this connection keeps open on this node while a tool such as `redis-cli --cluster fix`
    /// collects its keys.
    pub gathering: Option<Gathering>,
    /// The open transaction, after MULTI.
    pub multi: Option<Box<Multi>>,
    /// The combined flags of the commands run inside transactions and scripts. `dispatch` reads and clears
    /// this field to find out whether any of them was a write.
    pub executed: Flags,
    /// State shared between `dispatch` and the scripts that the current command runs.
    pub scripts: ScriptState,
    /// The keys under WATCH.
    pub watched: Watched,
    /// Set while the session replays the files of Valkey, which also logs JSON writes that have changed nothing.
    pub replays_valkey: bool,
    /// What HIMPORT PREPARE has defined.
    pub fieldsets: fieldsets::Fieldsets,
    /// The CLIENT TRACKING state, if tracking is on.
    pub tracking: Option<Box<crate::clients::tracking::Tracking>>,
    /// The CLIENT REPLY mode.
    pub reply: ReplyMode,
    /// Set by CLIENT NO-TOUCH: reads do not update a key's access time.
    pub no_touch: bool,
    /// Whether the next command is waiting because of CLIENT PAUSE.
    pub is_paused: bool,
    /// Set while the connection is in MONITOR mode.
    pub monitoring: Option<crate::clients::monitors::Monitoring>,
    /// Whether the client has ever asked for pushes. Pushes that arrive while a command runs are sent after
    /// its reply.
    pub receives_pushes: bool,
    /// Whether the current pipeline has subscribed to a pub/sub channel. Its replies are then delayed until
    /// the other nodes know of the subscription.
    pub has_subscribed: bool,
    /// Set when a transaction or script publishes on a primary. `dispatch` clears it once their writes are in
    /// the log.
    pub publishing: Option<crate::pubsub::OpenTransaction>,
    /// Set while CLIENT MAINT_NOTIFICATIONS is on.
    pub notices: Option<Box<NoticeSubscription>>,
    /// The deferred reply of the last command. The connection runs no further command until it is ready.
    pub later: Option<DeferredReply>,
    /// What to include in the RDB file that SYNC sends.
    pub sync_contents: capstan_node_engine::replication::feed::Contents,
    /// The RDB file that SYNC streams after the last reply. Nothing else is sent after it.
    pub rdb_transfer: Option<Box<RdbTransfer>>,
    /// What the client has said with REPLCONF, for PSYNC or SYNC.
    pub handshake: sync::Handshake,
    /// Set by PSYNC or SYNC, whose feed follows the last reply. Nothing else is sent after it.
    pub feed: Option<Box<sync::FeedRequest>>,
    /// Set by STANDBY LINK, whose messages follow the last reply. Nothing else is sent after them.
    pub standby_link: Option<Box<capstan_proto::rpc::v1::LinkRequest>>,
    /// The number of consecutive times that the next command could not run because a lane was locked.
    pub lock_attempts: u32,
    /// Whether the next command has waited in vain for a key that is moving to another shard.
    pub transfer_wait_timed_out: bool,
    /// When the next command may run, if the client has written vectors faster than they are linked. Its replies are not
    /// delayed instead, because a failover meanwhile would discard them.
    pub throttled_until: Option<BootInstant>,
    /// The command of the deferred reply, if it is timed when that reply is ready.
    pub timed_call: Option<Box<super::invoke::account::TimedCall>>,
    /// The position of the newest batch that contains a write of this connection. WAIT waits for this
    /// position.
    pub written: Position,
    /// Whether to close the connection once the pending replies are sent, as after QUIT or a protocol error.
    pub closing: bool,
}

impl Session {
    /// Returns the channels to which this connection can subscribe.
    pub(crate) fn channels<'c>(&self, core: &'c crate::core::NodeCore) -> &'c crate::pubsub::PubSub {
        match self.kind {
            ClientKind::Direct if self.is_sentinel => &core.sentinel_channels,
            ClientKind::Direct | ClientKind::Gateway => &core.pubsub,
            ClientKind::Link => &core.link_channels,
        }
    }

    /// Returns the subscription to maintenance notifications, unless CLIENT REPLY or an open transaction
    /// suppresses them.
    #[inline]
    pub(crate) fn active_notices(&mut self) -> Option<&mut NoticeSubscription> {
        self.notices.as_deref_mut().filter(|_| self.reply == ReplyMode::On && self.multi.is_none())
    }

    /// Returns whether the client is a RESP2 subscriber.
    #[inline]
    pub(crate) fn is_in_subscriber_mode(&self) -> bool {
        self.receives_pushes && self.client.as_ref().is_some_and(|client| client.is_in_subscriber_mode())
    }

    /// Appends the pushes that arrived while the client's commands ran to `out`, which must end with a
    /// complete reply.
    #[inline(always)]
    pub(crate) fn take_pushes(&self, out: &mut Reply) {
        if self.receives_pushes
            && !self.closing
            && !self.is_taken_over()
            && let Some(outbox) = self.client.as_ref().and_then(|client| client.outbox())
        {
            outbox.take_pushes(out);
        }
    }

    /// Returns whether the reply to the last command is still outstanding.
    #[inline]
    #[must_use]
    pub const fn answers_later(&self) -> bool {
        self.later.is_some() || self.is_taken_over()
    }

    /// Returns whether SYNC, PSYNC or STANDBY LINK is about to take the connection over.
    #[inline]
    pub(crate) const fn is_taken_over(&self) -> bool {
        self.rdb_transfer.is_some() || self.feed.is_some() || self.standby_link.is_some()
    }

    /// Records that `batch` contains a write of this connection. A `batch` of 0 means that nothing was
    /// logged.
    pub fn note_written(&mut self, epoch: ShardEpoch, batch: u64) {
        if batch > 0 {
            self.written = self.written.max(Position { epoch, batch: BatchNumber(batch) });
        }
    }

    /// Returns whether a deferred reply should be sent to the client. This consumes a pending CLIENT REPLY
    /// SKIP.
    pub fn wants_late_answer(&mut self) -> bool {
        let mode = self.reply;
        if mode == ReplyMode::SkipNext {
            self.reply = ReplyMode::On;
        }
        mode == ReplyMode::On
    }
}

/// The commands queued since MULTI.
#[derive(Debug, Default)]
pub struct Multi {
    /// The commands, in order of arrival.
    pub queue: Vec<(Command, OwnedArgs)>,
    /// Whether a command was rejected, which makes EXEC abort.
    pub aborted: bool,
    /// The size of the queue in bytes.
    pub size: usize,
    /// The combined flags of the queued commands.
    pub flags: Flags,
    /// The arguments of EXEC, once an EXEC with conditions has arrived.
    pub conditions: Option<OwnedArgs>,
}

impl Multi {
    /// Iterates over the arguments whose keys EXEC uses: those of each queued command, and then its conditions.
    pub(crate) fn all_args(&self) -> impl Iterator<Item = &OwnedArgs> {
        self.queue.iter().map(|(_, args)| args).chain(&self.conditions)
    }

    /// Queues a command, unless the queue would exceed `bytes_max`.
    pub(crate) fn push(&mut self, command: Command, args: OwnedArgs, bytes_max: u64) -> Result<(), Error> {
        let size = self.size + args.size();
        if size as u64 > bytes_max {
            return Err(Error::err("transaction exceeds client-query-buffer-limit"));
        }
        self.size = size;
        self.flags |= command.spec.flags;
        self.queue.push((command, args));
        Ok(())
    }
}

/// The mode set by CLIENT REPLY.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// After CLIENT REPLY SKIP: suppress the next command's reply, then return to `On`.
    SkipNext,
}

/// Returns this node's IP address on the client's connection, and whether the connection uses TLS. Replies
/// that name this node fall back on this address if the node does not know its own.
#[must_use]
pub(crate) fn own_ip(session: &Session) -> LocalEndpoint<'static> {
    let reached = session.client.as_ref().map(|client| client.to.ip());
    let ip = reached.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_canonical().to_string());
    let is_tls = session.client.as_ref().is_some_and(|client| client.is_tls());
    LocalEndpoint { ip: ip.unwrap_or_default().into(), is_tls }
}

/// Per-connection state that is shared between `dispatch` and the scripts that a command runs.
#[derive(Debug, Clone, Copy, Default)]
pub struct ScriptState {
    /// Whether memory use was over the limit before the command, and eviction did not help.
    pub(crate) is_out_of_memory: bool,
    /// Whether the connection's task must yield to tokio before its next command. Set when a script has run
    /// for long, or has handed its worker thread's other tasks to another thread.
    pub(crate) must_yield: bool,
    /// Whether a script has locked, while running, a further slot that this node serves as the primary. The
    /// reply may then be sent only while the lease is valid.
    pub(crate) under_lease: bool,
    /// In a plain group: a slot whose check the current transaction, or one of its scripts, has passed.
    pub(crate) checked_slot: Option<capstan_proto::slot::Slot>,
    /// The time of a script's last reading of the clock.
    pub(crate) last_clock_read: BootInstant,
    /// The digest of the current EVAL's or EVALSHA's script, if `dispatch` has it.
    pub(crate) source_digest: Option<capstan_node_lua::Sha>,
    /// Whether the client has sent SCRIPT DEBUG YES or SYNC, and so expects a debugging session instead of a
    /// normal run of its scripts.
    pub(crate) expects_debugger: bool,
}
