//! The control plane: how long a committed change, a slot migration and the replacement of a lost host take.

mod atomic_move;
pub(super) mod cluster;
mod commits;
mod etcd;
mod lost_host;
mod reshard;

use crate::args::Args;
use crate::launch::{finish, own_binary, valkey};
use crate::report::Row;
use crate::servers::{Configuration, Kind};
use std::io;

/// A part of the `control` scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// The time of one change of the cluster state, compared with one put in etcd.
    Commits,
    /// The time of `redis-cli --cluster reshard` for 1,000 slots, compared with Redis and Valkey.
    Reshard,
    /// The time of an atomic migration of a million keys, compared with those of Redis and Valkey.
    AtomicMove,
    /// How long slots are silent after their primary's host is lost, with a lease of 1,000 ms (Capstan only).
    LostHost,
}

/// The servers of a part, and its results.
type Measured = (Vec<Configuration>, Vec<Row>);

/// Runs `part` and prints its report. Returns whether every target is reached.
pub(crate) fn run(args: &Args, part: Part) -> io::Result<bool> {
    let binary = own_binary(args)?;
    let capstan = Kind::CapstanCluster { binary: binary.clone(), meta: args.meta.unwrap_or(3) };
    let peers = || {
        Kind::redis(args.redis.clone()).map(|redis| Vec::from_iter([redis].into_iter().chain(valkey(args))))
    };
    let (name, (servers, rows)) = match part {
        Part::Commits => ("control-commits", commits::run(&capstan, args.rounds, args.scale)?),
        Part::Reshard => ("control-reshard", reshard::run(&capstan, &peers()?, args.rounds, args.scale)?),
        Part::AtomicMove => {
            ("control-atomic-move", atomic_move::run(&capstan, &peers()?, args.rounds, args.scale)?)
        }
        Part::LostHost if !capstan_jepsen::hosts::is_isolated() => return lost_host::run_again_isolated(),
        Part::LostHost => ("control-lost-host", (Vec::new(), lost_host::run(&binary, args.rounds)?)),
    };
    finish(args, name, servers, rows)
}

/// Returns `count` times `scale`, and at least 1.
fn scaled(count: u32, scale: f64) -> u32 {
    ((f64::from(count) * scale) as u32).max(1)
}
