//! The context of a data-type command: the keyspace, the reply, and a few narrow questions to the node.
//!
//! The node and the session are private to the framework. If a data type needs more from them, add a method
//! here.

use super::invoke::call::Within;
use super::lookup::CommandTable;
use super::registered_wait::ValueReader;
use super::session::{Session, own_ip};
use super::{Args, Outcome, acl_check};
use crate::clients::blocking::last_read::{self, LastRead};
use crate::clients::blocking::readers::{self, Reader};
use crate::clients::blocking::{self, Recipient, ServeFn, Wanted};
use crate::clients::{ClientKind, gateway_client_limit};
use crate::core::NodeCore;
use crate::gateway::wire::Stop;
use capstan_node_datatype::Descriptor;
use capstan_node_datatype::command::blocking::Wait;
use capstan_node_engine::config::Key as Setting;
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::Data;
use capstan_node_store::object::Kind;
use capstan_node_store::raw::LENGTH_MAX;
use capstan_node_store::usage::SplitMix64;
use capstan_proto::env::UnixMs;
use std::sync::Arc;
use std::time::Duration;

/// What a data-type command can see and do. It borrows from a [`Ctx`](super::Ctx) for `'c`.
#[allow(missing_debug_implementations)]
pub struct DataCtx<'c, 'a> {
    /// The reply.
    pub out: &'c mut Reply,
    /// The keyspace. The lanes of the command's keys are locked.
    pub data: &'c mut Data<'a>,
    /// The wall-clock time, which is the same for a whole transaction.
    pub now: UnixMs,
    /// Whether a client, EXEC or a script runs the command.
    pub within: Within,
    pub(super) core: &'a NodeCore,
    pub(super) table: &'static CommandTable,
    pub(super) session: &'c mut Session,
}

/// How a blocked XREAD or XREADGROUP waits.
pub(crate) struct StreamWait {
    /// Tries to serve the client from one of its keys.
    pub(crate) attempt: ServeFn,
    /// Whether serving the client changes the stream.
    pub(crate) writes: bool,
    /// How often to try again even if no entry was added.
    pub(crate) poll_interval: Option<Duration>,
    /// The maximum time to wait, or `None` for no limit.
    pub(crate) timeout: Option<Duration>,
}

/// Returns the length of the longest string that a command may create: `proto-max-bulk-len`, but no more than
/// an entry can hold (I12).
pub(crate) fn value_bytes_max(core: &NodeCore) -> u64 {
    core.config().size(Setting::ProtoMaxBulkLen).min(LENGTH_MAX as u64)
}

impl Session {
    /// Returns a random number that is not fit for secrets. Only a connection's first call asks the kernel,
    /// which costs more than a typical command.
    pub(super) fn random_seed(&mut self, core: &NodeCore) -> u64 {
        self.random.get_or_insert_with(|| SplitMix64(core.engine.env.random.u64())).next_u64()
    }
}

