//! A network partition between one meta server and the others. Clients outside the group can still reach that
//! server.

use crate::servers::Server;
use capstan_proto::env::{BoxFuture, Listener, Net, RealNet, Stream};
use capstan_testkit::proxy::{Cuts, Front, Link, relay_for};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// Routes the connections between these servers through the test kit's proxy. Call it before they start.
pub(crate) fn relay_between(servers: &mut [Server]) -> Arc<Cuts> {
    let cuts = Arc::new(Cuts::default());
    let targets = Vec::from_iter(servers.iter().map(|server| (number(server), server.address().to_owned())));
    for server in servers {
        let route = |(to, address): &(u16, String)| {
            let relay =
                relay_for(&cuts, number(server), Front::Server(*to), address.parse().expect("HOST:PORT"));
            (address.clone(), relay.expect("the relay starts").to_string())
        };
        let relays = targets.iter().map(route).collect();
        server.env.net = Arc::new(Relayed { relays });
    }
    cuts
}

/// Cuts the server with this id off from the others, in both directions.
pub(crate) fn isolate(cuts: &Cuts, servers: &[Server], id: u64) {
    cuts.cut_only(&links_of(servers, id));
}

/// Returns the links from and to the server with this id.
pub(crate) fn links_of(servers: &[Server], id: u64) -> Vec<Link> {
    let id = id as u16;
    let both_ways = |other| [Link::OneWay { from: id, to: other }, Link::OneWay { from: other, to: id }];
    servers.iter().map(number).flat_map(both_ways).collect()
}

/// Makes `server` call `hook` before each of its connections to `address`. Call it before the server starts.
pub(crate) fn before_dialing(server: &mut Server, address: &str, hook: impl Fn() + Send + Sync + 'static) {
    let others = Arc::clone(&server.env.net);
    server.env.net = Arc::new(Hooked { address: address.to_owned(), hook: Box::new(hook), others });
}

fn number(server: &Server) -> u16 {
    server.config.id as u16
}

/// The network of one server: it dials the others through their relays.
struct Relayed {
    /// The address of the relay for each server's address.
    relays: BTreeMap<String, String>,
}

impl Net for Relayed {
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        RealNet.connect(&self.relays[to])
    }

    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.listen(at)
    }
}

/// A network that reaches one address directly, after a hook has run.
struct Hooked {
    address: String,
    hook: Box<dyn Fn() + Send + Sync>,
    others: Arc<dyn Net>,
}

impl Net for Hooked {
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        if to != self.address {
            return self.others.connect(to);
        }
        (self.hook)();
        RealNet.connect(to)
    }

    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.listen(at)
    }
}
