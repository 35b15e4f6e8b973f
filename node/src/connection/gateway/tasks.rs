//! The commands of a gateway client that take several exchanges, or a link that the client holds.

use super::super::{Connection, End};
use super::rounds::LinkUse;
use crate::commands::Spec;
use crate::forwarding::batch::{Batch, PartKind, Target};
use crate::forwarding::database::{self, DatabaseCommand};
use crate::forwarding::merge::Merge;
use crate::forwarding::plan::{self, Task};
use crate::forwarding::written::WaitOutcome;
use crate::forwarding::{algebra, default_slot, encoded, error_reply};
use crate::gateway::frames;
use crate::gateway::wire::{self, Caller, Control};
use bytes::Bytes;
use capstan_node_resp::args::{Args, OwnedArgs};
use capstan_node_resp::{Error, Reply};
use capstan_proto::slot::Slot;
use std::sync::Arc;
use std::time::Duration;

/// How long an INFO that does not name the section Keyspace waits for the key counts.
const OPTIONAL_COUNTS_TIMEOUT: Duration = Duration::from_millis(400);

impl Connection {
    /// Runs `task` for the command of `spec` and `args`, and returns its reply.
    pub(super) async fn run_task(
        &mut self,
        task: Task,
        spec: &'static Spec,
        args: OwnedArgs,
    ) -> Result<Bytes, End> {
        match task {
            Task::Database => {
                let command = DatabaseCommand::new(&self.core, &self.session, spec, args.args());
                let began = self.core.now();
                let gathered = command.run(Reply::over(Vec::new(), self.session.resp)).await;
                self.forwarding.was_slow = self.core.now().since(began) > crate::gateway::CLIENT_CHECK_AFTER;
                gathered
                    .written
                    .into_iter()
                    .for_each(|(shard, at)| self.forwarding.written.record(shard, at));
                gathered.reply.ok_or(End::Closed)
            }
            Task::Algebra => Ok(self.run_algebra(spec, args).await?.unwrap_or_else(|error| {
                self.core.note_error(&error);
                error_reply(&error)
            })),
            Task::Wait => self.wait_for_writes(args.args()).await,
            Task::ReadNewEntries(slot) => self.read_new_entries(slot, args.args()).await,
            Task::ReadNewSamples(slot) => self.read_new_samples(slot, args.args()).await,
            Task::Watch(slot) => self.watch(slot, args.args()).await,
            Task::WatchedExec(kind, transaction) => self.exec_watched(kind, &transaction).await,
        }
    }

    fn new_batch(&self) -> Batch {
        plan::new_batch(&self.core, &self.session, self.core.now())
    }

    /// Returns a batch for commands that the gateway makes up to answer one that the client's user may run.
    fn new_internal_batch(&self) -> Batch {
        let mut batch = self.new_batch();
        (batch.caller, batch.is_sequential) = (Caller { user: None, is_resp3: false, ..batch.caller }, false);
        batch
    }

    /// Runs the one part of `batch`.
    async fn run_part(&mut self, batch: &mut Batch, link_use: LinkUse<'_>) -> Result<Bytes, End> {
        Ok(self.run_batch(batch, link_use).await?.pop().unwrap_or_default())
    }

    /// Sends `before KEY after` for each key of `args`, and returns the replies.
    async fn ask_about_keys(
        &mut self,
        before: &[&[u8]],
        args: Args<'_>,
        after: &[&[u8]],
    ) -> Result<Vec<Bytes>, End> {
        let mut batch = self.new_internal_batch();
        for key in args.keys() {
            let kind = PartKind { may_wait: false, ..PartKind::query(Target::Slot(key.slot)) };
            batch.add(kind, |out| {
                wire::encode_command([before, &[key.bytes], after].concat().into_iter(), out)
            });
        }
        self.run_batch(&mut batch, LinkUse::Any).await
    }

    async fn run_algebra(
        &mut self,
        spec: &'static Spec,
        args: OwnedArgs,
    ) -> Result<Result<Bytes, Error>, End> {
        let usages = self.ask_about_keys(&[b"MEMORY", b"USAGE"], args.args(), &[]).await?;
        let bytes = match algebra::copy_bytes(&usages) {
            Ok(bytes) => bytes,
            Err(error) => return Ok(Err(error)),
        };
        let (core, gateway, resp) =
            (Arc::clone(&self.core), Arc::clone(&self.core.gateway), self.session.resp);
        let _permits = gateway.copy_budget.acquire_many(bytes).await;
        let dumps = self.ask_about_keys(&[b"DUMP"], args.args(), &[]).await?;
        let ran = tokio::task::spawn_blocking(move || algebra::run(&core, spec, &args, &dumps, resp)).await;
        ran.map_err(|_| End::Closed)
    }

