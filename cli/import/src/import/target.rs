//! Writes whole keys to the target, following the conflict rule. Every write is idempotent.

use super::protection::{self, Arrival};
use super::state::{Run, Runs, State};
use super::unconfirmed::{Doubt, Unconfirmed};
use super::usage::WriteCommands;
use super::{Conflict, Shared};
use crate::client::{Client, Pipeline, Request, Retries, check_reply};
use crate::id::Id;
use crate::resp::{self, Reply};
use crate::selection::Key;
use crate::values::Dump;
use crate::{Error, Result};
use std::collections::HashSet;
use std::sync::Arc;

/// Maximum number of keys that are named in a notice, counted separately for conflicts where the target's key
/// stays and for unsupported values.
const NAMED_MAX: u64 = 10;
/// A run fails when it has found more deleted keys than this that the state directory does not list.
const UNLISTED_MAX: u64 = 10_000;
/// Commands that remove imported keys or libraries at the target without naming them.
const FLUSHES: [&str; 5] = ["flushall", "flushdb", "sflush", "swapdb", "function|flush"];

pub(super) struct Target {
    pub(super) client: Client,
    pub(super) state: State,
    /// Keys that the import may have written. That is unproven, so the import does not delete them.
    pub(super) unconfirmed: Unconfirmed,
    shared: Arc<Shared>,
    /// Keys and libraries that this run has left out, so that each is counted or named once.
    left_out: HashSet<Id>,
    /// How many unsupported keys this run has met.
    unsupported: u64,
    /// How often the target has refused the mark of BLESS in this run.
    unprotected: u64,
    /// How many keys `note_unlisted` has found.
    unlisted: u64,
    /// Whether a key that the import overwrites may be protected at the target, although it is not at the source.
    pub(super) may_have_outdated_marks: bool,
    /// What the import has deleted, and the target may have again. Empty except during the copy that follows a loss.
    pub(super) maybe_revived: HashSet<Id>,
    /// The primaries as of [`Self::watch_for_loss_since`].
    watched_runs: Runs,
    /// Whether [`Self::defer_revived`] has left something to the copy that follows a loss.
    pub(super) has_deferred: bool,
    write_commands: WriteCommands,
}

/// Returns how many times a server has executed `command`, from its INFO.
fn calls(info: &str, command: &str) -> u64 {
    let stats = resp::field(info, &format!("cmdstat_{command}"));
    stats.and_then(|it| it.strip_prefix("calls=")?.split(',').next()?.parse().ok()).unwrap_or_default()
}

fn restore_command(key: &Key, dump: &Dump) -> Vec<u8> {
    // For RESTORE, 0 means no expiry, and a time in the past deletes the key.
    let expires = dump.expires.map_or(0, |at| at.max(1)).to_string();
    resp::encode::<&[u8]>(&[b"RESTORE", &key.name, expires.as_bytes(), &dump.payload, b"REPLACE", b"ABSTTL"])
}

impl Target {
    pub(super) async fn new(mut client: Client, state: State, shared: Arc<Shared>) -> Result<Self> {
        let write_commands = client.retry(WriteCommands::of).await?;
        if !write_commands.are_known() {
            shared.notice("the target refuses ACL CAT, so the import cannot notice that clients switch to it; end it when they do".into());
        }
        if client.direct().is_gateway() {
            shared.notice(super::gateways::UNWATCHED_WARNING.into());
        }
        shared.progress.lock().skipped = state.skipped.keys().len() as u64;
        Ok(Self {
            client,
            state,
            unconfirmed: Unconfirmed::new(),
            shared,
            left_out: HashSet::new(),
            unsupported: 0,
            unprotected: 0,
            unlisted: 0,
            may_have_outdated_marks: false,
            maybe_revived: HashSet::new(),
            watched_runs: Runs::new(),
            has_deferred: false,
            write_commands,
        })
    }

    pub(super) fn owns(&self, key: &Key) -> bool {
        self.state.owns(Id::of_key(key))
    }

    /// Returns whether the target's function library or search index with this `id` is the import's.
    pub(super) fn owns_definition(&self, id: Id) -> bool {
        self.state.owns(id) || self.maybe_revived.contains(&id)
    }

