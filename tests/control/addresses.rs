//! Tests of the address with which a node registers.

use super::harness::{Metas, Node};
use capstan_proto::env::{BoxFuture, Env, Listener, Net, RealNet, Stream};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

const FAILED_LOOKUPS: u64 = 3;

/// The real network, except that the first look-ups find nothing. Connections succeed, as they do when a name
/// begins to resolve just after such a look-up.
#[derive(Default)]
struct LateNames {
    lookups: AtomicU64,
}

impl Net for LateNames {
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        RealNet.connect(to)
    }

    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.listen(at)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Vec<SocketAddr>> {
        match self.lookups.fetch_add(1, SeqCst) < FAILED_LOOKUPS {
            true => Box::pin(async { Vec::new() }),
            false => RealNet.resolve(address),
        }
    }

    fn source_for(&self, to: SocketAddr) -> Option<IpAddr> {
        RealNet.source_for(to)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_on_a_wildcard_registers_only_once_it_knows_its_ip() {
    let (metas, dir) = (Metas::start(1), tempfile::tempdir().expect("a temporary directory"));
    // With a leader, the first request would be accepted.
    metas.state().await;
    let env = Env { net: Arc::new(LateNames::default()), ..Env::real() };
    let node = Node::on_wildcard(env, &metas, dir.path().join("node"));
    let id = node.registered().await;
    assert_eq!(node.core.engine.topology().nodes[&id].addresses.ip, "127.0.0.1");
    node.stop().await;
}