    /// Runs WAIT or WAITAOF on each shard to which the client has written, and returns the lowest counts.
    async fn wait_for_writes(&mut self, args: Args<'_>) -> Result<Bytes, End> {
        let (mut batch, view) = (self.new_batch(), self.core.engine.view_snapshot());
        let epoch_of = |shard| Some(view.topology().shards.get(&shard)?.epoch);
        let encode = |out: &mut Vec<u8>| wire::encode_command(args.from(0), out);
        let positions = self.forwarding.written.for_wait(|shard| epoch_of(shard).is_some());
        let any_primary = Target::Slot(default_slot(&self.core, &self.session));
        if positions.is_empty() {
            batch.add(PartKind::query(any_primary), encode);
        }
        for (shard, position) in positions {
            batch.add(PartKind::query(shard.map_or(any_primary, Target::Shard)), |out| {
                Control::Written(position).encode(out);
                encode(out);
            });
        }
        batch.may_block = true;
        let replies = self.run_batch(&mut batch, LinkUse::Any).await?;
        let replies = Vec::from_iter(replies.iter().map(|reply| &reply[..]));
        let reply = encoded(self.session.resp, |out| _ = Merge::Minimum.write(&replies, out));
        if !frames::is_error(&reply) {
            self.forwarding.written.note_counted(WaitOutcome::of(&reply, args.from(1)), epoch_of);
        }
        Ok(reply)
    }

    /// Runs a blocking XREAD with the ids that `$` and `+` stand for now. A retry would otherwise miss the entries
    /// that were added since the first attempt.
    async fn read_new_entries(&mut self, slot: Slot, args: Args<'_>) -> Result<Bytes, End> {
        let newest = self.ask_about_keys(&[b"XREVRANGE"], args, &[b"+", b"-", b"COUNT", b"1"]).await?;
        if let Some(error) = newest.iter().find(|reply| frames::is_error(reply)) {
            return Ok(error.clone());
        }
        let mut words = Vec::from_iter(args.from(0));
        for (id, newest) in words.iter_mut().skip(args.len() - args.key_count()).zip(&newest) {
            let newest_id =
                frames::elements(newest).flat_map(frames::elements).next().and_then(frames::string);
            *id = match (*id, newest_id) {
                (b"$", Some(newest_id)) => newest_id,
                (b"$" | b"+", None) => b"0-0",
                (id, _) => id,
            };
        }
        self.run_blocking_read(slot, words).await
    }

    /// Runs a blocking TS.READ with the timestamp that `$` or `+` stands for now, for the same reason.
    async fn read_new_samples(&mut self, slot: Slot, args: Args<'_>) -> Result<Bytes, End> {
        const CURSOR_AT: usize = 2;
        let newest = self.ask_about_keys(&[b"TS.READ"], args, &[b"+"]).await?.pop().unwrap_or_default();
        if frames::is_error(&newest) {
            return Ok(newest);
        }
        let newest_time =
            frames::elements(&newest).flat_map(frames::elements).next().and_then(frames::number);
        let cursor =
            newest_time.map_or(Some(0), |time| time.checked_add((args.at(CURSOR_AT) == b"$").into()));
        // No sample can follow the highest timestamp, so `$` then needs no replacement.
        let cursor = cursor.map(|cursor| cursor.to_string());
        let mut words = Vec::from_iter(args.from(0));
        if let Some((word, cursor)) = words.get_mut(CURSOR_AT).zip(cursor.as_ref()) {
            *word = cursor.as_bytes();
        }
        self.run_blocking_read(slot, words).await
    }

    async fn run_blocking_read(&mut self, slot: Slot, words: Vec<&[u8]>) -> Result<Bytes, End> {
        let mut batch = self.new_batch();
        batch.may_block = true;
        batch.add(PartKind::query(Target::Slot(slot)), |out| wire::encode_command(words.into_iter(), out));
        self.run_part(&mut batch, LinkUse::Any).await
    }