    /// Writes each key's value, or deletes the key if its value is `None`. A key must not appear twice with
    /// different values.
    pub(super) async fn write(&mut self, mut items: Vec<(Key, Option<Dump>)>) -> Result<()> {
        items.iter().filter(|(_, dump)| dump.is_none()).for_each(|(key, _)| self.state.skipped.remove(key));
        let unlisted = Vec::from_iter(items.extract_if(.., |(key, dump)| dump.is_none() && !self.owns(key)));
        self.note_unlisted(&unlisted).await?;
        self.resolve_conflicts(&mut items).await?;
        let new: Vec<Id> =
            items.iter().map(|(key, _)| Id::of_key(key)).filter(|id| !self.state.owns(*id)).collect();
        self.state.claim(&new).await?;
        let (replies, unprotected) = self.send(&items).await?;
        let may_replace = self.shared.options.conflict == Conflict::Replace;
        let (mut released, mut stale, mut failure) = (Vec::new(), Vec::new(), None);
        let (mut written, mut deleted, mut evictable) = (0, 0, Vec::new());
        for ((key, dump), reply) in items.iter().zip(replies) {
            match (reply, dump) {
                (Reply::Error(why), _) => {
                    let outcome = self.refused(key, dump.as_ref(), &why);
                    if new.contains(&Id::of_key(key)) {
                        released.push(Id::of_key(key));
                    } else if outcome.is_ok() {
                        stale.push(self.request(key, None));
                        released.push(Id::of_key(key));
                    }
                    failure = failure.or(outcome.err());
                }
                (_, Some(dump)) => {
                    if !dump.is_protected
                        && self.may_have_outdated_marks
                        && dump.is_mark_known
                        && (may_replace || !new.contains(&Id::of_key(key)))
                    {
                        evictable.push(key);
                    }
                    written += 1;
                    self.state.skipped.remove(key);
                }
                (_, None) => {
                    deleted += 1;
                    released.push(Id::of_key(key));
                }
            }
        }
        for reply in self.client.run(stale).await? {
            check_reply(reply, "UNLINK", "the target")?;
        }
        self.state.release(&released).await?;
        unprotected.iter().try_for_each(|problem| self.report_unprotected(problem))?;
        self.clear_marks(&evictable).await?;
        if !self.unconfirmed.is_empty() {
            for (key, _) in items.iter().filter(|(key, _)| self.state.owns(Id::of_key(key))) {
                self.unconfirmed.remove(key);
            }
        }
        let mut progress = self.shared.progress.lock();
        progress.unconfirmed = self.unconfirmed.len() as u64;
        progress.skipped = self.state.skipped.keys().len() as u64;
        progress.written += written;
        progress.deleted += deleted;
        failure.map_or(Ok(()), Err)
    }

    /// Lists those `deleted` keys as unconfirmed that the target has, although the state directory does not list them as
    /// imported. That happens if the directory was put back from an older copy.
    async fn note_unlisted(&mut self, deleted: &[(Key, Option<Dump>)]) -> Result<()> {
        let shared = self.shared.clone();
        let options = &shared.options;
        if !shared.has_resumed || options.conflict == Conflict::Keep {
            return Ok(());
        }
        let names = deleted.iter().map(|(key, _)| (options.selection.target_db(key.db), &*key.name));
        let exist = self.client.exist(names).await?;
        let present =
            Vec::from_iter(deleted.iter().zip(exist).filter_map(|((key, _), exists)| exists.then_some(key)));
        let deferred = self.defer_revived(present.iter().map(|key| Id::of_key(key)).collect()).await?;
        let mut found = Vec::new();
        for key in present.into_iter().filter(|key| !deferred.contains(&Id::of_key(key))) {
            if self.unconfirmed.get(key).is_some_and(|doubt| *doubt != Doubt::Ambiguous) {
                continue;
            }
            found.push((key.clone(), Doubt::Missing));
            self.unlisted += 1;
            if self.unlisted <= NAMED_MAX {
                self.shared.notice(format!(
                    "warning: the source no longer has the key {key}, but the target keeps it, because the state \
                     directory does not list it as imported. If that directory is an older copy, `capstan compare` \
                     lists the keys to delete"
                ));
            }
        }
        if self.unlisted > UNLISTED_MAX {
            return Err(Error::Refused(format!(
                "the target has over {UNLISTED_MAX} keys that the source has deleted, and that the state directory does not \
                 list as imported. If that directory is an older copy, use the current one, or import into an empty target"
            )));
        }
        if !found.is_empty() {
            self.unconfirmed = self.state.load_unconfirmed(&options.selection).await?;
            self.unconfirmed.extend(found);
            self.state.store_unconfirmed(&self.unconfirmed, &options.selection).await?;
        }
        Ok(())
    }

