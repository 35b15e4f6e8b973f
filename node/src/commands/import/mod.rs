//! Loads keys from Redis' RDB and append-only files before the node starts serving. All lanes are locked, and
//! no slot has an owner yet.
//!
//! Commands are replayed with the clock at 0, because a key that has expired by now still existed when the
//! next logged command used it. A key of an unsupported type is stored as a placeholder, which can be
//! deleted, renamed and flushed like the real key. Only the keys that remain at the end are checked for
//! expiry or reported as unsupported.
//!
//! Commands that Capstan implements run as they would for a client. The other commands that Redis 8.8 and
//! Valkey 9.1 log are replayed by [`newer`], [`fields`] and [`slots`]. A server logs only commands that took
//! effect, so a condition on a whole command is not checked again. [`modules`] has the exceptions for the commands of
//! modules, [`series`] those for time series, and [`doubts`] names the keys whose result depends on the release that wrote the file.
//!
//! A replay can differ slightly from the original. A geo search with COUNT may break a tie in distance
//! differently, stored distances may differ in their last bits, and PFADD uses this node's
//! `hll-sparse-max-bytes`. A top-k draws other random numbers, and a t-digest merges its points at other times, as
//! when Redis replays the file. Module metadata and Valkey's record of a slot import are tested only with
//! constructed files.

mod bitmaps;
mod doubts;
mod dragonfly;
mod fields;
#[cfg(test)]
mod file_tests;
#[cfg(test)]
mod format_tests;
mod libraries;
mod modules;
mod newer;
mod report;
mod series;
#[cfg(test)]
mod series_tests;
mod slots;
#[cfg(test)]
mod tests;

use crate::commands::framework::invoke::call::Within;
use crate::commands::framework::session::Session;
use crate::commands::{Args, Ctx, Flags, Group, Outcome, Spec, table};
use crate::core::NodeCore;
use capstan_node_engine::persistence::import::ImportError as StartError;
use capstan_node_engine::persistence::import::reading::{Item, Visitor};
use capstan_node_engine::persistence::import::sources::Source;
use capstan_node_engine::persistence::{search_indexes, versions};
use capstan_node_resp::key::{Key, KeyAt};
use capstan_node_resp::{Error, Reply, Resp};
use capstan_node_store::hash::Hasher;
use capstan_node_store::object::Kind;
use capstan_node_store::rdb::FormatError;
use capstan_node_store::rdb::decode::TargetKey;
use capstan_node_store::rdb::file::RdbItem;
use capstan_node_store::rdb::payload::{self, PayloadError};
use capstan_node_store::{Change, Data, Effect, Entry, Lane, Locked};
use capstan_proto::env::UnixMs;
use capstan_proto::slot::{Slot, SlotRange};
use report::{KeyList, Remedy, UnsupportedKeys};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum length of a name in a report or an error.
const NAME_BYTES_MAX: usize = 200;
/// Commands that Redis logs although they change no key.
const IGNORED_COMMANDS: [&str; 5] = ["SCRIPT", "PUBLISH", "SPUBLISH", "PING", "REPLCONF"];

/// A function that replays, in the selected database, a logged command that the normal handlers cannot run.
type Replay = fn(&mut Importer<'_>, Args<'_>) -> Outcome;

/// The result of an import.
#[derive(Debug, Default)]
pub(super) struct ImportResult {
    pub(super) keys: usize,
    pub(super) expired: usize,
    pub(super) unknown: UnsupportedKeys,
    /// The keys that another release would have changed differently. They are imported.
    doubtful_keys: KeyList,
    pub(super) libraries: capstan_proto::library::Libraries,
    /// The encoded definitions of search indexes in a dump of Capstan.
    search_indexes: Option<Vec<u8>>,
    /// The search indexes in a snapshot of Dragonfly.
    dragonfly_indexes: capstan_proto::search_index::Catalog,
}

/// The state of an import in progress.
struct Importer<'a> {
    ctx: Ctx<'a>,
    /// The database that the file has selected, which may not exist on this node.
    db: i64,
    /// The number of databases into which the file's keys may go.
    databases: u64,
    /// A random prefix that distinguishes real values from placeholders, the strings that stand in for keys
    /// of unsupported types.
    placeholder_prefix: [u8; 16],
    /// Whether any placeholder for an unsupported key has been marked as possibly deleted ([`modules::EMPTIED_ROOT`]).
    has_emptied_root: bool,
    /// Whether a Bloom filter that does not scale got the default capacity. The source's may have been larger.
    has_filter_of_unknown_capacity: bool,
    /// The slots of each Valkey slot import that has started but not finished, by job name.
    imports: BTreeMap<Vec<u8>, Vec<SlotRange>>,
    result: ImportResult,
}

