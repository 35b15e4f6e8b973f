//! Tests of persistence under crashes, damage and upgrades. The nodes run on a simulated machine whose clock,
//! randomness and disk the test controls.

mod aside;
mod crashes;
mod files;

use super::{checkpoint, start};
use crate::config::load::load;
use crate::log::wal::dir::WalDir;
use crate::log::wal::error::{DiskError, Safeguard};
use crate::replication::tests::pair::Dice;
use crate::replication::tests::stepped::poll;
use crate::services::Services;
use capstan_proto::env::{BootInstant, Clock, DirLock, Disk, Env, Files, MemFiles, Random, Store, UnixMs};
use parking_lot::Mutex;
use std::cell::Cell;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

thread_local! {
    static LEFT_OUT: Cell<Option<Safeguard>> = const { Cell::new(None) };
}

impl Safeguard {
    pub(crate) fn is_enabled(self) -> bool {
        LEFT_OUT.get() != Some(self)
    }
}

struct Machine {
    files: MemFiles,
    now: Mutex<BootInstant>,
    rng: Mutex<Dice>,
}

impl Clock for Machine {
    fn boot(&self) -> BootInstant {
        *self.now.lock()
    }

    fn wall(&self) -> UnixMs {
        UnixMs(1_800_000_000_000)
    }
}

impl Random for Machine {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill_with(|| self.below(256) as u8);
    }
}

impl Disk for Machine {
    fn inline(&self) -> bool {
        true
    }

    fn open_store(&self, _: &Path) -> io::Result<Arc<dyn Store>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn read(&self, _: &Path) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    fn replace(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn lock_dir(&self, _: &Path) -> io::Result<Arc<dyn DirLock>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn files(&self) -> Option<Arc<dyn Files>> {
        Some(Arc::new(self.files.clone()))
    }
}

impl Machine {
    fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self { files: MemFiles::default(), now: Mutex::default(), rng: Mutex::new(Dice::of(seed)) })
    }

    fn below(&self, end: u64) -> u64 {
        self.rng.lock().below(end)
    }

    fn dir(&self) -> WalDir {
        WalDir::within(Arc::new(self.files.clone()), Path::new("/node"))
    }

    /// Starts an incarnation and recovers its data. It has no threads or tasks, so the test runs their jobs.
    fn start(self: &Arc<Self>, flags: &[(&str, &str)]) -> Result<Arc<Services>, DiskError> {
        let flags = [("dir", "/node"), ("appendonly", "yes"), ("lanes", "4")].iter().chain(flags);
        let config = load(None, |_| None, flags.map(|(name, value)| (name.to_string(), value.to_string())));
        let env = Env { disk: self.clone(), clock: self.clone(), random: self.clone(), ..Env::real() };
        let core = Services::bare(env, config.expect("settings"));
        start::open(&core.disk, &self.dir()).map(|_| core)
    }

    /// Runs every disk job that is due.
    fn work(&self, core: &Services) {
        let wal = core.engine.log.wal();
        std::iter::from_fn(|| wal.state.lock().take(self.boot())).for_each(|job| wal.perform(job));
    }

    fn begin_checkpoint(&self, core: &Arc<Services>) -> RunningCheckpoint {
        let (core, dir) = (Arc::clone(core), self.dir());
        Box::pin(async move { drop(checkpoint::write(&core.disk, &dir).await) })
    }
}

type RunningCheckpoint = Pin<Box<dyn Future<Output = ()>>>;
