//! In-process meta servers. Each has its own runtime, so it can be killed like a process: all its tasks stop,
//! and its disk loses what was not flushed.

use capstan_meta::bootstrap::Peer;
use capstan_meta::server::{MetaConfig, MetaError, run};
use capstan_proto::auth::Secret;
use capstan_proto::env::{Env, MemDisk};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

/// The result of a server's run, set when it exits.
type Ended = Arc<Mutex<Option<Result<(), MetaError>>>>;

/// A server's directory and configuration, and its runtime while it is running.
pub(crate) struct Server {
    pub(crate) config: MetaConfig,
    pub(crate) env: Env,
    disk: Option<MemDisk>,
    running: Option<(Runtime, oneshot::Sender<()>)>,
    pub(crate) ended: Ended,
}

/// Returns an unused address below the ephemeral port range.
pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", capstan_testkit::ports::free_port().expect("a free port"))
}

impl Server {
    /// Creates a server with an in-memory disk.
    pub(crate) fn in_memory(id: u64, address: &str, peers: &[Peer]) -> Self {
        let disk = MemDisk::new(Duration::from_micros(200));
        let env = Env { disk: Arc::new(disk.clone()), ..Env::real() };
        let mut server = Self::on(env, id, address, peers, PathBuf::from("/meta"));
        server.disk = Some(disk);
        server
    }

    /// Creates a server with the given environment and directory.
    pub(crate) fn on(env: Env, id: u64, address: &str, peers: &[Peer], dir: PathBuf) -> Self {
        let config = MetaConfig {
            id,
            listen: address.to_owned(),
            announce: None,
            monitor: Default::default(),
            dir,
            peers: peers.to_vec(),
            founders: None,
            location: Default::default(),
            joins: false,
            secret: Secret::from_text("a secret of the tests").expect("not empty"),
        };
        Self { config, env, disk: None, running: None, ended: Ended::default() }
    }

    pub(crate) fn address(&self) -> &str {
        &self.config.listen
    }

    pub(crate) fn start(&mut self) {
        assert!(self.running.is_none(), "it runs already");
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).enable_all().build().expect("threads");
        let (stop, stopped) = oneshot::channel();
        self.ended = Ended::default();
        let (env, config, ended) = (self.env.clone(), self.config.clone(), Arc::clone(&self.ended));
        runtime.spawn(async move {
            let stop = async {
                if stopped.await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            let how = run(env, config, stop).await;
            *ended.lock().expect("nobody panics with it") = Some(how);
        });
        self.running = Some((runtime, stop));
    }

    /// Waits until the server accepts connections.
    pub(crate) async fn listens(&self) {
        let deadline = self.env.clock.boot().after(Duration::from_secs(20));
        while tokio::net::TcpStream::connect(self.address()).await.is_err() {
            assert!(self.env.clock.boot() < deadline, "server {} does not listen", self.config.id);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Returns whether the server has been started, and has not ended.
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some() && self.ended.lock().expect("not poisoned").is_none()
    }

    /// Simulates SIGKILL and a power loss. Returns when all of the server's tasks have stopped.
    pub(crate) fn kill(&mut self) {
        self.kill_without_power_failure();
        if let Some(disk) = &self.disk {
            disk.lose_power();
        }
    }

    /// Simulates SIGKILL, which keeps the writes that were not flushed.
    pub(crate) fn kill_without_power_failure(&mut self) {
        let Some((runtime, stop)) = self.running.take() else { return };
        // Leak the sender: the server must not shut down gracefully.
        std::mem::forget(stop);
        shut_down(runtime);
    }

    /// Simulates SIGTERM, and returns the server's result once it has exited.
    pub(crate) async fn stop(&mut self) -> Result<(), MetaError> {
        let (runtime, stop) = self.running.take().expect("it runs");
        let _ = stop.send(());
        let how = self.end().await;
        shut_down(runtime);
        how
    }

    /// Waits until the server exits by itself.
    pub(crate) async fn end(&self) -> Result<(), MetaError> {
        let deadline = self.env.clock.boot().after(Duration::from_secs(20));
        loop {
            if let Some(how) = self.ended.lock().expect("nobody panics with it").take() {
                return how;
            }
            assert!(self.env.clock.boot() < deadline, "server {} does not end", self.config.id);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Returns the server's disk if it is in memory.
    pub(crate) fn memory(&self) -> Option<MemDisk> {
        self.disk.clone()
    }

    /// Simulates the loss of the data directory.
    pub(crate) fn lose_dir(&mut self) {
        assert!(self.running.is_none(), "kill it first");
        self.disk.as_ref().expect("a disk in memory").lose_dir(&self.config.dir);
    }
}

/// Shuts `runtime` down, and returns when no task is left that could hold the port or the directory.
fn shut_down(runtime: Runtime) {
    let gone = std::thread::spawn(move || runtime.shutdown_timeout(Duration::from_secs(20)));
    gone.join().expect("the runtime ends");
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns `count` founding members with unused addresses.
pub(crate) fn founders(count: u64) -> Vec<Peer> {
    (1..=count).map(|id| Peer { id, address: free_address() }).collect()
}

/// Creates a group with in-memory disks, without starting it.
pub(crate) fn unstarted_group(count: u64) -> Vec<Server> {
    let peers = founders(count);
    peers.iter().map(|peer| Server::in_memory(peer.id, &peer.address, &peers)).collect()
}

/// Creates and starts a group with in-memory disks.
pub(crate) fn group(count: u64) -> Vec<Server> {
    let mut servers = unstarted_group(count);
    servers.iter_mut().for_each(Server::start);
    servers
}