/// Like [`fill_databases`], with all databases and a session as for a current server.
#[cfg(test)]
pub(super) fn fill<T, E>(
    core: &NodeCore,
    read: impl FnOnce(&Hasher, Visitor<'_>) -> Result<T, E>,
) -> Result<(ImportResult, T), E> {
    fill_databases(core, core.config().databases(), Session::default(), read)
}

/// Imports the items produced by `read` into an empty node. Returns the import's result and the return value
/// of `read`. A sharded cluster takes only database 0. Blocking.
///
/// It takes the keys of the first `databases` databases. `session` replays the commands.
fn fill_databases<T, E>(
    core: &NodeCore,
    databases: u64,
    session: Session,
    read: impl FnOnce(&Hasher, Visitor<'_>) -> Result<T, E>,
) -> Result<(ImportResult, T), E> {
    let hasher = core.lanes().lock(0).hasher().clone();
    let session = &mut Session { is_import: true, ..session };
    let (out, now) = (&mut Reply::over(Vec::new(), Resp::Two), UnixMs(0));
    let data = Data::new(core.lanes(), Locked::Many(core.lanes().lock_several(|_| true)), 0, now);
    let ctx = Ctx { core, table: table(), session, out, data, now, within: Within::Exec, earlier_batch: 0 };
    let mut importer = Importer {
        ctx,
        db: 0,
        databases,
        placeholder_prefix: [0; 16],
        has_emptied_root: false,
        has_filter_of_unknown_capacity: false,
        imports: BTreeMap::new(),
        result: ImportResult::default(),
    };
    core.engine.env.random.fill(&mut importer.placeholder_prefix);
    let read_result = read(&hasher, &mut |item| importer.take(item))?;
    let now = core.engine.wall_time();
    importer.warn_of_doubtful_keys();
    importer.drop_unfinished_imports();
    for slot in Slot::all() {
        importer.expire_fields(slot, now);
        importer.sweep(slot, now);
    }
    importer.report_all_split_rules();
    Ok((importer.result, read_result))
}

impl Importer<'_> {
    fn take(&mut self, item: Item<'_>) -> Result<(), String> {
        match item {
            Item::Found(found) => self.put(found)?,
            Item::Commands => {
                // Only a dump can have pinned keys.
                (self.db, self.databases) = (0, self.ctx.core.config().databases());
                self.select(0);
            }
            // Redis logs a renamed command under its new name.
            Item::Command(args) => {
                self.replay_command(self.ctx.core.renames.translate(args).args(args).unwrap_or(args))?
            }
            Item::Bytes(bytes) => {
                self.ctx.core.disk.loaded(bytes as u64);
                self.ctx
                    .core
                    .lanes()
                    .compression()
                    .train(capstan_node_store::compression::TrainingReason::Routine);
            }
        }
        Ok(())
    }

    /// Imports one item of an RDB dump.
    fn put(&mut self, found: RdbItem<'_>) -> Result<(), String> {
        match found {
            RdbItem::Key(entry) => self.put_entry(entry),
            RdbItem::Foreign { db, expires, .. } if self.is_expired_in_missing_db(db, expires) => {
                self.result.expired += 1
            }
            RdbItem::Foreign { db, key, what, expires } => {
                self.put_placeholder(db.into(), key, what, expires)
            }
            RdbItem::Import { name, slots } => _ = self.imports.insert(name.to_vec(), slots),
            RdbItem::Functions(code) => self.put_library(code),
            RdbItem::SkippedIndex(what) => tracing::warn!("{what} is skipped: create it with FT.CREATE"),
            RdbItem::SearchIndexes(catalog) => self.result.search_indexes = Some(catalog.to_vec()),
            RdbItem::DragonflySearch(definition) => self.put_search_definition(definition),
            RdbItem::Command { db, args } => {
                self.db = db.into();
                self.take(Item::Command(args))?;
            }
        }
        Ok(())
    }

    fn put_entry(&mut self, entry: Entry) {
        if self.is_expired_in_missing_db(entry.db(), entry.expires()) {
            self.result.expired += 1;
        } else if self.select_for_key(entry.db().into(), entry.key()) {
            let name = entry.key().to_vec();
            self.ctx.data.put(self.key(&name), entry);
        }
    }

    /// Returns whether a key has expired and is in a database that this node lacks. Such a key is dropped
    /// silently, and is reported as unsupported only if a later command in the file uses it.
    fn is_expired_in_missing_db(&self, db: u8, expires: Option<UnixMs>) -> bool {
        let core = self.ctx.core;
        u64::from(db) >= self.databases && expires.is_some_and(|at| at < core.engine.wall_time())
    }

    /// Replays one command of an append-only file.
    fn replay_command(&mut self, args: Args<'_>) -> Result<(), String> {
        let name = || args.at(0)[..args.at(0).len().min(NAME_BYTES_MAX)].escape_ascii();
        let writes = |spec: &&Spec| {
            spec.flags.contains(Flags::WRITE)
                && spec.accepts_argc(args.len())
                && spec.name != "migrate"
                && spec.group != Group::Search
        };
        if let Some((at, replay)) = replay_of(args) {
            return self.replay(args, at, replay).map_err(|why| format!("{} fails here: {why}", name()));
        }
        let row = self.ctx.table.command(args.at(0));
        let row = row
            .filter(|row| matches!(row.spec.name, "xgroup" | "bless"))
            .and_then(|row| self.ctx.table.subcommand(row, args.at(1)))
            .or(row);
        if let Some(spec) = row.map(|command| command.spec).filter(writes) {
            return self.run(spec, args).map_err(|why| format!("{} fails here: {why}", name()));
        }
        if args.is(0, "SELECT") && args.len() == 2 {
            self.db = args.int(1).map_err(|why| format!("SELECT fails here: {why}"))?;
        } else if let Some(outcome) = self.replay_for_slots(args) {
            outcome.map_err(|why| format!("{} fails here: {why}", name()))?;
        } else if args.is(0, "FUNCTION") {
            self.replay_function(args);
        } else if !IGNORED_COMMANDS.iter().any(|idle| args.is(0, idle)) {
            self.replay_unsupported(args).ok_or_else(|| {
                format!(
                    "{} cannot be repeated here: run BGREWRITEAOF on its server, and take the new files",
                    name()
                )
            })?;
        }
        Ok(())
    }

    /// Runs a [`Replay`] whose first key is argument `at`.
    fn replay(&mut self, args: Args<'_>, at: usize, replay: Replay) -> Outcome {
        let key = args.get(at).ok_or(Error::Syntax)?;
        if !self.select_for_key(self.db, key) {
            return Ok(());
        }
        self.drop_if_emptied(key);
        replay(self, args)
    }

    /// Deletes `key` if it is a placeholder for an unsupported value that may have been emptied
    /// (`modules::EMPTIED_ROOT`). Called when the file has a command for another type on this key. That command
    /// succeeded, so the old value was indeed gone.
    fn drop_if_emptied(&mut self, key: &[u8]) {
        if !self.has_emptied_root {
            return;
        }
        let key = self.key(key);
        let what =
            self.ctx.data.peek_value(key).and_then(|entry| placeholder_text(entry, &self.placeholder_prefix));
        if what.is_some_and(|what| what == modules::EMPTIED_ROOT.as_bytes()) {
            self.ctx.data.apply(key, Change::DELETE);
        }
    }

    fn run(&mut self, spec: &Spec, args: Args<'_>) -> Outcome {
        let mut places = Vec::new();
        spec.keys.find(args, &mut places);
        let placed = |arg: u32| {
            let Key { slot, hash, .. } = self.key(args.at(arg as usize));
            KeyAt { arg, slot, hash }
        };
        let keys: Vec<KeyAt> = places.into_iter().map(placed).collect();
        let args = args.with_keys(&keys);
        let first = args.keys().next().map(|key| key.bytes);
        match (spec.name, first) {
            ("flushall", _) => self.result.unknown = UnsupportedKeys::default(),
            ("flushdb", _) if !self.select(self.db) => return Ok(()),
            ("move" | "copy", _) if !self.select(self.db) => return Err(Error::DbIndexOutOfRange),
            (_, Some(key)) if !self.select_for_key(self.db, key) => return Ok(()),
            (_, Some(_) | None) => {}
        }
        match spec.name {
            "restore" | "restore-asking" => self.drop_if_emptied(args.at(1)),
            "renamenx" => self.drop_if_emptied(args.at(2)),
            "copy" if args.len() == 3 => self.drop_if_emptied(args.at(2)),
            _ if spec.group == Group::Generic => {}
            name if name.starts_with("json.") => self.drop_if_root_is_replaced(spec, args),
            _ => args.keys().for_each(|key| self.drop_if_emptied(key.bytes)),
        }
        self.ctx.now = if counts_from_now(spec, args) { self.ctx.core.engine.wall_time() } else { UnixMs(0) };
        self.ctx.out.truncate(0);
        self.note_doubts(spec, args);
        if matches!(spec.group, Group::Registered(data_type) if data_type.module().is_some()) {
            self.run_module_command(spec, args);
            return Ok(());
        }
        match (spec.run.call(&mut self.ctx, args), first) {
            (Err(why), Some(key)) if spec.name.starts_with("restore") => {
                let ttl = args.int(2).ok().and_then(|ttl| u64::try_from(ttl).ok()).filter(|ttl| *ttl > 0);
                let expires = ttl.map(|ttl| UnixMs(self.ctx.now.0.saturating_add(ttl)));
                // RESTORE replaces both the previous value and its expiry.
                self.ctx.data.apply(self.key(key), Change::DELETE);
                let slot = self.key(key).slot;
                let hasher = self.ctx.data.lane(slot).hasher().clone();
                let place = TargetKey { db: self.ctx.data.db(), key, hasher: &hasher };
                match payload::read(args.at(3), place) {
                    Ok(mut entry) => {
                        entry.set_expires(expires);
                        self.put_entry(entry);
                    }
                    Err(PayloadError::Value(FormatError::Foreign(what))) => {
                        self.put_placeholder(self.db, key, what, expires)
                    }
                    Err(PayloadError::Frame | PayloadError::Value(_)) => {
                        self.result.unknown.remedies.insert(Remedy::Rewrite);
                        self.put_placeholder(self.db, key, why, expires);
                    }
                }
            }
            // Ignore the failure of a write to a placeholder, such as a key whose payload could not be read.
            (Err(_), Some(key)) if keys.len() == 1 && self.is_placeholder(key) => {}
            (outcome, _) => outcome?,
        }
        Ok(())
    }

    fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        let lanes = self.ctx.core.lanes();
        Key { bytes, slot: lanes.slot_of(self.ctx.data.db(), bytes), hash: lanes.hash(bytes) }
    }

    /// Selects database `db`, and returns whether this node has it.
    fn select(&mut self, db: i64) -> bool {
        let here = u8::try_from(db).ok().filter(|db| u64::from(*db) < self.databases);
        self.ctx.session.db = here.unwrap_or(0);
        self.ctx.data.set_db(self.ctx.session.db);
        here.is_some()
    }

    /// Like `select`, but reports `key` as unsupported if this node lacks the database.
    fn select_for_key(&mut self, db: i64, key: &[u8]) -> bool {
        let is_here = self.select(db);
        if !is_here {
            self.result.unknown.remedies.insert(Remedy::Databases);
            self.result.unknown.keys.note(key, format_args!("in database {db}"));
        }
        is_here
    }

    fn put_placeholder(&mut self, db: i64, key: &[u8], what: impl fmt::Display, expires: Option<UnixMs>) {
        if self.select_for_key(db, key) {
            let value = [&self.placeholder_prefix, what.to_string().as_bytes()].concat();
            let expires = expires.or(self.ctx.data.peek(self.key(key)).and_then(|entry| entry.expires()));
            self.ctx.data.apply(self.key(key), Change::set(&value, expires));
        }
    }

    fn is_placeholder(&mut self, key: &[u8]) -> bool {
        self.ctx
            .data
            .peek_value(self.key(key))
            .is_some_and(|entry| placeholder_text(entry, &self.placeholder_prefix).is_some())
    }

    /// Removes from `slot` the expired keys, and the placeholders that stand in for unsupported keys. Adds
    /// the latter to the report, and counts the remaining keys.
    fn sweep(&mut self, slot: Slot, now: UnixMs) {
        let (lane, mut gone) = (self.ctx.data.lane(slot), Vec::new());
        for entry in lane.slot(slot).entries() {
            match placeholder_text(&entry.expanded(), &self.placeholder_prefix) {
                _ if Lane::has_expired(entry, now) => self.result.expired += 1,
                Some(what) => {
                    let unknown = &mut self.result.unknown;
                    unknown.keys.note(
                        entry.key(),
                        String::from_utf8_lossy(&what[..what.len().min(NAME_BYTES_MAX)])
                            .replace(char::is_control, " "),
                    );
                }
                None => continue,
            }
            gone.push((entry.db(), entry.key().to_vec()));
        }
        gone.iter().for_each(|(db, key)| lane.apply(&Effect { slot, db: *db, key, change: Change::DELETE }));
        self.result.keys += lane.slot(slot).len();
    }
}

