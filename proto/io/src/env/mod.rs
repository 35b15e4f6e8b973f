//! The abstractions through which servers use the network, the disk, the clock and randomness. An `Env` holds
//! all four.
//!
//! Each has a real implementation here and a simulated one in `tests/sim`. Pure code never gets an `Env`: it
//! takes the time and random numbers as arguments. A node's client port is the hot path, so it bypasses `Net`
//! and uses tokio's sockets directly.
//!
//! A simulation can be replayed from its seed only if there is no other source of randomness. tokio's
//! `select!` is such a source unless it is `biased`, so every `select!` on the control path is `biased`
//! (`tests/sim` checks this).

mod accepted;
mod clock;
mod disk;
mod faulty_disk;
mod faulty_store;
mod files;
mod mem_files;
mod mem_store;
mod net;
mod random;
mod rewrite;
mod sled_store;

pub use accepted::{fail_after_silence, into_socket, take_over_sockets};
pub use capstan_base::time::{BootInstant, Clock, UnixMs};
pub use clock::RealClock;
pub use disk::{DirLock, Disk, Op, Pace, Pair, RealDisk, Store};
pub use faulty_disk::{FaultInjectingDisk, cut_power};
pub use faulty_store::{Fault, FaultyStore, HangSwitch, HangingDisk};
pub use files::{File, Files, RealFiles};
pub use mem_files::MemFiles;
pub use mem_store::{MemDisk, MemStore};
pub use net::{Io, Listener, Net, RealNet, Secured, Stream};
pub use random::{Random, RealRandom};

use capstan_base::rules::Rules;
use std::pin::Pin;
use std::sync::Arc;

/// A boxed future, as returned by the traits of this module.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A server's access to the network, disk, clock and randomness. Cheap to clone.
#[derive(Clone)]
pub struct Env {
    /// Connections to meta servers and peers.
    pub net: Arc<dyn Net>,
    /// Directories, files and the meta servers' store.
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
    /// The safety rules in force: all of them, unless a simulation disables one to show what breaks without
    /// it.
    pub rules: Rules,
}

impl Env {
    /// Runs a blocking disk call on tokio's blocking pool, so that it does not stall a worker thread. If the
    /// disk never blocks, the call runs inline.
    pub async fn on_disk<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn Disk) -> std::io::Result<T> + Send + 'static,
    ) -> std::io::Result<T> {
        if self.disk.inline() {
            return call(&*self.disk);
        }
        let disk = Arc::clone(&self.disk);
        match tokio::task::spawn_blocking(move || call(&*disk)).await {
            Ok(result) => result,
            Err(error) => Err(std::io::Error::other(error)),
        }
    }

    /// Returns the real environment of this process.
    #[must_use]
    pub fn real() -> Self {
        Self {
            net: Arc::new(RealNet),
            disk: Arc::new(RealDisk),
            clock: Arc::new(RealClock),
            random: Arc::new(RealRandom),
            rules: Rules::ALL,
        }
    }
}

/// The former name of [`BootInstant`].
#[deprecated(since = "0.3.0", note = "renamed to `BootInstant`")]
pub use self::BootInstant as Boot;

/// The former name of [`DirLock`].
#[deprecated(since = "0.3.0", note = "renamed to `DirLock`")]
pub use self::DirLock as FolderLock;

/// The former name of [`FaultInjectingDisk`].
#[deprecated(since = "0.3.0", note = "renamed to `FaultInjectingDisk`")]
pub type AilingDisk = FaultInjectingDisk;

/// The former name of [`HangSwitch`].
#[deprecated(since = "0.3.0", note = "renamed to `HangSwitch`")]
pub use self::HangSwitch as Answers;
