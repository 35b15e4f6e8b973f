//! The time of one committed change, one after another, compared with etcd.
//!
//! Capstan's change is CLUSTER SETSLOT on a cluster of six nodes, which all watch the cluster state. Its
//! reply comes once three meta servers have committed the change and the node has applied it. etcd's change
//! is a put on three members with six watchers.

use super::cluster::Cluster;
use super::etcd::Etcd;
use super::{Measured, scaled};
use crate::admin::Admin;
use crate::engine::now;
use crate::launch::say;
use crate::report::Row;
use crate::servers::Kind;
use crate::stats::{median, paired_ratio};
use std::io;

/// Number of pairs of changes in each round. A pair opens a slot and closes it again.
const PAIRS: u32 = 300;
/// The highest acceptable ratio of Capstan's time to etcd's.
const BOUND: f64 = 1.0;

pub(super) fn run(capstan: &Kind, rounds: usize, scale: f64) -> io::Result<Measured> {
    let (mut etcd, cluster) = (Etcd::start()?, Cluster::start(capstan)?);
    let (source, target) = (&cluster.primaries[0], &cluster.primaries[1]);
    let (mut node, slot) = (Admin::connect(source.address)?, source.slots.start().to_string());
    let changes = 2 * scaled(PAIRS, scale);
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for round in 1..=rounds {
        let change_ms = median_ms(changes, |number| match number % 2 {
            0 => node.ok(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &target.id]),
            _ => node.ok(&["CLUSTER", "SETSLOT", &slot, "STABLE"]),
        })?;
        let put_ms = median_ms(changes, |_| etcd.put())?;
        say(format!("round {round}: capstan {change_ms:.2} ms, etcd {put_ms:.2} ms"));
        ours.push(change_ms);
        theirs.push(put_ms);
    }
    etcd.check_watchers()?;
    let row = Row {
        name: "a committed change".to_owned(),
        unit: "ms, median",
        result: paired_ratio(&ours, &theirs),
        bound: Some(BOUND),
        capstan: ours,
        redis: theirs,
        notes: vec!["the figures labelled redis are those of etcd".to_owned()],
        ..Row::default()
    };
    Ok((
        vec![cluster.configuration.clone(), etcd.configuration.clone()],
        vec![
            row.captioned(
                ("time", "Median time of a committed change, in ms"),
                "Three members, six watchers",
            ),
        ],
    ))
}

/// Calls `change` with each number below `count`, and returns the median time of a call in milliseconds.
fn median_ms(count: u32, mut change: impl FnMut(u32) -> io::Result<()>) -> io::Result<f64> {
    let timed = |number| {
        let began = now();
        change(number).map(|()| (now() - began) as f64 / 1e6)
    };
    Ok(median(&(0..count).map(timed).collect::<io::Result<Vec<_>>>()?))
}