fn placeholder_text<'e>(entry: &'e Entry, prefix: &[u8]) -> Option<&'e [u8]> {
    (entry.kind() == Kind::Text).then(|| entry.value().strip_prefix(prefix))?
}

/// Returns the position of the first key and the replay function for a command that needs special handling,
/// or `None` for any other command.
fn replay_of(args: Args<'_>) -> Option<(usize, Replay)> {
    // The buffer is longer than any name below. It is on the stack because this runs for every command in a
    // file.
    let mut buffer = [0; 24];
    let name = buffer.get_mut(..args.at(0).len())?;
    name.copy_from_slice(args.at(0));
    name.make_ascii_uppercase();
    let found: (usize, Replay) = match &*name {
        b"BITCONVERT" => (1, bitmaps::bitconvert),
        b"BITROAROP" => (2, bitmaps::bitroarop),
        b"HSETEX" => (1, fields::hsetex),
        b"PFCOUNT" => (1, newer::pfcount),
        _ => return None,
    };
    Some(found)
}

/// Returns whether a replayed command needs the real time, rather than the import's clock of 0, because it
/// gives a relative TTL or is a stream command. Older servers log relative TTLs, and count them from the time
/// that they load the file.
fn counts_from_now(spec: &Spec, args: Args<'_>) -> bool {
    let has = |from, word| (from..args.len()).any(|at| args.is(at, word));
    match spec.name {
        "expire" | "pexpire" | "setex" | "psetex" | "hexpire" | "hpexpire" | "sexpire" | "spexpire" => true,
        "set" | "msetex" => has(3, "EX") || has(3, "PX"),
        "getex" | "hgetex" | "saddex" => has(2, "EX") || has(2, "PX"),
        "restore" | "restore-asking" => !has(4, "ABSTTL"),
        // Consumers that a stream command creates or uses get the current time as their last-seen time.
        _ => spec.group == Group::Stream,
    }
}

