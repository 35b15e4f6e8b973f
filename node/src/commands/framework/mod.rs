//! What all commands share: the types of a row, the contexts, the session, and the checks and accounting around a call.
//!
//! Nothing here imports a family of commands. `tests/tidy/commands.rs` checks that.

pub(crate) mod categories;
pub(crate) mod help;
pub(crate) mod invoke;
pub(crate) mod key_specs;
pub(crate) mod level;
pub(crate) mod limits;
pub(crate) mod login;
pub(crate) mod lookup;
pub(crate) mod missing;
pub(crate) mod permit;
pub(crate) mod secrets;
pub mod session;
pub(crate) mod table;
pub(crate) mod work;

use crate::clients::blocking::{self, Wanted};
use crate::core::NodeCore;
use crate::key::Key;
use crate::resp::{Reply, Resp};
use crate::store::Data;
use capstan_proto::env::UnixMs;
use invoke::call::Within;
use lookup::CommandTable;
use session::Session;
use session::own_ip;
use std::time::Duration;

pub(crate) use crate::resp::args::Args;
pub(crate) use table::{Arg, Flags, Group, Keys, Spec};

/// What a command function answers: the reply is in `ctx.out`, or the error is written for it.
pub(crate) type Outcome = Result<(), crate::resp::Error>;

/// What a command can see and do. The fields are apart so that a value borrowed from `data` can be written to `out`.
#[allow(missing_debug_implementations)]
pub struct Ctx<'a> {
    /// The node.
    pub core: &'a NodeCore,
    /// The rows of all commands.
    pub table: &'static CommandTable,
    /// The connection's state.
    pub session: &'a mut Session,
    /// The reply.
    pub out: &'a mut Reply,
    /// The keyspace: the lanes of the command's keys are locked already; others are visited in turn.
    pub data: Data<'a>,
    /// The wall clock, the same for a whole batch (and so for a whole transaction).
    pub now: UnixMs,
    /// Who asks for the command.
    pub within: Within,
}

impl Ctx<'_> {
    /// Lets the command wait for one of these keys, whose lanes are held. Not inside a transaction.
    pub(crate) fn block_on<'k>(
        &mut self,
        args: Args<'_>,
        keys: impl Iterator<Item = Key<'k>>,
        wanted: Wanted,
        timeout: Option<Duration>,
    ) {
        let mut attempt = permit::guarded(self, args, wanted.attempt);
        if let (Some(client), Some(_)) = (&self.session.client, &self.session.tracking) {
            attempt = client.reply_before_pushes(self.core, attempt);
        }
        let wanted = Wanted { attempt, ..wanted };
        let id = self.session.client.as_ref().map_or(0, |client| client.id);
        let (node, client) =
            ((&self.core.lanes, &self.core.blocking), (id, self.session.resp, own_ip(self.session)));
        self.session.later = Some(blocking::wait(node, client, &mut self.data, keys, wanted, timeout));
    }

    /// Changes the protocol version from the next byte on. RESP2 has no maintenance notifications.
    pub fn set_resp(&mut self, resp: Resp) {
        if let Some(client) = self.session.client.as_ref().filter(|_| resp != self.session.resp) {
            let earlier = client.set_push_resp(resp);
            // Inside EXEC's reply there is no place for pushes in the old version.
            if self.within == Within::Connection {
                self.out.raw(&earlier);
            }
        }
        self.session.resp = resp;
        self.session.listening.take_if(|_| resp == Resp::Two);
        self.out.set_resp(resp);
    }
}
