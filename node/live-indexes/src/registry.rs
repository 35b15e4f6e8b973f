//! All indexes of a node, by name and by prefix.
//!
//! Setting the definitions only stores them, so that it cannot delay a heartbeat or a failover. The background
//! thread or the next search creates the indexes. A new index starts incomplete, so the delay loses no write.

use crate::answer::ServedSlots;
use crate::build::Builder;
use crate::linker::Linker;
use crate::live::LiveIndex;
use crate::prefixes::Prefixes;
use crate::progress::Progress;
use crate::readiness::Rebuilds;
use crate::stored_graphs::GraphDir;
use crate::{Failure, Schema};
use arc_swap::ArcSwap;
use capstan_node_store::indexing::{Contents, Indexer};
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Lane, Lanes};
use capstan_proto::env::{BootInstant, Clock};
use capstan_proto::search_index::{Catalog, IndexRow, NAME_BYTES_MAX};
use capstan_proto::slot::Slot;
use foldhash::fast::RandomState;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};

pub struct Indexes {
    pub(crate) me: Weak<Self>,
    pub(crate) lanes: Arc<Lanes>,
    /// Returns `maxmemory` in bytes, or 0 if there is no limit.
    pub(crate) memory_limit: Box<dyn Fn() -> u64 + Send + Sync>,
    pub(crate) clock: Arc<dyn Clock>,
    last_replacement: Mutex<Option<BootInstant>>,
    catalog: ArcSwap<Catalog>,
    pub(crate) registry: ArcSwap<Registry>,
    /// Held while `registry` is replaced. Its holder waits for no lane.
    replacing: Mutex<()>,
    pub(crate) builder: Mutex<Builder>,
    pub(crate) rebuilds: Rebuilds,
    pub(crate) linker: Linker,
    pub(crate) graph_dir: OnceLock<GraphDir>,
    pub(crate) served: ArcSwap<ServedSlots>,
}

/// The indexes of one catalog. The maps hold positions in `all`.
#[derive(Default)]
pub(crate) struct Registry {
    catalog: Catalog,
    pub(crate) all: Vec<Arc<LiveIndex>>,
    /// Includes the aliases.
    by_name: HashMap<String, usize, RandomState>,
    pub(crate) prefixes: Prefixes,
}

impl Registry {
    pub(crate) fn get(&self, name: &str) -> Option<&Arc<LiveIndex>> {
        self.by_name.get(name).map(|position| &self.all[*position])
    }

    /// Returns the index that has the name and the definition of `row`.
    fn unchanged(&self, row: &Arc<IndexRow>) -> Option<&Arc<LiveIndex>> {
        self.catalog.get(&row.name).filter(|known| Arc::ptr_eq(known, row) || known.parts == row.parts)?;
        self.get(&row.name)
    }

    /// Returns the index to which `row` adds fields.
    fn extended_by(&self, row: &IndexRow) -> Option<&Arc<LiveIndex>> {
        self.catalog.get(&row.name).filter(|known| row.parts.starts_with(&known.parts))?;
        self.get(&row.name)
    }

    /// Returns the name of an index that a newer `catalog` adds or changes.
    pub(crate) fn first_missing<'a>(&self, catalog: &'a Catalog) -> Option<&'a str> {
        if self.catalog.is_same(catalog) {
            return None;
        }
        catalog.iter().find(|row| self.unchanged(row).is_none()).map(|row| row.name.as_str())
    }

    fn add(&mut self, row: &IndexRow, index: Arc<LiveIndex>) {
        self.prefixes.add(&index.schema().definition, self.all.len());
        self.by_name.extend(row.names().map(|name| (name.to_owned(), self.all.len())));
        self.all.push(index);
    }
}