/// Imports the node's data from `source`: a single file, or the files that an AOF manifest lists. Blocking.
pub(crate) fn load(core: &NodeCore, source: &Source) -> Result<(), StartError> {
    let (from, began) = (source.path(), core.now());
    core.disk.begin_loading(source.bytes()?);
    let read = |hasher: &Hasher, show: Visitor<'_>| source.read(hasher, show);
    let databases =
        if source.has_pinned_keys() { core.engine.databases() as u64 } else { core.config().databases() };
    let session = Session { replays_valkey: source.is_of_valkey(), ..Session::default() };
    let (filled, torn) = fill_databases(core, databases, session, read)?;
    crate::commands::framework::level::check_imported(core, source)?;
    versions::assign(&core.engine, source);
    torn.iter().for_each(|torn| tracing::warn!("{torn}"));
    match filled.unknown {
        unknown if unknown.is_empty() => {}
        unknown if core.config().number(capstan_node_engine::config::Key::LeaveOutUnknown) == 0 => {
            return Err(StartError::Unknown(from.to_owned(), format!("{unknown}. {}", unknown.advice())));
        }
        unknown => tracing::warn!("skipped because of leave-out-unknown: {unknown}"),
    }
    capstan_node_engine::persistence::libraries::imported(&core.disk, &filled.libraries, source)?;
    search_indexes::imported(&core.disk, filled.search_indexes.as_deref(), source)
        .and_then(|()| {
            search_indexes::add_foreign(&core.disk, &filled.dragonfly_indexes).map_err(|why| why.to_string())
        })
        .map_err(|why| StartError::Unknown(from.to_owned(), why))?;
    let took = core.now().since(began);
    tracing::info!(
        keys = filled.keys,
        expired = filled.expired,
        took_ms = took.as_millis() as u64,
        "{} is read",
        from.display()
    );
    Ok(())
}
