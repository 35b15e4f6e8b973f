//! What a second worker thread costs and gains, on a standalone node and on the primary of a cluster.
//!
//! The client shares the machine's cores. It needs little of them for scripts and intersections, but a whole core
//! for SET, so the rate of SET says nothing on two cores.

use super::workloads::{SET, SINTERCARD, TWENTY_CALLS};
use super::{DEPTHS, Figures, Plan};
use crate::launch::say;
use crate::report::{Better, Row, Topic};
use crate::servers;
use std::io;

const CPU: Topic = ("cpu", "Server CPU per command with two worker threads and with one, in µs");
const RATE: Topic = ("rate", "Requests per second with two worker threads and with one");
/// The highest acceptable ratio of the CPU time with two threads to that with one.
const CPU_BOUND: f64 = 1.2;

impl Plan<'_> {
    /// Compares nodes with two worker threads and with one, at pipeline 16.
    pub(super) fn threads(&self) -> io::Result<Vec<Row>> {
        if !"threads".contains(self.only) {
            return Ok(Vec::new());
        }
        let (kind, [_, depth]) = (&self.kinds[0], &DEPTHS);
        let settings = ["2", "1"].map(|threads| [("worker-threads", threads)]);
        let standalone = [kind.start_standalone(&settings[0])?, kind.start_standalone(&settings[1])?];
        let primaries = [kind.start_with(&settings[0])?, kind.start_with(&settings[1])?];
        let mut rows = Vec::new();
        for (mode, nodes, workload) in [
            ("standalone", &standalone, TWENTY_CALLS),
            ("in a cluster", &primaries, TWENTY_CALLS),
            // Standalone only, because its keys are in different slots.
            ("standalone", &standalone, SINTERCARD),
            ("standalone", &standalone, SET),
            ("in a cluster", &primaries, SET),
        ] {
            let servers = servers::of(nodes);
            servers.iter().try_for_each(|server| workload.load(server, self.keys))?;
            let [cpu, rates] = self.alternate(&servers, &workload, depth)?;
            let name = format!("{}, {mode}", workload.name);
            let row = |unit, better, figures: &Figures| {
                Row::compared(name.clone(), unit, better, &servers, figures)
                    .with_columns(["two threads", "one thread"])
            };
            let cpu = row("us of server CPU per command by threads", Better::Lower, &cpu);
            let cpu = Row { bound: Some(CPU_BOUND), ..cpu }.captioned(CPU, &name);
            say(cpu.progress());
            rows.extend([
                cpu,
                row("requests per second by threads", Better::Higher, &rates).captioned(RATE, &name),
            ]);
        }
        Ok(rows)
    }
}