impl Indexes {
    /// Starts no thread before there is an index.
    pub fn new(
        lanes: Arc<Lanes>,
        clock: Arc<dyn Clock>,
        memory_limit: Box<dyn Fn() -> u64 + Send + Sync>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|me: &Weak<Self>| {
            lanes.observers().indexing.set_indexer(me.clone());
            let (last_replacement, catalog, registry, replacing, builder, served) = Default::default();
            Self {
                me: me.clone(),
                lanes,
                memory_limit,
                clock,
                last_replacement,
                catalog,
                registry,
                replacing,
                builder,
                rebuilds: Rebuilds::new(),
                linker: Linker::default(),
                graph_dir: OnceLock::new(),
                served,
            }
        })
    }

    /// Returns when a flush, SWAPDB or full sync last replaced the indexed database. This cannot change while the
    /// caller holds a lane.
    pub fn last_replacement(&self) -> Option<BootInstant> {
        *self.last_replacement.lock()
    }

    pub fn catalog(&self) -> Catalog {
        Catalog::clone(&self.catalog.load())
    }

    /// Replaces the definitions, in constant time. Calls must not be concurrent.
    pub fn set_catalog(&self, catalog: Catalog) {
        if !self.catalog.load().is_same(&catalog) {
            self.catalog.store(Arc::new(catalog));
            self.wake_builder();
        }
    }

    /// Returns the stored definition of the index with this name or alias.
    pub fn row(&self, name: &[u8]) -> Result<Arc<IndexRow>, Failure> {
        let catalog = self.catalog.load();
        let row =
            str::from_utf8(name).ok().and_then(|name| catalog.get(name).or_else(|| catalog.aliased(name)));
        row.cloned().ok_or_else(|| {
            let shown = String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]);
            // Libraries look for the words of Redis 8, or for either of those in Redis 7.
            Failure::Refused(format!(
                "SEARCH_INDEX_NOT_FOUND Index not found: {shown} (no such index). Unknown index name"
            ))
        })
    }

    /// Fails unless the catalog still has this very `row`. An index that was dropped and created again has another.
    pub fn check_unchanged(&self, row: &Arc<IndexRow>) -> Result<(), Failure> {
        let is_same = Arc::ptr_eq(&self.row(row.name.as_bytes())?, row);
        is_same
            .then_some(())
            .ok_or_else(|| Failure::Refused("ERR the index may have changed meanwhile".into()))
    }

    /// Returns the parsed definition of the index with this name or alias.
    pub fn schema(&self, name: &[u8]) -> Result<Arc<Schema>, Failure> {
        let registry = self.registry.load();
        let known = str::from_utf8(name).ok().and_then(|name| registry.get(name));
        if let Some(index) = known.filter(|_| registry.catalog.is_same(&self.catalog.load())) {
            return Ok(Arc::clone(&index.schema()));
        }
        let row = self.row(name)?;
        match registry.unchanged(&row) {
            Some(index) => Ok(Arc::clone(&index.schema()).with_synonyms(&row.synonyms)),
            None => Ok(Schema::of(&row)?),
        }
    }

    /// Creates and retires indexes until they match the catalog.
    pub(crate) fn follow_catalog(&self) {
        if !self.registry.load().catalog.is_same(&self.catalog.load()) {
            self.replace_registry(None, None);
        }
    }

    /// Frees an unfinished `index`, and builds it again after the others.
    pub(crate) fn defer(&self, index: &Arc<LiveIndex>) {
        self.replace_registry(None, Some(index));
    }

    /// If the database was `replaced`, no index is kept. Nor is the one that is `deferred`.
    fn replace_registry(&self, replaced: Option<Contents>, deferred: Option<&Arc<LiveIndex>>) {
        let _replacing = self.replacing.lock();
        let (old, catalog) = (self.registry.load_full(), self.catalog());
        let mut new = Registry { catalog: catalog.clone(), ..Registry::default() };
        let create = |schema: Arc<Schema>| {
            let unscanned =
                if replaced == Some(Contents::Empty) { SlotSet::default() } else { schema.slots.clone() };
            LiveIndex::new(schema, Arc::clone(&self.lanes), Progress::new(unscanned))
        };
        for row in catalog.iter() {
            let index = match old.unchanged(row) {
                Some(index) if deferred.is_some_and(|deferred| Arc::ptr_eq(deferred, index)) => {
                    let empty = create(Arc::clone(&index.schema()));
                    empty.set_deferred(true);
                    Ok(empty)
                }
                Some(index) if replaced.is_none() => Ok(Arc::clone(index)),
                Some(index) => Ok(create(Arc::clone(&index.schema()))),
                None => Schema::parse(&row.name, &row.parts).map(|schema| {
                    let Some(index) = old.extended_by(row).filter(|_| replaced.is_none()) else {
                        return create(schema);
                    };
                    index.add_fields(schema);
                    Arc::clone(index)
                }),
            };
            match index {
                Ok(index) => {
                    index.follow_synonyms(row);
                    new.add(row, index);
                }
                Err(why) => tracing::error!(index = row.name, %why, "cannot parse a search index: drop it"),
            }
        }
        let is_kept =
            |index: &Arc<LiveIndex>| new.get(index.name()).is_some_and(|kept| Arc::ptr_eq(kept, index));
        let retired = Vec::from_iter(old.all.iter().filter(|index| !is_kept(index)).cloned());
        // An index is retired before it misses a write, and gets all writes before its scan can begin.
        retired.iter().for_each(|index| index.retire());
        self.lanes.observers().index_prefixes(new.prefixes.iter());
        self.registry.store(Arc::new(new));
        self.builder.lock().retired.extend(retired);
        self.wake_builder();
    }
}

impl Indexer for Indexes {
    fn key_changed(&self, lane: &Lane, key: &[u8]) -> u64 {
        let registry = self.registry.load();
        let mut debt_nanos = 0_u64;
        for position in registry.prefixes.covering(key) {
            let (slot, index) = (Slot::of_key(key), &registry.all[position]);
            debt_nanos =
                debt_nanos.saturating_add(index.update(slot, key, lane.find_indexed(slot, key).as_deref()));
            if index.link_queue.should_wake_linker() {
                self.wake_linker();
            }
        }
        debt_nanos
    }

    fn slots_cleared(&self, slots: &[Slot]) {
        let registry = self.registry.load();
        for index in &registry.all {
            let mut progress = index.progress.lock();
            slots
                .iter()
                .filter(|slot| index.slots().has(**slot))
                .for_each(|slot| progress.add_cleared(*slot));
        }
        if !registry.all.is_empty() {
            self.wake_builder();
        }
    }

    fn database_replaced(&self, contents: Contents) {
        *self.last_replacement.lock() = Some(self.clock.boot());
        // An index that is being created right now has scanned nothing, because the caller holds all lanes.
        if !self.registry.load().all.is_empty() {
            self.replace_registry(Some(contents), None);
        }
        if contents != Contents::Empty {
            self.rebuilds.begin();
        }
    }
}
