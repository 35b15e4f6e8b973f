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
    let id = id as u16;
    let both_ways = |other| [Link::OneWay { from: id, to: other }, Link::OneWay { from: other, to: id }];
    cuts.cut_only(&Vec::from_iter(servers.iter().map(number).flat_map(both_ways)));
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
