//! The gateway port: the CPU time of forwarding, and how long a crashed primary keeps a gateway's client waiting.

mod cpu;
mod crash;
mod twemproxy;

use crate::admin::Admin;
use crate::args::Args;
use crate::launch::{finish, own_binary};
use crate::servers::{Kind, POLL_TIMEOUT, READY_TIMEOUT};
use capstan_testkit::ports::{free_ports, local};
use capstan_testkit::wait::try_until;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use twemproxy::Twemproxy;

#[derive(clap::Args, Clone)]
pub(crate) struct Options {
    /// twemproxy's binary (default: nutcracker on the PATH, else in /usr/sbin).
    #[arg(long)]
    nutcracker: Option<PathBuf>,
}

/// Measures the figures that `--only` selects, and prints their report. Returns whether every target is reached.
pub(crate) fn run(args: &Args, options: &Options) -> io::Result<bool> {
    if args.emulated || args.null || args.beside.is_some() {
        return Err(io::Error::other("the scenario gateway does not take --emulated, --null or --beside"));
    }
    let (cases, wants_crash) = (cpu::Case::matching(&args.only), crash::NAME.contains(&args.only));
    if cases.is_empty() && !wants_crash {
        return Err(io::Error::other("--only names no figure: use cpu, crash, SET, GET or `one gateway`"));
    }
    let (binary, meta) = (own_binary(args)?, args.meta.unwrap_or(3));
    let (mut servers, mut rows) = (Vec::new(), Vec::new());
    if !cases.is_empty() {
        let peer = Twemproxy::start(options.nutcracker.as_deref(), &Kind::redis(args.redis.clone())?)?;
        let capstan = cpu::Gateways::start(&binary, meta)?;
        servers.push(capstan.configuration.clone());
        servers.extend(peer.configurations()?);
        rows.extend(cpu::run(&capstan, &peer, &cases, args.rounds, args.scale)?);
    }
    if wants_crash {
        rows.extend(crash::run(&Kind::CapstanCluster { binary, meta }, args.rounds, &mut servers)?);
    }
    finish(args, "gateway", servers, rows)
}

/// Returns the flag that makes `capstan dev` open a free gateway port on each of its `nodes` data nodes.
fn gateway_flag(nodes: u16) -> io::Result<String> {
    Ok(format!("--gateway-port={}", free_ports(&Vec::from_iter(0..nodes))?))
}

/// Waits until the gateway of the data node at `node` reaches every shard, and returns the gateway's address.
fn await_gateway(node: SocketAddr) -> io::Result<SocketAddr> {
    let reply = Admin::connect(node)?.call(&["CONFIG", "GET", "gateway-port"])?;
    let port =
        reply.items().and_then(|items| items.last()?.text()?.parse::<u16>().ok()).filter(|port| *port != 0);
    let gateway =
        local(port.ok_or_else(|| io::Error::other(format!("{node} has no gateway port: {reply:?}")))?);
    try_until(READY_TIMEOUT, "a gateway that serves", || Admin::patient(gateway, POLL_TIMEOUT)?.keys())?;
    Ok(gateway)
}
