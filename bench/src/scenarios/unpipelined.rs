//! Server CPU per GET without a pipeline, on standalone servers and on the floor.
//!
//! In a plain closed loop on few cores the client is the bottleneck, and a faster server only sleeps and
//! wakes more often. So this scenario sets two loads that are the same for every server:
//!
//! * **Light:** one client sends 2,000 requests a second, and each of them wakes the server.
//! * **Saturated:** the server shares the core of 200 clients at idle priority, so it runs only when they all
//!   wait.

use super::load::Load;
use super::steady::SteadyClient;
use super::{VALUE_BYTES, load};
use crate::commands::{Commands, Keys};
use crate::launch::say;
use crate::proc::Cpu;
use crate::report::{Better, Row, Topic};
use crate::servers::{self, Configuration, Kind, Running, Server};
use capstan_testkit::process::{self, utility};
use std::io;

const KEYS: u64 = 100_000;
const LIGHT_BOUND: f64 = 1.0;
/// The number of times that the servers alternate within a light run, and the requests of each such slice.
const LIGHT_SLICES: u64 = 4;
const LIGHT_SLICE_REQUESTS: u64 = 750;
const SATURATED_BOUND: f64 = 0.85;
const SATURATED_CONNECTIONS: usize = 200;
const SATURATED_REQUESTS: u64 = 100_000;

const CPU: Topic = ("cpu", "Server CPU per GET without a pipeline, in µs");

/// For each server, its microseconds of CPU per GET in each round.
type Figures = Vec<Vec<f64>>;

/// Measures. `kinds` are Capstan and then the peers, and `scale` scales the number of requests.
pub(crate) fn run(kinds: &[Kind], rounds: usize, scale: f64) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
    let (running, floor) = (servers::start_standalone(kinds, &[])?, Running::floor()?);
    let servers = servers::of(&running);
    let configurations = servers::configurations(&servers)?;
    servers.iter().try_for_each(|server| load(server, "key:", KEYS, VALUE_BYTES))?;
    // The floor comes first: connecting can overflow its short backlog, and that wait must not be in the
    // others' runs.
    let all: Vec<&Server> = [&floor.server].into_iter().chain(servers.iter().copied()).collect();
    let row = |name: &str, label: &str, bound: f64, figures: Figures| {
        let unit = "us of server CPU per GET";
        let row = Row::compared(name.to_owned(), unit, Better::Lower, &servers, &figures[1..])
            .with_reference(floor.server.name, figures[0].clone());
        say(row.progress());
        Row { bound: Some(bound), ..row.captioned(CPU, label) }
    };
    let scaled = |requests: u64| ((requests as f64 * scale) as u64).max(1);
    let figures = light(&all, rounds, scaled(LIGHT_SLICE_REQUESTS))?;
    let light_row = row("GET, light load", "One client, 2,000 requests a second", LIGHT_BOUND, figures);
    // A thread of its own, because the load stays on one core, and later scenarios must not inherit that.
    let figures = std::thread::scope(|scope| {
        scope.spawn(|| saturated(&all, rounds, scaled(SATURATED_REQUESTS))).join()
    });
    let figures = figures.map_err(|_| io::Error::other("the saturating load has panicked"))??;
    let saturated_row = row("GET, saturated", "200 clients, saturated server", SATURATED_BOUND, figures);
    Ok((configurations, vec![light_row, saturated_row]))
}

fn light(servers: &[&Server], rounds: usize, slice_requests: u64) -> io::Result<Figures> {
    let connect = |server| SteadyClient::connect(server, Keys::random(KEYS, 0));
    let mut clients = servers.iter().copied().map(connect).collect::<io::Result<Vec<_>>>()?;
    let mut figures = vec![vec![0.0; rounds]; servers.len()];
    for round in 0..rounds {
        for _ in 0..LIGHT_SLICES {
            for ((server, client), runs) in servers.iter().zip(&mut clients).zip(&mut figures) {
                let before = Cpu::of(server.pid)?;
                client.run(|replies| replies >= slice_requests)?;
                let cpu_us = Cpu::of(server.pid)?.since(&before) as f64 / 1e3;
                runs[round] += cpu_us / (LIGHT_SLICES * slice_requests) as f64;
            }
        }
    }
    Ok(figures)
}

/// Measures from the calling thread. That thread and the servers stay on one core afterwards.
fn saturated(servers: &[&Server], rounds: usize, requests: u64) -> io::Result<Figures> {
    let core = pin_this_thread()?;
    servers.iter().try_for_each(|server| run_only_when_idle(server.pid, &core))?;
    let clients = Load { connections: SATURATED_CONNECTIONS, pipeline: 1, ops: requests };
    let mut figures = vec![Vec::new(); servers.len()];
    for seed in 0..rounds as u64 {
        let commands = || Commands::like("GET <key>", Keys::random(KEYS, seed), VALUE_BYTES);
        for (runs, (cpu_us, _)) in figures.iter_mut().zip(clients.alternate(servers, "GET", commands)?) {
            runs.push(cpu_us);
        }
    }
    Ok(figures)
}

/// Confines the calling thread to the first core that it may use, and returns that core's number.
fn pin_this_thread() -> io::Result<String> {
    let core: String = allowed_cores("thread-self")?.chars().take_while(char::is_ascii_digit).collect();
    let thread = std::fs::read_link("/proc/thread-self")?;
    let id = thread.file_name().unwrap_or_default();
    process::run(utility("taskset").args(["--cpu-list", "--pid", &core]).arg(id))?;
    Ok(core)
}

/// Confines all threads of a process to `core`, at idle priority.
fn run_only_when_idle(pid: u32, core: &str) -> io::Result<()> {
    let pid = pid.to_string();
    process::run(utility("taskset").args(["--all-tasks", "--cpu-list", "--pid", core, &pid]))?;
    process::run(utility("chrt").args(["--all-tasks", "--idle", "--pid", "0", &pid]))
}

/// Returns the cores that the task `/proc/TASK` may use, as a list such as `0-3,8`.
fn allowed_cores(task: &str) -> io::Result<String> {
    let status = std::fs::read_to_string(format!("/proc/{task}/status"))?;
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let missing = || io::Error::other(format!("/proc/{task}/status has no Cpus_allowed_list"));
    list.map(|list| list.trim().to_owned()).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_shares_the_core_of_the_load_at_idle_priority() {
        let server = process::Process::spawn(utility("sleep").arg("60")).unwrap();
        let (pid, cores_before) = (server.pid(), allowed_cores("thread-self").unwrap());
        let pin = || (pin_this_thread().unwrap(), allowed_cores("thread-self").unwrap());
        let (core, cores_of_load) = std::thread::spawn(pin).join().unwrap();
        run_only_when_idle(pid, &core).unwrap();
        assert_eq!(cores_of_load, core);
        assert_eq!(allowed_cores(&pid.to_string()).unwrap(), core);
        assert_eq!(allowed_cores("thread-self").unwrap(), cores_before);
        let policy = process::stdout_of("chrt", utility("chrt").args(["--pid", &pid.to_string()]).output());
        assert!(policy.unwrap().contains("SCHED_IDLE"));
    }
}