    /// Watches keys on a link that the client then holds until its transaction ends.
    async fn watch(&mut self, slot: Slot, args: Args<'_>) -> Result<Bytes, End> {
        let Some(mut watch) = self.forwarding.watch.take() else { return Ok(Bytes::new()) };
        let mut batch = self.new_batch();
        batch.add(PartKind::query(Target::Slot(slot)), |out| wire::encode_command(args.from(0), out));
        let reply = match &watch.link {
            None => self.run_part(&mut batch, LinkUse::Keep(&mut watch.link)).await?,
            Some(link) => {
                (batch.caller.keeps_watch, batch.fallback) = (true, Some(Bytes::new()));
                self.run_part(&mut batch, LinkUse::Only(link)).await?
            }
        };
        watch.is_lost |= reply.is_empty() || frames::is_error(&reply);
        self.forwarding.watch = Some(watch);
        Ok(if reply.is_empty() { Bytes::from_static(b"+OK\r\n") } else { reply })
    }

    /// Runs a transaction on the link of its watched keys. It answers null if that link's node cannot run it now.
    async fn exec_watched(&mut self, kind: PartKind, transaction: &[u8]) -> Result<Bytes, End> {
        let null = encoded(self.session.resp, Reply::null_array);
        let watch = self.forwarding.watch.take().filter(|watch| !watch.is_lost);
        let Some(link) = watch.and_then(|watch| watch.link) else { return Ok(null) };
        let mut batch = self.new_batch();
        (batch.caller.keeps_watch, batch.fallback) = (true, Some(null));
        batch.add(PartKind { may_wait: true, ..kind }, |out| out.extend_from_slice(transaction));
        let reply = self.run_part(&mut batch, LinkUse::Only(&link)).await?;
        // The transaction may have contained SELECT.
        self.session.db = batch.final_db.unwrap_or(self.session.db);
        Ok(reply)
    }

    /// Returns the lines of INFO's section Keyspace for the whole cluster, or the error reply of a shard.
    pub(super) async fn gather_keyspace(&mut self, is_explicit: bool) -> Result<Result<String, Bytes>, End> {
        let (mut batch, view) = (self.new_internal_batch(), self.core.engine.view_snapshot());
        for shard in view.topology().shards.keys().filter(|shard| !view.runs_of(**shard).is_empty()) {
            let kind = PartKind { may_wait: false, ..PartKind::query(Target::Shard(*shard)) };
            batch.add(kind, |out| wire::encode_command([&b"INFO"[..], b"keyspace"].into_iter(), out));
        }
        if let Some(range) = view.topology().pairing.as_ref().and_then(|pairing| pairing.uncopied.first())
            && let Err(error) = view.check_standby_read(Some(range.first), false)
        {
            return Ok(Err(error_reply(&error)));
        }
        let replies = if view.runs().is_empty() {
            vec![error_reply(&Error::ClusterDown)]
        } else if is_explicit {
            self.run_batch(&mut batch, LinkUse::Any).await?
        } else {
            batch.fallback = Some(error_reply(&Error::ClusterDown));
            match tokio::time::timeout(OPTIONAL_COUNTS_TIMEOUT, self.run_batch(&mut batch, LinkUse::Any))
                .await
            {
                Ok(replies) => replies?,
                Err(_) => vec![error_reply(&Error::ClusterDown)],
            }
        };
        if let Some(error) = replies.iter().find(|reply| frames::is_error(reply)) {
            return Ok(Err(error.clone()));
        }
        let (before, now) = (view.topology(), self.core.engine.topology_snapshot());
        if before.version == now.version && now.migrations.is_empty() && now.open.is_empty() {
            return Ok(Ok(database::sum_keyspaces(&replies, None)));
        }
        let limit = if is_explicit { self.core.config().gateway_timeout() } else { OPTIONAL_COUNTS_TIMEOUT };
        let counting = DatabaseCommand::key_count(&self.core, &self.session).run(Reply::default());
        let reply = tokio::time::timeout(limit, counting).await.ok().and_then(|gathered| gathered.reply);
        let reply = reply.unwrap_or_else(|| error_reply(&Error::ClusterDown));
        Ok(match frames::number(&reply).filter(|_| !frames::is_error(&reply)) {
            Some(keys) => Ok(database::sum_keyspaces(&replies, Some(keys.unsigned_abs().into()))),
            None => Err(reply),
        })
    }
}