impl<'a> DataCtx<'_, 'a> {
    /// Returns a generator for choosing random elements. It is not fit for secrets.
    pub(crate) fn random(&mut self) -> SplitMix64 {
        SplitMix64(self.session.random_seed(self.core))
    }

    /// Returns the length of the longest string that a command may create; see [`value_bytes_max`].
    pub(crate) fn value_bytes_max(&self) -> u64 {
        value_bytes_max(self.core)
    }

    /// Returns `hll-sparse-max-bytes`, the size above which a HyperLogLog becomes dense.
    pub(crate) fn hll_sparse_bytes_max(&self) -> usize {
        usize::try_from(self.core.config().size(Setting::HllSparseMaxBytes)).unwrap_or(usize::MAX)
    }

    /// Returns whether the state of the disk and the number of replicas allow a write now.
    pub(crate) fn accepts_writes(&self) -> bool {
        accepts_writes(self.core)
    }

    /// Blocks the client on `keys`, whose lanes must be locked. Must not be called inside a transaction.
    pub(crate) fn block_on<'k>(
        &mut self,
        args: Args<'_>,
        keys: impl Iterator<Item = Key<'k>>,
        wanted: Wanted,
        timeout: Option<Duration>,
    ) {
        let Some(timeout) = self.remaining_wait(timeout) else { return };
        let mut attempt = acl_check::guarded(self, args, wanted.attempt);
        if let (Some(client), Some(_)) = (&self.session.client, &self.session.tracking) {
            attempt = client.reply_before_pushes(&self.core.engine, attempt);
        }
        let wanted = Wanted { attempt: self.serve_if_connected(attempt), ..wanted };
        let (lanes, blocking) = (self.core.lanes(), &self.core.blocking);
        self.session.later =
            Some(blocking::wait(lanes, blocking, self.recipient(), self.data, keys, wanted, timeout));
    }

    /// Calls `pop` for the command's keys in order, until it returns `true` because it has replied. If it never
    /// does, blocks until a key has a value of type `kind`, or replies with a null array if the command may not
    /// wait.
    pub(crate) fn pop_or_block(
        &mut self,
        args: Args<'_>,
        kind: Kind,
        timeout: Option<Duration>,
        pop: impl Fn(&mut Data<'_>, &mut Reply, Key<'_>) -> Result<bool, Error> + Send + Sync + 'static,
    ) -> Outcome {
        for key in args.keys() {
            if pop(self.data, self.out, key)? {
                return Ok(());
            }
        }
        if self.within.may_wait() {
            self.block_on(
                args,
                args.keys(),
                Wanted { kind, list_len_min: 1, target: None, attempt: Box::new(pop) },
                timeout,
            );
        } else {
            self.out.null_array();
        }
        Ok(())
    }

    /// Calls `transfer` with the command's source and destination keys. Unless it returns `true` because it has
    /// replied, blocks until the source has a value of type `kind` (see [`Wanted`]), or replies with a null array if
    /// the command may not wait.
    pub(crate) fn move_or_block(
        &mut self,
        args: Args<'_>,
        kind: Kind,
        list_len_min: usize,
        timeout: Option<Duration>,
        transfer: impl Fn(&mut Data<'_>, &mut Reply, Key<'_>, Key<'_>) -> Result<bool, Error>
        + Send
        + Sync
        + 'static,
    ) -> Outcome {
        let (source, target) = (args.key(0), args.key(1));
        if transfer(self.data, self.out, source, target)? {
            return Ok(());
        }
        if !self.within.may_wait() {
            self.out.null_array();
            return Ok(());
        }
        let (slot, hash, bytes): (_, _, Box<[u8]>) = (target.slot, target.hash, target.bytes.into());
        let attempt = Box::new(move |data: &mut Data<'_>, out: &mut Reply, key: Key<'_>| {
            transfer(data, out, key, Key { bytes: &bytes, slot, hash })
        });
        let wanted = Wanted { kind, list_len_min, target: Some(slot), attempt };
        self.block_on(args, [source].into_iter(), wanted, timeout);
        Ok(())
    }

    /// Blocks the client until one of the command's streams can serve it. The caller must have checked that
    /// the command may block, which it may not inside a transaction.
    pub(crate) fn block_on_streams(&mut self, args: Args<'_>, wait: StreamWait) {
        let Some(timeout) = self.remaining_wait(wait.timeout) else { return };
        let attempt = self.serve_if_connected(acl_check::guarded(self, args, wait.attempt));
        let core = self.core.me.clone();
        let reader = Reader {
            wanted: Wanted { kind: Kind::Stream, list_len_min: 1, target: None, attempt },
            writes: wait.writes,
            every: wait.poll_interval,
            is_paused: Box::new(move |now| {
                core.upgrade().is_none_or(|core| core.pause.is_on(now) || !accepts_writes(&core))
            }),
            timeout,
        };
        let (engine, blocking) = (&self.core.engine, &self.core.blocking);
        self.session.later =
            Some(readers::wait(engine, blocking, self.recipient(), self.data, args.keys(), reader));
    }

    /// Blocks the client until the value of the command's key, which is missing or of `data_type`, ends `wait`. Must
    /// not be called inside a transaction.
    pub(super) fn block_on_value(
        &mut self,
        args: Args<'_>,
        data_type: &'static Descriptor,
        wait: Wait,
    ) -> Outcome {
        let Some(timeout) = self.remaining_wait(wait.timeout) else { return Ok(()) };
        let (key, mut empty_reply) = (args.key(0), Reply::over(Vec::new(), self.session.resp));
        wait.reader.reply(None, &mut empty_reply)?;
        let value_reader = ValueReader::new(data_type, wait.reader, self.data, key);
        let attempt =
            self.serve_if_connected(acl_check::guarded(self, args, Arc::clone(&value_reader).attempt()));
        let reader = Reader {
            wanted: Wanted { kind: Kind::Registered, list_len_min: 1, target: None, attempt },
            writes: false,
            every: None,
            is_paused: Box::new(|_| false),
            timeout,
        };
        let read = acl_check::guarded(self, args, Arc::clone(&value_reader).last_read());
        let last =
            LastRead { read, is_large: value_reader.is_large(), empty_reply: empty_reply.into_bytes() };
        let (engine, blocking) = (&self.core.engine, &self.core.blocking);
        self.session.later =
            Some(last_read::wait(engine, blocking, self.recipient(), self.data, key, reader, last));
        Ok(())
    }

    /// Returns what is left of the `timeout` of a command that is about to block. Returns `None` if the command must
    /// not block on this link, and then leaves the command to the gateway.
    fn remaining_wait(&mut self, timeout: Option<Duration>) -> Option<Option<Duration>> {
        let Some(request) = self.session.link_request_mut() else { return Some(timeout) };
        let (clients, max_clients) = (&self.core.clients, self.core.config().size(Setting::Maxclients));
        let occupied = clients.count().saturating_sub(clients.count_of(ClientKind::Link)) as usize
            + self.core.blocking.count();
        request.stop = if !request.may_wait {
            Some(Stop::WouldWait)
        } else if occupied as u64 >= gateway_client_limit(max_clients) {
            Some(Stop::Unavailable("too many clients are blocked on its primary: raise maxclients".into()))
        } else {
            None
        };
        request.stop.is_none().then(|| timeout.map(|timeout| timeout.saturating_sub(request.waited)))
    }

    fn recipient(&self) -> Recipient {
        let id = self.session.client.as_ref().map_or(0, |client| client.id);
        Recipient { id, kind: self.session.kind, resp: self.session.resp, own_ip: own_ip(self.session) }
    }

    fn serve_if_connected(&self, attempt: blocking::ServeFn) -> blocking::ServeFn {
        match &self.session.client {
            Some(client) => client.serve_if_connected(&self.core.engine, attempt),
            None => attempt,
        }
    }
}

fn accepts_writes(core: &NodeCore) -> bool {
    !core.disk.is_troubled() && !core.engine.log.lacks_replicas()
}
