//! What a connection remembers between commands. Pure state: who changes it are the commands and `dispatch`.

pub(crate) mod listening;
pub(crate) mod sync;

use super::Flags;
use super::lookup::Command;
use crate::clients::Client;
use crate::clients::answer::Later;
use crate::engine::gathering::Gathering;
use crate::resp::args::OwnedArgs;
use crate::resp::{Reply, Resp};
use crate::store::watch::Watched;
use crate::view::Reached;
use capstan_proto::env::Boot;
use capstan_proto::ids::{BatchNumber, Position, ShardEpoch};
use listening::Listening;
use std::sync::Arc;
use sync::Pouring;

/// The state of one connection.
#[derive(Debug, Default)]
pub struct Session {
    /// Its record among the clients; nothing for a session without a connection (tests).
    pub client: Option<Arc<Client>>,
    /// The selected database.
    pub db: u8,
    /// The protocol version.
    pub resp: Resp,
    /// It may do more than HELLO and AUTH.
    pub authenticated: bool,
    /// The user it acts as.
    pub login: super::login::Login,
    /// READONLY was said: reads may be served from a replica.
    pub readonly: bool,
    /// ASKING was said: holds for the next command.
    pub asking: bool,
    /// The slot whose keys this connection brings together.
    pub gathering: Option<Gathering>,
    /// MULTI was said.
    pub multi: Option<Box<Multi>>,
    /// All that the transactions do which have run since the disk was last minded.
    pub executed: Flags,
    /// What `dispatch` and the scripts of the current command tell each other.
    pub scripts: ScriptState,
    /// The keys under WATCH.
    pub watched: Watched,
    /// CLIENT TRACKING is on.
    pub tracking: Option<Box<crate::clients::tracking::Tracking>>,
    /// CLIENT REPLY.
    pub reply: ReplyMode,
    /// CLIENT NO-TOUCH: reads leave the access clock alone.
    pub no_touch: bool,
    /// CLIENT PAUSE has stopped the next command.
    pub is_paused: bool,
    /// MONITOR was said.
    pub monitoring: Option<crate::clients::monitors::Monitoring>,
    /// It has asked for pushes at some time. Those that come while a command runs follow that command's reply.
    pub receives_pushes: bool,
    /// It has subscribed in this turn, whose replies wait until the other nodes know of that.
    pub has_subscribed: bool,
    /// CLIENT MAINT_NOTIFICATIONS is on.
    pub listening: Option<Box<Listening>>,
    /// The answer of the last command comes later: no command of this connection runs before it is there.
    pub later: Option<Later>,
    /// What the file of SYNC will contain.
    pub sync_contents: sync::Contents,
    /// A file follows the last answer, and then nothing any more.
    pub pouring: Option<Box<Pouring>>,
    /// How often in a row the next command has found a lane taken.
    pub tries: u32,
    /// The newest batch that holds something this connection has written, and the epoch that made it: what WAIT waits for.
    pub written: Position,
    /// Close when the replies written so far have left (QUIT, a protocol error).
    pub closing: bool,
}

impl Session {
    /// What it has heard of notices, if it wants them and may be told now.
    #[inline]
    pub(crate) fn listens(&mut self) -> Option<&mut Listening> {
        self.listening.as_deref_mut().filter(|_| self.reply == ReplyMode::On && self.multi.is_none())
    }

    /// Whether it is a RESP2 subscriber.
    #[inline]
    pub(crate) fn is_in_subscriber_mode(&self) -> bool {
        self.receives_pushes && self.client.as_ref().is_some_and(|client| client.is_in_subscriber_mode())
    }

    /// Writes the pushes that have come during this turn behind its replies so far, which must be whole.
    #[inline]
    pub(crate) fn take_pushes(&self, out: &mut Reply) {
        if self.receives_pushes
            && !self.closing
            && self.pouring.is_none()
            && let Some(outbox) = self.client.as_ref().and_then(|client| client.outbox())
        {
            outbox.take_pushes(out);
        }
    }

    /// Whether the last command has not answered yet.
    #[must_use]
    pub const fn answers_later(&self) -> bool {
        self.later.is_some() || self.pouring.is_some()
    }

    /// Something of this connection is in that batch; 0: nothing is in any.
    pub fn note_written(&mut self, epoch: ShardEpoch, batch: u64) {
        if batch > 0 {
            self.written = self.written.max(Position { epoch, batch: BatchNumber(batch) });
        }
    }

    /// Whether the client wants the answer that has been waited for. CLIENT REPLY SKIP has had its one answer then.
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
    /// In the order in which they came.
    pub queue: Vec<(Command, OwnedArgs)>,
    /// One was refused: EXEC will abort.
    pub aborted: bool,
    /// What the queue occupies.
    pub size: usize,
    /// All that its commands do.
    pub flags: Flags,
}

/// What CLIENT REPLY asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplyMode {
    /// Every reply.
    #[default]
    On,
    /// No reply.
    Off,
    /// CLIENT REPLY SKIP was just said: no reply to the next command, then `On`.
    SkipNext,
}

/// The address that a client reached, for a node that knows no other of its own, and whether it speaks TLS.
#[must_use]
pub(crate) fn own_ip(session: &Session) -> Reached<'static> {
    let reached = session.client.as_ref().map(|client| client.to.ip());
    let ip = reached.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_canonical().to_string());
    let is_tls = session.client.as_ref().is_some_and(|client| client.is_tls());
    Reached { ip: ip.unwrap_or_default().into(), is_tls }
}

/// What `dispatch` and the scripts of a command tell each other.
#[derive(Debug, Clone, Copy, Default)]
pub struct ScriptState {
    /// Memory was over its limit before the command, and eviction did not help.
    pub(crate) is_out_of_memory: bool,
    /// The connection must yield before its next command: this thread may be no worker any more, or much time has passed.
    pub(crate) gives_way: bool,
    /// A script took a slot on demand under the lease.
    pub(crate) under_lease: bool,
    /// When a script last read the clock.
    pub(crate) until: Boot,
    /// The digest of the current EVAL's source, if `dispatch` has computed it.
    pub(crate) source_digest: Option<capstan_node_lua::Sha>,
    /// The client has sent SCRIPT DEBUG YES or SYNC, so it does not expect its scripts to simply run.
    pub(crate) expects_debugger: bool,
}
