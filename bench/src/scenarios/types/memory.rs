//! Resident bytes per key of each type, on fresh servers.

use super::{Plan, send};
use crate::commands::Keys;
use crate::report::Row;
use crate::scenarios::VALUE_BYTES;
use crate::scenarios::applications::cpu_row;
use crate::scenarios::memory::at_rest;
use crate::servers::Server;
use std::io;

const HASH: &str = "HSET <key> f0 <value> f1 <value> f2 <value> f3 <value> f4 <value>";

/// A name, the number of keys, and the commands that create one key. Collections have five elements. Resident
/// memory changes in huge pages of 2 MiB, so every shape fills dozens of them.
const SHAPES: [(&str, u64, &[&str]); 10] = [
    ("strings", 1_000_000, &["SET <key> <value>"]),
    ("hashes", 600_000, &[HASH]),
    ("hashes with expiry", 600_000, &[HASH, "HEXPIRE <key> 100000 FIELDS 5 f0 f1 f2 f3 f4"]),
    ("lists", 600_000, &["RPUSH <key> <value> <value> <value> <value> <value>"]),
    ("sets", 400_000, &["SADD <key> member00 member01 member02 member03 member04"]),
    ("sorted sets", 400_000, &["ZADD <key> 0 member00 13 member01 52 member02 117 member03 208 member04"]),
    ("geo sets", 400_000, &["GEOADD <key> 13.4 52.5 m0 13.5 52.1 m1 11.6 48.1 m2 9.9 53.5 m3 2.3 48.8 m4"]),
    ("HyperLogLogs", 400_000, &["PFADD <key> a b c d e"]),
    ("streams", 50_000, &["XADD <key> * f <value>"; 5]),
    ("arrays", 600_000, &["ARSET <key> 0 <value> <value> <value> <value> <value>"]),
];

pub(super) fn run(plan: &Plan<'_>) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (shape, keys, making) in SHAPES {
        let name = format!("memory of {shape}");
        if !name.contains(plan.only) {
            continue;
        }
        let mut running = plan.start_all()?;
        // Valkey has no arrays.
        running.retain(|running| shape != "arrays" || running.server.name != "valkey");
        let servers: Vec<&Server> = running.iter().map(|running| &running.server).collect();
        let mut figures = Vec::new();
        for server in &servers {
            let empty = at_rest(server)?;
            making.iter().try_for_each(|line| send(server, line, Keys::Sequence(0), VALUE_BYTES, keys))?;
            figures.push(vec![at_rest(server)?.saturating_sub(empty) as f64 / keys as f64]);
        }
        let bound = if plan.everysec && shape == "strings" { 1.0 } else { 0.85 };
        let row = Row { unit: "resident bytes a key", ..cpu_row(name, &servers, &figures, Some(bound)) };
        plan.tell(&row);
        rows.push(row.captioned(
            ("keys", "Resident bytes per key in a cluster; collections have five elements"),
            shape,
        ));
    }
    Ok(rows)
}
