//! Measures a checkpoint under writes. It is compared with the peers' forks, and with another process that
//! uses as much CPU as the checkpoint did.

use super::{Run, rewrite};
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::{Engine, now, pause};
use crate::paced::{self, Source, StopCondition, Stream};
use crate::page::count;
use crate::proc::{Cpu, family_bytes};
use crate::report::Row;
use crate::scenarios::held::burn_elsewhere;
use crate::scenarios::resync::{joined, with_peak};
use crate::scenarios::{CONNECTIONS, VALUE_BYTES, load, no_errors};
use crate::servers::{self, Server};
use crate::stats::{Latency, median};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const KEYS: u64 = 5_000_000;
const RATE: f64 = 20_000.0;
/// How long the writes are measured without a checkpoint.
const QUIET: Duration = Duration::from_secs(1);

/// The measurements of one phase.
struct Measurement {
    latency: Latency,
    seconds: f64,
    cpu_seconds: f64,
    /// Peak memory, as a ratio to the memory before the phase.
    memory: f64,
}

pub(super) fn run(run: &mut Run<'_>) -> io::Result<Vec<Row>> {
    let (running, keys) = (run.start_all("everysec")?, run.scaled(KEYS));
    let servers = servers::of(&running);
    servers.iter().try_for_each(|server| load(server, "key:", keys, VALUE_BYTES))?;
    let (ours, mut checkpoints, mut baselines_ms) = (servers[0], Vec::new(), Vec::new());
    for round in 1..=run.rounds {
        let quiet = during(run, ours, || {
            pause(QUIET);
            Ok(())
        })?;
        let own = during(run, ours, || rewrite(ours))?;
        let taken = (own.cpu_seconds - quiet.cpu_seconds * own.seconds / quiet.seconds).max(0.0);
        let burnt = during(run, ours, || {
            let lasted = burn_elsewhere(Duration::from_secs_f64(taken))?;
            pause(Duration::from_secs_f64(own.seconds).saturating_sub(lasted));
            Ok(())
        })?;
        let mut all = vec![own];
        for peer in &servers[1..] {
            all.push(during(run, peer, || rewrite(peer))?);
        }
        let named = servers.iter().map(|server| server.name).zip(&all);
        for (what, it) in [("quiet", &quiet), ("burner", &burnt)].into_iter().chain(named) {
            (run.print)(format!(
                "round {round}: {what:<10} {:.2} s, {:.2} s of CPU, memory {:.3}x, {}",
                it.seconds, it.cpu_seconds, it.memory, it.latency
            ));
        }
        baselines_ms.push(burnt.latency.p999 / 1e3);
        checkpoints.push(all);
    }
    let row = |name: &str, unit, pick: fn(&Measurement) -> f64, bound| {
        let of_server = |index: usize| checkpoints.iter().map(|round| pick(&round[index])).collect();
        run.row(name.into(), unit, &Vec::from_iter((0..servers.len()).map(of_server)), bound)
    };
    let memory = row("memory in a checkpoint", "of what it had before, at its peak", |it| it.memory, 1.1);
    let tail =
        row("p99.9 in a checkpoint", "ms", |it| it.latency.p999 / 1e3, 1.2 * median(&baselines_ms) + 1.0);
    let (label, notes) =
        (format!("{} keys", count(keys)), vec![format!("beside the burner: {baselines_ms:.2?}")]);
    Ok(vec![
        Row { result: memory.capstan.iter().copied().fold(0.0, f64::max), ..memory }
            .captioned(("memory", "Peak memory during a checkpoint, as a multiple of that before"), &label),
        Row { result: median(&tail.capstan), notes, ..tail }
            .captioned(("tail", "Clients' p99.9 latency during a checkpoint, in ms"), label),
    ])
}

/// Clients write for as long as something lasts.
fn during(
    run: &Run<'_>,
    server: &Server,
    work: impl FnOnce() -> io::Result<()> + Send,
) -> io::Result<Measurement> {
    let mut engine = Engine::connect(server.address, CONNECTIONS)?;
    let source = Source::Commands(Commands::new(
        &[CommandKind::Set],
        "key:",
        Keys::random(run.scaled(KEYS), now()),
        VALUE_BYTES,
    ));
    let clients = Stream {
        source,
        conns: 0..CONNECTIONS,
        starts: Duration::ZERO,
        rate: RATE * run.scale.clamp(0.1, 1.0),
        burst: 1,
        limit: u64::MAX,
    };
    let (before, cpu, began, done) =
        (family_bytes(server.pid)?, Cpu::of(server.pid)?, now(), AtomicBool::new(false));
    let (samples, peak) = with_peak(server.pid, || {
        std::thread::scope(|scope| {
            let working = scope.spawn(|| {
                let worked = work();
                done.store(true, Ordering::Release);
                worked
            });
            let samples = paced::run(&mut engine, vec![clients], StopCondition::Until(&done));
            joined(working).and(samples)
        })
    })?;
    no_errors(server, &mut engine)?;
    Ok(Measurement {
        seconds: (now() - began) as f64 / 1e9,
        cpu_seconds: Cpu::of(server.pid)?.since(&cpu) as f64 / 1e9,
        latency: Latency::within(&samples[0], 0..u64::MAX),
        memory: peak as f64 / before as f64,
    })
}