    /// Sends `items` to the target. Returns the reply to each RESTORE or UNLINK, and a message for each key that was
    /// written without its protection.
    async fn send(&mut self, items: &[(Key, Option<Dump>)]) -> Result<(Vec<Reply>, Vec<String>)> {
        let request = |(key, dump): &(Key, Option<Dump>)| match dump {
            Some(dump) if dump.is_protected => {
                protection::request(self.db_of(key), &key.name, restore_command(key, dump))
            }
            _ => self.request(key, dump.as_ref()),
        };
        let requests = items.iter().map(request).collect();
        let mut replies = self.client.run(requests).await?;
        let (mut stray_marks, mut repeated, mut unmarked) = (Vec::new(), Vec::new(), Vec::new());
        for ((key, dump), reply) in items.iter().zip(&mut replies) {
            let Some(dump) = dump.as_ref().filter(|dump| dump.is_protected) else { continue };
            self.may_have_outdated_marks = true;
            match Arrival::of(reply) {
                Arrival::Complete => {}
                Arrival::Refused { why, has_stray_mark } => {
                    stray_marks.extend(has_stray_mark.then_some(key));
                    *reply = Reply::Error(why);
                }
                Arrival::Unprotected { why } => {
                    repeated.push(self.request(key, Some(dump)));
                    unmarked.push((
                        reply,
                        format!("the target cannot protect the key {key} from eviction: {why}"),
                    ));
                }
            }
        }
        self.clear_marks(&stray_marks).await?;
        let mut problems = Vec::new();
        for ((reply, problem), restored) in unmarked.into_iter().zip(self.client.run(repeated).await?) {
            problems.extend((!matches!(restored, Reply::Error(_))).then_some(problem));
            *reply = restored;
        }
        Ok((replies, problems))
    }

    /// Lets the target evict `keys`. RESTORE leaves the mark of a key as it is.
    async fn clear_marks(&mut self, keys: &[&Key]) -> Result<()> {
        let request = |key: &&Key| {
            Request::new(self.db_of(key), &key.name, protection::bless_command(b"CLEAR", &key.name))
        };
        let requests = keys.iter().map(request).collect();
        // An error reply means that the key has expired, or that the target lacks or forbids BLESS.
        self.client.run(requests).await.map(drop)
    }

    /// Handles a key that the target cannot protect. Fails unless `--skip-unsupported` is set.
    fn report_unprotected(&mut self, problem: &str) -> Result<()> {
        if !self.shared.options.skips_unsupported {
            return Err(Error::Refused(format!(
                "{problem}; --skip-unsupported copies it without protection"
            )));
        }
        self.unprotected += 1;
        if self.unprotected <= NAMED_MAX {
            self.shared.notice(format!("warning: {problem}"));
        }
        Ok(())
    }

    fn db_of(&self, key: &Key) -> u8 {
        self.shared.options.selection.target_db(key.db)
    }

    fn request(&self, key: &Key, dump: Option<&Dump>) -> Request {
        let command = match dump {
            Some(dump) => restore_command(key, dump),
            None => resp::encode::<&[u8]>(&[b"UNLINK", &key.name]),
        };
        Request::new(self.db_of(key), &key.name, command)
    }

    /// Checks whether the keys that the import has not written exist at the target, and applies
    /// `--on-conflict` to those that do.
    ///
    /// RESTORE without REPLACE is not enough: after a lost reply, BUSYKEY does not show whether the import
    /// wrote the key.
    async fn resolve_conflicts(&mut self, items: &mut Vec<(Key, Option<Dump>)>) -> Result<()> {
        let options = &self.shared.options;
        if options.conflict == Conflict::Replace {
            return Ok(());
        }
        let may_write = |key: &Key| self.owns(key) || self.unconfirmed.get(key) == Some(&Doubt::Gone);
        let new: Vec<&Key> = items.iter().map(|(key, _)| key).filter(|key| !may_write(key)).collect();
        let exist = self
            .client
            .exist(new.iter().map(|key| (options.selection.target_db(key.db), &*key.name)))
            .await?;
        let present =
            Vec::from_iter(new.into_iter().zip(exist).filter_map(|(key, exists)| exists.then_some(key)));
        let kept = HashSet::from_iter(present.iter().map(|key| Id::of_key(key)));
        let deferred = self.defer_revived(kept.clone()).await?;
        for key in present.into_iter().filter(|key| !deferred.contains(&Id::of_key(key))) {
            if self.shared.options.conflict == Conflict::Stop && self.unconfirmed.contains_key(key) {
                return Err(Error::Refused(format!(
                    "the target already has the key {key}, and the state directory does not prove that this \
                     import wrote it. If it did, delete the key at the target with UNLINK and run the import \
                     again. Otherwise use --on-conflict keep. --on-conflict replace overwrites every such key"
                )));
            }
            self.conflict(Id::of_key(key), &format!("the key {key}"))?;
        }
        if !kept.is_empty() {
            items.retain(|(key, _)| !kept.contains(&Id::of_key(key)));
        }
        Ok(())
    }

