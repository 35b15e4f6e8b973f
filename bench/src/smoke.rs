//! `capstan-bench smoke`: checks that the scenarios run.

use crate::args::Args;
use crate::launch::{
    finish, kills_plan, maintenance, many_nodes, of_pairs, overloaded_meta, say, stand_ins, start_pairs,
    with_valkey,
};
use crate::report::Row;
use crate::scenarios::tails::Phase;
use crate::scenarios::{
    big_keys, collections, kills, large_shard, memory, modules, one_slot, ratios, replica, resync,
    standalone, tails, thousand, unpipelined,
};
use crate::servers::{Configuration, Kind};
use std::io;
use std::time::Duration;

/// Each scenario once, in small, within three minutes.
pub(crate) fn run(args: &Args, kinds: [&Kind; 2]) -> io::Result<()> {
    let running = [kinds[0].start()?, kinds[1].start()?];
    let both = [&running[0].server, &running[1].server];
    let mut servers = vec![both[0].configuration()?, both[1].configuration()?];
    let mut rows = ratios::run(both, &ratios::Plan::small_values(1, 200_000, 0.05), &mut say)?;
    rows.extend(ratios::run(both, &ratios::Plan::large_values(1, 0.05), &mut say)?);
    rows.extend(collections::memory(kinds, 20_000, &mut say)?);
    rows.extend(collections::commands(both, 20_000, 1, 0.05, None, &mut say)?);
    let (keys, growth_rate, quiet) = (200_000, 100_000.0, Duration::from_secs(1));
    let plan = tails::Plan { phases: vec![Phase::Growth, Phase::Flush], keys, growth_rate, rounds: 1, quiet };
    rows.extend(tails::run(&both, &plan, &mut say)?);
    drop(running);
    rows.extend(smoke_of_standalone(&with_valkey(args, kinds))?);
    let plan = modules::Plan { kinds, peer: None, rounds: 1, scale: 0.01, only: "" };
    rows.extend([plan.run()?.1, plan.time_series()?.1].concat());
    for expiry in [false, true] {
        rows.extend(one_slot::Plan { keys: 21_000, expiry }.run(&with_valkey(args, kinds), 1)?.1);
    }
    if args.emulated {
        say("SKIPPED: a node alone has no replica and no meta group".into());
    } else {
        rows.extend(big_keys::Plan { keys: 20_000 }.run(kinds, 1)?.1);
        rows.extend(smoke_of_pairs(&kinds.map(Kind::clone), &mut servers)?);
    }
    many_nodes(args, thousand::Plan::SMALL)?;
    stand_ins(args, thousand::large::Plan::SMALL)?;
    overloaded_meta(args, thousand::overload::Plan { nodes: 60, percent: 50 })?;
    maintenance(args, kinds, large_shard::Plan { mib: 16, value_bytes: 980 })?;
    finish(args, "smoke", servers, rows)?;
    crate::page::draw(&[args.out.join("smoke.json")], &args.out)
}

fn smoke_of_standalone(kinds: &[Kind]) -> io::Result<Vec<Row>> {
    let client = standalone::Client::find(&kinds[1])?;
    let (_, mut rows) =
        standalone::Plan { kinds, client, keys: 1000, rounds: 1, scale: 0.001, only: "" }.run()?;
    rows.extend(unpipelined::run(kinds, 1, 0.05)?.1);
    let options = &memory::Options {
        elements: 20_000,
        sizes: vec![400],
        maxmemory_mib: 8,
        idle_seconds: 0,
        ..memory::Options::default()
    };
    rows.extend(
        memory::Plan { kinds, options, cluster_keys: &[200_000], stable_polls: 10, rounds: 1, only: "" }
            .run()?
            .1,
    );
    Ok(rows)
}

fn smoke_of_pairs(kinds: &[Kind], servers: &mut Vec<Configuration>) -> io::Result<Vec<Row>> {
    let mut pairs = start_pairs(kinds)?;
    servers.extend(of_pairs(&pairs)?);
    let mut rows = Vec::new();
    for plan in [replica::Plan::small_values(1, 100_000, 0.05), replica::Plan::large_values(1, 0.05)] {
        rows.extend(replica::run(&pairs, plan, &mut say)?);
    }
    let plan = resync::Plan { keys: 100_000, rate: 5_000.0, rounds: 1, quiet: Duration::from_secs(1) };
    rows.extend(resync::run(&mut pairs, plan, &mut say)?);
    drop(pairs);
    rows.extend(kills::run(kinds, kills_plan(1, None), &mut say)?);
    Ok(rows)
}
