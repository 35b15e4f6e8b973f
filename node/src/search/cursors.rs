//! The cursors of FT.AGGREGATE. The node that ran the aggregation holds its remaining rows, so later reads involve
//! no shard, and neither a failover nor a migration can make them skip or repeat a row.

use crate::engine::Engine;
use crate::resp::Reply;
use capstan_node_indexes::{Failure, Schema};
use capstan_proto::env::BootInstant;
use capstan_search::{CursorOptions, Table};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const CURSORS_MAX: usize = 1024;
/// The maximum memory of the rows of all cursors. It does not count against `maxmemory`.
const BYTES_MAX: usize = 256 << 20;
const IDLE_MAX: Duration = Duration::from_secs(300);
const ROWS_PER_READ_DEFAULT: usize = 1000;
/// Ids have at most this number of bits, so that Lua and JavaScript print them exactly.
const ID_BITS: u32 = 46;

#[derive(Default)]
pub(crate) struct Cursors(Mutex<BTreeMap<u64, Cursor>>);

struct Cursor {
    schema: Arc<Schema>,
    table: Arc<Mutex<Table>>,
    bytes: usize,
    rows_per_read: usize,
    idle_max: Duration,
    last_read: BootInstant,
}

fn not_found() -> Failure {
    Failure::Refused(
        "ERR Cursor not found: it has ended or expired, or another node has run the aggregation".into(),
    )
}

impl Cursors {
    /// Writes the first rows of `table`, and keeps the others.
    pub(super) fn open(
        &self,
        engine: &Engine,
        schema: &Arc<Schema>,
        mut table: Table,
        options: CursorOptions,
        out: &mut Reply,
    ) -> Result<(), Failure> {
        let rows_per_read = options.count.unwrap_or(ROWS_PER_READ_DEFAULT);
        out.array(2);
        table.write(rows_per_read, out);
        let mut id = 0;
        if !table.is_empty() {
            table.shrink_to_fit();
            let (bytes, mut cursors) = (table.memory_bytes(), self.0.lock());
            if cursors.len() >= CURSORS_MAX
                || cursors.values().fold(bytes, |sum, cursor| sum + cursor.bytes) > BYTES_MAX
            {
                return Err(Failure::Refused(format!(
                    "ERR Too many cursors: a node keeps {CURSORS_MAX}, with {BYTES_MAX} bytes of rows. Read them to the end, or use FT.CURSOR DEL"
                )));
            }
            while id == 0 || cursors.contains_key(&id) {
                id = engine.env.random.u64() >> (u64::BITS - ID_BITS);
            }
            let idle_max = options
                .idle_ms_max
                .map_or(IDLE_MAX, |idle_ms| Duration::from_millis(idle_ms as u64).min(IDLE_MAX));
            let (schema, table) = (Arc::clone(schema), Arc::new(Mutex::new(table)));
            cursors.insert(
                id,
                Cursor { schema, table, bytes, rows_per_read, idle_max, last_read: engine.now() },
            );
        }
        out.int(id as i64);
        Ok(())
    }

    /// Returns the index from which the rows of cursor `id` came.
    pub(crate) fn schema(&self, id: u64) -> Result<Arc<Schema>, Failure> {
        self.0.lock().get(&id).map(|cursor| Arc::clone(&cursor.schema)).ok_or_else(not_found)
    }

    /// Writes the next rows, and the id or 0 after the last row. Blocking.
    pub(crate) fn read(
        &self,
        id: u64,
        count: Option<usize>,
        now: BootInstant,
        out: &mut Reply,
    ) -> Result<(), Failure> {
        let mut cursors = self.0.lock();
        let cursor = cursors.get_mut(&id).ok_or_else(not_found)?;
        (cursor.last_read, cursor.rows_per_read) = (now, count.unwrap_or(cursor.rows_per_read));
        let (table, count) = (Arc::clone(&cursor.table), cursor.rows_per_read);
        drop(cursors);
        let mut table = table.lock();
        out.array(2);
        table.write(count, out);
        if table.is_empty() {
            self.delete(id);
        }
        out.int(if table.is_empty() { 0 } else { id as i64 });
        Ok(())
    }

    /// Frees a cursor. Blocking.
    pub(crate) fn delete(&self, id: u64) {
        let removed = self.0.lock().remove(&id);
        drop(removed);
    }

    pub(super) fn sweep(&self, now: BootInstant) {
        let expired = Vec::from_iter(
            self.0.lock().extract_if(.., |_, cursor| now.since(cursor.last_read) > cursor.idle_max),
        );
        if !expired.is_empty() {
            tokio::task::spawn_blocking(move || drop(expired));
        }
    }
}
