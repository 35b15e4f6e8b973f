//! The `count` subcommand: an interactive consistency check that prints a line every second, and a verdict
//! when it is stopped.

use capstan_jepsen::cluster::ClusterClient;
use capstan_jepsen::connection::Options;
use capstan_jepsen::counter::Counter;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::MissedTickBehavior;

const PRINT_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between keys. A thousand keys per second is enough to monitor a cluster without loading it.
const STEP_INTERVAL: Duration = Duration::from_millis(1);

#[derive(clap::Args)]
pub(crate) struct Flags {
    /// Seed nodes of the cluster
    #[arg(required = true, value_name = "HOST:PORT")]
    nodes: Vec<String>,
    /// Number of keys (count:0, count:1, ...); no other client may write them
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    keys: u32,
    /// The password of the nodes
    #[arg(long)]
    password: Option<String>,
}

pub(crate) async fn run(flags: Flags) -> Result<(), String> {
    let listen = |kind| signal(kind).map_err(|why| format!("cannot handle signals: {why}"));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let auth = flags.password.map(|password| ("default".to_owned(), password));
    let client = ClusterClient::connect(&flags.nodes, Options { auth, ..Options::default() }).await;
    let keys = (0..flags.keys).map(|n| format!("count:{n}"));
    let mut counter = Counter::new(client.map_err(|why| why.to_string())?, keys);
    let [mut say, mut step] = [PRINT_INTERVAL, STEP_INTERVAL].map(|period| {
        let mut ticks = tokio::time::interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        ticks
    });
    let mut errors = 0;
    loop {
        tokio::select! {
            biased;
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
            _ = say.tick() => {
                let tally = counter.tally();
                if std::mem::replace(&mut errors, tally.errors) < tally.errors {
                    println!("  {}", tally.last_error);
                }
                println!("{tally}");
            }
            _ = step.tick() => counter.step().await,
        }
    }
    let (read, tally) = (counter.read_all().await, counter.tally());
    println!("in all: {tally}");
    match (tally.lost, tally.surplus) {
        (0, 0) => read,
        (lost, surplus) => {
            Err(format!("{lost} increments were lost, {surplus} appeared that were never sent"))
        }
    }
}
