//! A Redis server and a Capstan node side by side, and connections that send every command to both.

use crate::gateway;
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::needs;
use capstan_tests::ports::{free_ports, local};
use capstan_tests::process::{Server, capstan_node, redis_server};
use capstan_tests::wire::{Wire, encode};
use std::net::SocketAddr;

/// The protocol of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// The default protocol.
    Resp2,
    /// After `HELLO 3`.
    Resp3,
}

/// A Redis and a Capstan node.
pub(crate) struct Pair {
    redis: Server,
    capstan: Capstan,
}

enum Capstan {
    Node(Box<Server>),
    /// A sharded cluster, and the gateway of the primary that has database 1.
    Gateway {
        _cluster: Box<DevCluster>,
        address: SocketAddr,
    },
}

/// The raw replies of both servers to one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Replies {
    pub(crate) redis: Vec<u8>,
    pub(crate) capstan: Vec<u8>,
}

/// A connection to each of the two servers.
pub(crate) struct Both {
    redis: Wire,
    capstan: Wire,
    is_through_gateway: bool,
}

impl Pair {
    /// Starts a node beside the redis-server on the PATH.
    pub(crate) fn start(redis_settings: &[&str]) -> Self {
        Self::beside(&needs::program("redis-server"), redis_settings)
    }

    /// Starts a node beside this server program.
    pub(crate) fn beside(program: &std::path::Path, redis_settings: &[&str]) -> Self {
        let redis = redis_server(program, redis_settings).expect("redis-server starts");
        let capstan = capstan_node(&[]).expect("a Capstan node starts");
        Self { redis, capstan: Capstan::Node(Box::new(capstan)) }
    }

    /// Starts a node with these `settings` beside the redis-server on the PATH.
    pub(crate) fn with_node_settings(settings: &[&str]) -> Self {
        let redis = redis_server(&needs::program("redis-server"), &[]).expect("redis-server starts");
        Self {
            redis,
            capstan: Capstan::Node(Box::new(capstan_node(settings).expect("a Capstan node starts"))),
        }
    }

    /// Starts a cluster beside the redis-server on the PATH. [`Self::connect`] selects database 1 on both.
    pub(crate) fn with_gateway() -> Self {
        let redis = redis_server(&needs::program("redis-server"), &[]).expect("redis-server starts");
        let (shape, port) = (Shape { shards: 2, replicas: 0, meta: 1 }, free_ports(&[0, 1]).expect("ports"));
        let cluster = DevCluster::start(shape, &["--gateway-port", &port.to_string()]).expect("a cluster");
        // The scripts read the number of blocked clients from INFO, which describes the gateway's own node.
        Self { redis, capstan: Capstan::Gateway { _cluster: Box::new(cluster), address: local(port + 1) } }
    }

    /// The same with DEBUG allowed on both.
    pub(crate) fn with_debug(program: &std::path::Path) -> Self {
        let settings = ["--enable-debug-command", "yes"];
        let redis = redis_server(program, &settings).expect("redis-server starts");
        Self {
            redis,
            capstan: Capstan::Node(Box::new(capstan_node(&settings).expect("a Capstan node starts"))),
        }
    }

    /// A connection to each, to say different things to them: Redis first.
    pub(crate) fn apart(&self) -> (Wire, Wire) {
        (
            self.redis.connect().expect("redis accepts"),
            Wire::connect(self.capstan_address()).expect("capstan accepts"),
        )
    }

    /// Where the Capstan node is.
    pub(crate) fn capstan_address(&self) -> SocketAddr {
        match &self.capstan {
            Capstan::Node(node) => node.address(),
            Capstan::Gateway { address, .. } => *address,
        }
    }

    /// Where Redis is.
    pub(crate) fn redis_address(&self) -> SocketAddr {
        self.redis.address()
    }

    /// A connection to each.
    pub(crate) fn connect(&self, protocol: Protocol) -> Both {
        let (redis, capstan) = self.apart();
        let mut both = Both { redis, capstan, is_through_gateway: false };
        if matches!(self.capstan, Capstan::Gateway { .. }) {
            assert_eq!(both.ask(&["SELECT", "1"]).capstan, b"+OK\r\n");
            both.is_through_gateway = true;
        }
        if protocol == Protocol::Resp3 {
            let hello = both.ask(&[b"HELLO".as_slice(), b"3"]);
            assert!(hello.redis.starts_with(b"%") && hello.capstan.starts_with(b"%"), "HELLO 3: {hello:?}");
        }
        both
    }
}

impl Both {
    /// One command to both.
    pub(crate) fn ask<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Replies {
        self.write(args);
        self.reply(|| show(args))
    }

    /// One command to both, whose replies are read later.
    pub(crate) fn write<A: AsRef<[u8]>>(&mut self, args: &[A]) {
        self.send(&self.encode(args));
    }

    /// The next reply of each.
    pub(crate) fn read(&mut self, place: &str) -> Replies {
        self.reply(|| place.to_owned())
    }

    /// Many commands in one write to each, then all replies.
    pub(crate) fn pipeline(&mut self, commands: &[Vec<Vec<u8>>]) -> Vec<Replies> {
        let bytes: Vec<u8> = commands.iter().flat_map(|command| self.encode(command)).collect();
        self.send(&bytes);
        commands.iter().map(|command| self.reply(|| show(command))).collect()
    }

    fn encode<A: AsRef<[u8]>>(&self, args: &[A]) -> Vec<u8> {
        match gateway::substitute(args).filter(|_| self.is_through_gateway) {
            Some(name) => encode(&[name]),
            None => encode_or_ping_on_arm(args),
        }
    }

    fn send(&mut self, bytes: &[u8]) {
        self.redis.send(bytes).expect("redis reads");
        self.capstan.send(bytes).expect("capstan reads");
    }

    fn reply(&mut self, command: impl Fn() -> String) -> Replies {
        let redis = self.redis.reply().unwrap_or_else(|e| panic!("no reply of redis to {}: {e}", command()));
        let capstan =
            self.capstan.reply().unwrap_or_else(|e| panic!("no reply of capstan to {}: {e}", command()));
        Replies { redis, capstan }
    }
}

/// Encodes a command for both servers. Capstan adds floats as Redis does on x86-64, and Redis on Arm keeps
/// more digits. So on Arm, both get a PING instead, and only the unit tests check those sums.
fn encode_or_ping_on_arm<A: AsRef<[u8]>>(args: &[A]) -> Vec<u8> {
    let is_named =
        |name: &str| args.first().is_some_and(|first| first.as_ref().eq_ignore_ascii_case(name.as_bytes()));
    let adds_floats = is_named("INCRBYFLOAT") || is_named("HINCRBYFLOAT");
    if adds_floats && cfg!(target_arch = "aarch64") { encode(&["PING"]) } else { encode(args) }
}

/// A command as one would type it into redis-cli; long arguments are cut.
pub(crate) fn show<A: AsRef<[u8]>>(args: &[A]) -> String {
    let word = |arg: &A| {
        let arg = arg.as_ref();
        let cut = &arg[..arg.len().min(80)];
        let text = cut.escape_ascii().to_string();
        let rest = if cut.len() < arg.len() { format!("...({} bytes)", arg.len()) } else { String::new() };
        if text.is_empty() || text.contains([' ', '"', '\\']) {
            format!("\"{text}\"{rest}")
        } else {
            text + &rest
        }
    };
    args.iter().map(word).collect::<Vec<_>>().join(" ")
}
