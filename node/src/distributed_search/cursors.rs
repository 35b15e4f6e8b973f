//! The cursors of FT.AGGREGATE. The node that ran the aggregation holds its remaining rows, so later reads involve
//! no shard, and neither a failover nor a migration can make them skip or repeat a row. [`super::export`] refills the
//! cursors that are too large for that, and [`super::forward`] brings the reads that clients send to other nodes.

use super::Caller;
use super::export::{BATCH_BYTES, Remainder};
use super::forward::CursorAction;
use super::scheduler::{Charge, Holder, Scheduler};
use capstan_node_engine::engine::Engine;
use capstan_node_live_indexes::{CursorCounts, Failure, Query, Schema};
use capstan_node_resp::Reply;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::NodeId;
use capstan_proto::search_index::{Catalog, IndexRow};
use capstan_search_engine::{Batch, CursorOptions, Table};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const CURSORS_MAX: usize = 4096;
const CURSORS_OF_USER_MAX: usize = 1024;
const IDLE_MAX: Duration = Duration::from_secs(300);
const ROWS_PER_READ_DEFAULT: usize = 1000;
/// Ids have at most this number of bits, so that Lua and JavaScript print them exactly.
const ID_BITS: u32 = 46;
/// The lower bits of an id are random, and the others are the first of its node's id.
const RANDOM_ID_BITS: u32 = 32;

pub(crate) struct Cursors {
    engine: Arc<Engine>,
    scheduler: Arc<Scheduler>,
    by_id: Mutex<BTreeMap<u64, Arc<Cursor>>>,
}

struct Cursor {
    schema: Arc<Schema>,
    /// The definition when the cursor was opened, unless the index was already dropped.
    row: Option<Arc<IndexRow>>,
    user: String,
    memory: Charge,
    /// The size of the command, if the cursor keeps it.
    command_bytes: usize,
    idle_max: Duration,
    expires: Mutex<BootInstant>,
    rows: Mutex<Rows>,
}

struct Rows {
    /// `None` until the first batch is fetched.
    table: Option<Table>,
    remainder: Option<Remainder>,
    per_read: usize,
}

pub(crate) enum Read {
    Done,
    /// Nothing was written, because rows must be fetched first.
    Needs(Remainder),
}

impl Cursor {
    /// Returns whether its index still exists, perhaps with further fields.
    fn has_index(&self, catalog: &Catalog) -> bool {
        let rows = self.row.as_ref().zip(catalog.get(&self.schema.name));
        rows.is_some_and(|(old, new)| Arc::ptr_eq(old, new) || new.parts.starts_with(&old.parts))
    }
}

impl Cursors {
    pub(super) fn new(engine: Arc<Engine>, scheduler: Arc<Scheduler>) -> Self {
        Self { engine, scheduler, by_id: Mutex::default() }
    }

    /// Writes the first rows of `table`, and keeps the others.
    pub(super) fn open(
        &self,
        schema: &Arc<Schema>,
        caller: &Caller,
        mut table: Table,
        options: CursorOptions,
        out: &mut Reply,
    ) -> Result<(), Failure> {
        let mut cursor = self.new_cursor(schema, caller, options);
        out.array(2);
        table.write(cursor.rows.get_mut().per_read, out);
        if table.is_empty() {
            out.int(0);
            return Ok(());
        }
        table.shrink_to_fit();
        cursor.memory.set(table.memory_bytes());
        cursor.rows.get_mut().table = Some(table);
        self.insert(cursor).map(|id| out.int(id as i64))
    }

    /// Opens a cursor whose rows are all still to be fetched, and returns its id.
    pub(super) fn open_empty(
        &self,
        query: &Query,
        caller: &Caller,
        remainder: Remainder,
        options: CursorOptions,
    ) -> Result<u64, Failure> {
        let mut cursor = self.new_cursor(&query.schema, caller, options);
        cursor.command_bytes = query.command.bytes();
        cursor.memory.set(cursor.command_bytes + BATCH_BYTES);
        cursor.rows.get_mut().remainder = Some(remainder);
        self.insert(cursor)
    }