    /// Returns those `present` keys or libraries that the import has deleted, if the target has since lost writes and may have
    /// brought them back. The caller must leave them alone: the next check then copies everything again.
    ///
    /// Call this after the target has shown them, so that the loss cannot come in between.
    pub(super) async fn defer_revived(&mut self, present: HashSet<Id>) -> Result<HashSet<Id>> {
        let released = self.state.released_among(&present);
        if !released.is_empty() && !self.has_deferred {
            self.has_deferred = self.runs_with_retry(&self.watched_runs.clone()).await?.1;
        }
        Ok(if self.has_deferred { released } else { HashSet::new() })
    }

    /// Records that every loss before the sample `runs` has been repaired, or will be by a copy that begins now.
    pub(super) fn watch_for_loss_since(&mut self, runs: &Runs) {
        self.watched_runs.clone_from(runs);
        self.has_deferred = false;
    }

    /// Handles a key or library that the target already has and that the import did not write. Fails with
    /// `Conflict::Stop`, and otherwise counts it as kept.
    pub(super) fn conflict(&mut self, id: Id, what: &str) -> Result<()> {
        if self.shared.options.conflict == Conflict::Stop {
            return Err(Error::Refused(format!(
                "the target already has {what}, which this import did not write. If an earlier import did, \
                 resume that one with --state DIR. Otherwise use --on-conflict keep, or --on-conflict replace; \
                 once clients have switched to the target, either one brings back old data"
            )));
        }
        if self.left_out.insert(id) {
            self.shared.progress.lock().kept += 1;
            if self.shared.progress.lock().kept <= NAMED_MAX {
                self.shared.notice(format!("the target already has {what}, and keeps it"));
            }
        }
        Ok(())
    }

    /// Handles the target's error reply for `key`. Fails, unless the value is unsupported and
    /// `--skip-unsupported` is set; then counts the key as skipped.
    fn refused(&mut self, key: &Key, dump: Option<&Dump>, why: &str) -> Result<()> {
        let is_unsupported = why.contains("Bad data format") || why.contains("DUMP payload version");
        let why = match dump.and_then(Dump::foreign_type).filter(|_| is_unsupported) {
            Some(what) => &format!("it is {what} ({why})"),
            None => why,
        };
        if !(is_unsupported && self.shared.options.skips_unsupported) {
            let advice = if is_unsupported { "; --skip-unsupported leaves such keys out" } else { "" };
            return Err(Error::Refused(format!("the target refuses the key {key}: {why}{advice}")));
        }
        self.state.skipped.insert(key);
        if self.left_out.insert(Id::of_key(key)) {
            self.unsupported += 1;
            if self.unsupported <= NAMED_MAX {
                self.shared.notice(format!("the key {key} is left out: {why}"));
            }
        }
        Ok(())
    }

    /// Like [`Self::runs`], but retries while the target is unavailable.
    pub(super) async fn runs_with_retry(&mut self, known: &Runs) -> Result<(Runs, bool)> {
        let mut retries = Retries::default();
        loop {
            match self.runs(known).await {
                Ok(found) => return Ok(found),
                Err(error) => self.client.recover(&mut retries, error).await?,
            }
        }
    }

    /// Returns each primary's current [`Run`] (run id, epoch, slot count and command counts), and whether
    /// writes may have been lost: a primary in `known` has restarted, been flushed, failed over or stopped
    /// serving, or [`Self::defer_revived`] has seen such a loss. A gateway whose nodes are out of reach has no known
    /// primaries.
    pub(super) async fn runs(&mut self, known: &Runs) -> Result<(Runs, bool)> {
        let client = self.client.direct();
        client.refresh().await?;
        let nodes = if client.is_gateway() { Vec::new() } else { client.layout.serving() };
        let commands = [resp::encode(&["INFO", "server"]), resp::encode(&["INFO", "commandstats"])].concat();
        let to =
            |node: &String| Pipeline { address: node.clone(), db: 0, commands: commands.clone(), count: 2 };
        let results = client.exchange(nodes.iter().map(to).collect()).await;
        let mut runs = Runs::new();
        for (node, replies) in nodes.into_iter().zip(results) {
            let mut info = String::new();
            for reply in replies? {
                info += &check_reply(reply, "INFO", &client.label(&node))?.text();
            }
            let id = resp::field(&info, "run_id").unwrap_or_default().to_owned();
            let flushes = FLUSHES.iter().map(|command| calls(&info, command)).collect();
            let (epoch, slots) = client.layout.epoch_and_slot_count(&node);
            runs.insert(node, Run { id, flushes, epoch, slots, writes: self.write_commands.calls(&info) });
        }
        let has_lost = known.iter().any(|(node, old)| !runs.get(node).is_some_and(|run| run.continues(old)));
        Ok((runs, has_lost || self.has_deferred))
    }
}
