//! A disk that stops its server at a chosen write, so that a test can kill the server at exactly that point.

use crate::servers::Server;
use crate::wrapped_disk::WrappedDisk;
use capstan_proto::env::{Op, Pace, Pair, Store};
use std::io;
use std::sync::{Arc, Mutex};

/// The write at which a [`Trap`] springs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Trigger {
    /// The first write or flush after this many have succeeded.
    AfterCalls(u32),
    /// The first write of a snapshot, after the writes before it have been flushed.
    Snapshot,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Armed(Trigger),
    Sprung,
}

/// Once it has sprung, every write and flush of its server's store fails.
#[derive(Debug, Default)]
pub(crate) struct Trap(Mutex<Stage>);

impl Trap {
    /// Puts a trap between `server` and its in-memory disk. Call it before the server starts.
    pub(crate) fn install(server: &mut Server) -> Arc<Self> {
        let (disk, trap) = (server.memory().expect("a disk in memory"), Arc::new(Self::default()));
        let shared = Arc::clone(&trap);
        let wrap = Box::new(move |store: Arc<dyn Store>| TrappedStore { store, trap: Arc::clone(&shared) });
        server.env.disk = Arc::new(WrappedDisk { disk, wrap });
        trap
    }

    pub(crate) fn arm(&self, trigger: Trigger) {
        *self.0.lock().expect("not poisoned") = Stage::Armed(trigger);
    }

    pub(crate) fn reset(&self) {
        *self.0.lock().expect("not poisoned") = Stage::Idle;
    }

    pub(crate) fn has_sprung(&self) -> bool {
        matches!(*self.0.lock().expect("not poisoned"), Stage::Sprung)
    }

    /// Counts a write of `ops` to `store`, or a flush if there are none.
    fn pass(&self, store: &dyn Store, ops: &[Op]) -> io::Result<()> {
        let has_snapshot = ops.iter().any(|op| matches!(op, Op::Put(key, _) if key == b"snapshot"));
        let mut stage = self.0.lock().expect("not poisoned");
        match &mut *stage {
            Stage::Armed(Trigger::AfterCalls(left @ 1..)) => *left -= 1,
            Stage::Armed(Trigger::Snapshot) if has_snapshot => {
                store.flush()?;
                *stage = Stage::Sprung;
            }
            Stage::Armed(Trigger::AfterCalls(0)) => *stage = Stage::Sprung,
            Stage::Idle | Stage::Armed(Trigger::Snapshot) | Stage::Sprung => {}
        }
        match *stage {
            Stage::Sprung => Err(io::Error::other("the trap has sprung")),
            Stage::Idle | Stage::Armed(_) => Ok(()),
        }
    }
}

struct TrappedStore {
    store: Arc<dyn Store>,
    trap: Arc<Trap>,
}

impl Store for TrappedStore {
    fn pace(&self) -> Pace {
        self.store.pace()
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.store.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> io::Result<Vec<Pair>> {
        self.store.scan(from, to, limit)
    }

    fn last(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Pair>> {
        self.store.last(from, to)
    }

    fn write(&self, ops: Vec<Op>) -> io::Result<()> {
        self.trap.pass(&*self.store, &ops)?;
        self.store.write(ops)
    }

    fn flush(&self) -> io::Result<()> {
        self.trap.pass(&*self.store, &[])?;
        self.store.flush()
    }
}