    fn new_cursor(&self, schema: &Arc<Schema>, caller: &Caller, options: CursorOptions) -> Cursor {
        let idle_max = options
            .idle_ms_max
            .map_or(IDLE_MAX, |idle_ms| Duration::from_millis(idle_ms as u64).min(IDLE_MAX));
        let per_read = options.count.unwrap_or(ROWS_PER_READ_DEFAULT);
        Cursor {
            schema: Arc::clone(schema),
            row: self.engine.indexes.catalog().get(&schema.name).cloned(),
            user: caller.user.clone(),
            memory: Charge::new(&self.scheduler, Holder::Cursor),
            command_bytes: 0,
            idle_max,
            expires: Mutex::new(self.engine.now().after(idle_max)),
            rows: Mutex::new(Rows { table: None, remainder: None, per_read }),
        }
    }

    /// A user's last cursor may exceed that user's share of memory, so that any result can have a cursor. The excess
    /// does not count against other users.
    fn insert(&self, cursor: Cursor) -> Result<u64, Failure> {
        let (mut cursors, share_bytes) = (self.by_id.lock(), self.scheduler.limit_bytes().div_ceil(2));
        let mut by_user: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        for other in cursors.values() {
            let (count, bytes) = by_user.entry(&other.user).or_default();
            (*count, *bytes) = (*count + 1, share_bytes.min(*bytes + other.memory.bytes()));
        }
        let (own_count, own_bytes) = by_user.get(cursor.user.as_str()).copied().unwrap_or_default();
        let all_bytes: usize = by_user.values().map(|(_, bytes)| bytes).sum();
        if own_count >= CURSORS_OF_USER_MAX || own_bytes >= share_bytes {
            return Err(too_many("a user", CURSORS_OF_USER_MAX, share_bytes));
        }
        if cursors.len() >= CURSORS_MAX || all_bytes >= 2 * share_bytes {
            return Err(too_many("a node", CURSORS_MAX, 2 * share_bytes));
        }
        let mut id = 0;
        while id == 0 || cursors.contains_key(&id) {
            let random = self.engine.env.random.u64() >> (u64::BITS - RANDOM_ID_BITS);
            id = self.engine.id().map_or(0, id_prefix) << RANDOM_ID_BITS | random;
        }
        cursors.insert(id, Arc::new(cursor));
        Ok(id)
    }

    fn get(&self, id: u64) -> Result<Arc<Cursor>, Failure> {
        let catalog = self.engine.indexes.catalog();
        self.by_id.lock().get(&id).filter(|cursor| cursor.has_index(&catalog)).cloned().ok_or_else(not_found)
    }

    pub(super) fn counts(&self, schema: &Schema) -> CursorCounts {
        let cursors = self.by_id.lock();
        let of_index = cursors.values().filter(|cursor| cursor.schema.name == schema.name).count();
        CursorCounts { of_node: cursors.len(), of_index, capacity: CURSORS_OF_USER_MAX }
    }

    /// Writes the reply to FT.CURSOR, unless rows must be fetched first. Blocking.
    pub(crate) fn run(&self, id: u64, action: CursorAction, out: &mut Reply) -> Result<Read, Failure> {
        match action {
            CursorAction::Read { count } => self.read(id, count, out),
            CursorAction::Delete => {
                self.delete(id);
                out.ok();
                Ok(Read::Done)
            }
        }
    }

    /// Returns the index from which the rows of cursor `id` came.
    pub(crate) fn schema(&self, id: u64) -> Result<Arc<Schema>, Failure> {
        Ok(Arc::clone(&self.get(id)?.schema))
    }

