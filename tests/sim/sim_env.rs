//! The simulated implementations of `Env`: a turmoil network, clocks with individual drift, seeded
//! randomness, and a disk that can move between machines.

use crate::full_sockets::FullSockets;
use capstan_proto::env::{
    BootInstant, BoxFuture, Clock, DirLock, Disk, Env, Files, Listener, MemDisk, MemFiles, Net, Random,
    Store, Stream, UnixMs,
};
use capstan_proto::rules::Rules;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Nanoseconds of virtual time since the start of the run. The driver advances it on each tick.
#[derive(Debug, Clone, Default)]
pub(crate) struct Now(Arc<AtomicU64>);

impl Now {
    /// The present.
    pub(crate) fn nanos(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// The present in milliseconds.
    pub(crate) fn millis(&self) -> u64 {
        self.nanos() / 1_000_000
    }

    /// It is so late now.
    pub(crate) fn set(&self, nanos: u64) {
        self.0.store(nanos, Ordering::Relaxed);
    }
}

/// One machine's clocks.
struct SimClock {
    now: Now,
    /// Parts per million that this clock runs too fast.
    drift_ppm: i64,
    /// The clock's reading at the start of the run.
    begin: u64,
}

impl Clock for SimClock {
    fn boot(&self) -> BootInstant {
        let now = i128::from(self.now.nanos());
        let shown = now + now * i128::from(self.drift_ppm) / 1_000_000;
        BootInstant(self.begin + u64::try_from(shown).unwrap_or(0))
    }

    fn wall(&self) -> UnixMs {
        UnixMs(1_700_000_000_000 + self.boot().0.saturating_sub(self.begin) / 1_000_000)
    }
}

struct SimRandom(Mutex<SmallRng>);

impl Random for SimRandom {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().fill_bytes(bytes);
    }
}

/// The network between simulated machines. Host names are machine names, and ports work as usual.
struct SimNet(FullSockets);

impl Net for SimNet {
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let stream = turmoil::net::TcpStream::connect(to).await?;
            Ok(Box::new(stream) as Stream)
        })
    }

    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let port = at.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            let port = port.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, at.to_owned()))?;
            let listener = turmoil::net::TcpListener::bind(("0.0.0.0", port)).await?;
            Ok(Box::new(SimListener(listener, self.0.clone())) as Box<dyn Listener>)
        })
    }
}

struct SimListener(turmoil::net::TcpListener, FullSockets);

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.0.accept().await?;
            Ok((Box::new(self.1.wrap(stream)?) as Stream, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// A disk as seen from one machine. The files belong to the disk, while the machine id and boot id belong to
/// the machine.
struct SimDisk {
    disk: MemDisk,
    /// The large files. With `None`, a data node has no WAL.
    files: Option<MemFiles>,
    machine: String,
    /// Number of times that the machine has booted.
    boot: u64,
    /// Which copy of the data directory the machine has.
    copy: u64,
    identity: Arc<Identity>,
}

/// The lock of a data directory. `copy` changes the inode of its file, and `birth` the birth time.
struct SimLock {
    lock: Arc<dyn DirLock>,
    copy: u64,
    birth: u64,
}

impl DirLock for SimLock {
    fn inode(&self) -> (u64, u64) {
        let (device, inode) = self.lock.inode();
        (device, inode + (self.copy << 32))
    }

    fn birth_ns(&self) -> Option<u64> {
        Some(1 + self.birth)
    }
}

impl Disk for SimDisk {
    fn inline(&self) -> bool {
        true
    }

    fn open_store(&self, dir: &Path) -> io::Result<Arc<dyn Store>> {
        self.disk.open_store(dir)
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        match path.to_str() {
            Some("/etc/machine-id") => Ok(Some(self.machine.clone().into_bytes())),
            Some("/proc/sys/kernel/random/boot_id") => {
                Ok(Some(format!("boot {} of {}", self.boot, self.machine).into_bytes()))
            }
            Some(_) | None => self.disk.read(path),
        }
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.identity.small_files.lock().insert(path.to_owned());
        self.disk.replace(path, bytes)
    }

    fn move_entry(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.move_entry(from, to)
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Arc<dyn DirLock>> {
        let birth = self.identity.birth.load(Ordering::Relaxed);
        Ok(Arc::new(SimLock { lock: self.disk.lock_dir(dir)?, copy: self.copy, birth }))
    }

    fn files(&self) -> Option<Arc<dyn Files>> {
        Some(Arc::new(self.files.clone()?))
    }
}

/// What the driver needs to copy a node's directory, or to replace its machine.
#[derive(Debug, Default)]
pub(crate) struct Identity {
    /// Distinguishes the machines that have had this host name.
    pub(crate) machine_id: AtomicU64,
    /// Distinguishes the birth times of the directory's lock files.
    pub(crate) birth: AtomicU64,
    /// The paths of all small files that were ever written.
    pub(crate) small_files: Mutex<BTreeSet<PathBuf>>,
}

/// A simulated machine, with its own clock and randomness. Its disk can be replaced.
#[derive(Debug, Clone)]
pub(crate) struct Machine {
    /// The host name on the simulated network.
    pub(crate) name: String,
    /// Parts per million that its clock runs too fast.
    pub(crate) drift_ppm: i64,
    /// The seed of the machine's randomness.
    pub(crate) seed: u64,
    /// Number of times that the machine has booted. A new boot proves nothing about earlier incarnations
    /// (rule `death-needs-proof`).
    pub(crate) boots: Arc<AtomicU64>,
    /// Which copy of its node's data directory the machine has. The original is 0.
    pub(crate) copy: Arc<AtomicU64>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) full_sockets: FullSockets,
}

impl Machine {
    /// Returns the `Env` of a process on this machine. `incarnation` numbers the processes, so that each gets
    /// different random numbers.
    pub(crate) fn env(&self, now: &Now, disk: &MemDisk, incarnation: u64, rules: Rules) -> Env {
        self.env_with_files(now, disk, None, incarnation, rules)
    }

    /// Like `env`, with the large files for a data node's WAL and checkpoints.
    pub(crate) fn env_with_files(
        &self,
        now: &Now,
        disk: &MemDisk,
        files: Option<MemFiles>,
        incarnation: u64,
        rules: Rules,
    ) -> Env {
        let begin = 1_000_000_000 * (1 + self.seed % 1_000_000);
        let random = SmallRng::seed_from_u64(self.seed ^ incarnation.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        Env {
            net: Arc::new(SimNet(self.full_sockets.clone())),
            disk: Arc::new(SimDisk {
                disk: disk.clone(),
                files,
                machine: format!("{}-{}", self.name, self.identity.machine_id.load(Ordering::Relaxed)),
                identity: Arc::clone(&self.identity),
                boot: self.boots.load(Ordering::Relaxed),
                copy: self.copy.load(Ordering::Relaxed),
            }),
            clock: Arc::new(SimClock { now: now.clone(), drift_ppm: self.drift_ppm, begin }),
            random: Arc::new(SimRandom(Mutex::new(random))),
            rules,
        }
    }
}
