//! A job queue in a pinned database, whose producer and consumers use gateways.

use crate::model::command;
use crate::operator::client::call_gateway;
use crate::operator::cluster::Cluster;
use crate::operator::run::Run;
use crate::steps::StopOnDrop;
use capstan_tests::wire::Value;
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A database in which the model has no keys.
const DATABASE: u8 = 3;
const CONSUMERS: usize = 8;
/// The pause after each job that is pushed, and after each failure.
const PAUSE: Duration = Duration::from_millis(2);

/// Calls `request` with the first of `ports` until `stop` is set, and with the next port after each failure. Returns the
/// jobs that it has returned.
fn repeat(
    stop: &AtomicBool,
    mut ports: Vec<u16>,
    mut request: impl FnMut(u16) -> Option<Vec<u32>>,
) -> Vec<u32> {
    let mut jobs = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        match request(ports[0]) {
            Some(more) => jobs.extend(more),
            None => ports.rotate_left(1),
        }
        std::thread::park_timeout(PAUSE);
    }
    jobs
}

fn jobs_in(reply: &Value) -> Vec<u32> {
    reply.items().unwrap_or_default().iter().filter_map(|item| item.text()?.parse().ok()).collect()
}

/// Runs `operation` while jobs flow, with all consumers at first on the gateway of the node at `gateway`. Asserts that each
/// acknowledged job is delivered or still queued, and that no job is there twice.
fn under_jobs(run: &mut Run, gateway: u16, operation: impl FnOnce(&mut Cluster)) {
    let (stop, mut ports) = (&AtomicBool::new(false), run.cluster.running_nodes());
    ports.sort_by_key(|port| *port != gateway);
    let (acknowledged, mut found) = std::thread::scope(|scope| {
        let consume = |_| {
            let pop = |port| call_gateway(port, DATABASE, &[command(&["BLPOP", "jobs", "1"])]).ok();
            let ports = ports.clone();
            scope.spawn(move || repeat(stop, ports, |port| Some(jobs_in(&pop(port)?[0]))))
        };
        let consumers = Vec::from_iter((0..CONSUMERS).map(consume));
        let mut job = 0;
        // A job whose outcome is unknown is not sent again.
        let push = move |port| {
            job += 1;
            let replies = call_gateway(port, DATABASE, &[command(&["RPUSH", "jobs", &job.to_string()])]);
            replies.ok()?[0].integer().map(|_| vec![job])
        };
        let other_ports = Vec::from_iter(ports.iter().rev().copied());
        let producer = scope.spawn(move || repeat(stop, other_ports, push));
        let stopper = StopOnDrop(stop);
        operation(&mut run.cluster);
        drop(stopper);
        let delivered = consumers.into_iter().flat_map(|it| it.join().expect("a consumer ends"));
        (producer.join().expect("the producer ends"), Vec::from_iter(delivered))
    });
    let queued = run.keys.client.call(DATABASE, &[command(&["LRANGE", "jobs", "0", "-1"])]);
    run.keys.client.call(DATABASE, &[command(&["DEL", "jobs"])]);
    found.extend(jobs_in(&queued[0]));
    found.sort_unstable();
    assert!(!acknowledged.is_empty(), "no job was accepted");
    assert_eq!(found.windows(2).find(|pair| pair[0] == pair[1]), None, "a job is repeated");
    let lost = Vec::from_iter(acknowledged.iter().filter(|job| found.binary_search(job).is_err()));
    assert!(lost.is_empty(), "of {} jobs, these are lost: {lost:?}", acknowledged.len());
}

/// Stops the consumers' gateway, which may also be the primary that has the queue.
pub(super) fn gateway_stops(run: &mut Run) {
    let nodes = run.draw_shard().nodes();
    let gateway = run.choose(&nodes);
    under_jobs(run, gateway, |cluster| {
        cluster.insist("check");
        cluster.stop_node(gateway, Signal::TERM);
        cluster.start_node(gateway);
    });
}

pub(super) fn rolling_restart(run: &mut Run) {
    let gateway = run.draw_shard().replica();
    under_jobs(run, gateway, |cluster| cluster.insist("rolling-restart --yes"));
}