    /// Writes the next rows, and the id or 0 after the last row. Blocking.
    pub(super) fn read(&self, id: u64, count: Option<usize>, out: &mut Reply) -> Result<Read, Failure> {
        let cursor = self.get(id)?;
        self.set_idle_since(id, self.engine.now());
        let Rows { table, remainder, per_read } = &mut *cursor.rows.lock();
        *per_read = count.unwrap_or(*per_read);
        let is_enough = |table: &&mut Table| {
            remainder.is_none()
                || table.len() >= *per_read
                || !table.is_empty() && table.memory_bytes() >= BATCH_BYTES
        };
        let Some(table) = table.as_mut().filter(is_enough) else {
            return remainder.clone().map(Read::Needs).ok_or(Failure::Stopped);
        };
        out.array(2);
        table.write(*per_read, out);
        let has_ended = table.is_empty() && remainder.is_none();
        if has_ended {
            self.delete(id);
        }
        out.int(if has_ended { 0 } else { id as i64 });
        Ok(Read::Done)
    }

    /// Adds the `fetched` rows of `batch`, unless another reader has done so meanwhile. Blocking.
    pub(super) fn append(
        &self,
        id: u64,
        batch: &Batch,
        fetched: Table,
        next: Option<Remainder>,
    ) -> Result<(), Failure> {
        let cursor = self.get(id)?;
        let Rows { table, remainder, .. } = &mut *cursor.rows.lock();
        if remainder.as_ref().is_some_and(|remainder| remainder.batch.from == batch.from) {
            match table {
                Some(table) => table.append(fetched),
                None => *table = Some(fetched),
            }
            *remainder = next;
            let row_bytes = table.as_ref().map_or(0, Table::memory_bytes);
            cursor.memory.set(cursor.command_bytes + row_bytes.max(BATCH_BYTES));
        }
        Ok(())
    }

    /// Makes the idle time of cursor `id` count from `time`.
    pub(super) fn set_idle_since(&self, id: u64, time: BootInstant) {
        if let Some(cursor) = self.by_id.lock().get(&id) {
            *cursor.expires.lock() = time.after(cursor.idle_max);
        }
    }

    /// Has the next sweep free cursor `id`.
    pub(super) fn expire(&self, id: u64) {
        if let Some(cursor) = self.by_id.lock().get(&id) {
            *cursor.expires.lock() = BootInstant::default();
        }
    }

    /// Frees a cursor. Blocking.
    fn delete(&self, id: u64) {
        let removed = self.by_id.lock().remove(&id);
        drop(removed);
    }

    pub(super) fn sweep(&self, now: BootInstant) {
        let catalog = self.engine.indexes.catalog();
        let has_ended = |cursor: &Cursor| now > *cursor.expires.lock() || !cursor.has_index(&catalog);
        let expired = Vec::from_iter(self.by_id.lock().extract_if(.., |_, cursor| has_ended(cursor)));
        if !expired.is_empty() {
            tokio::task::spawn_blocking(move || drop(expired));
        }
    }
}

fn id_prefix(node: &NodeId) -> u64 {
    u64::from(u16::from_be_bytes([node.0[0], node.0[1]])) >> (u16::BITS + RANDOM_ID_BITS - ID_BITS)
}

/// Returns whether `node` could have given a cursor this `id`.
pub(super) fn may_hold(node: &NodeId, id: u64) -> bool {
    id >> RANDOM_ID_BITS == id_prefix(node)
}

pub(crate) fn not_found() -> Failure {
    Failure::Refused("ERR Cursor not found: it has ended or expired, its index was dropped, or its node is out of reach. Run the aggregation again".into())
}

fn too_many(owner: &str, count: usize, bytes: usize) -> Failure {
    Failure::Refused(format!(
        "ERR Too many cursors: {owner} has {count} of them, or they hold {bytes} bytes of rows (see maxmemory-search). Read \
         them to the end, or use FT.CURSOR DEL"
    ))
}
