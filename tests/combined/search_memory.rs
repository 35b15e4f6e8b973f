//! Sends queries at each stated limit, on long and on repetitive texts, and watches the peak of the node's memory.
//! `CAPSTAN_SEED` replays a run.

use capstan_proto::env::{Random, RealRandom};
use capstan_tests::process::capstan_node;
use capstan_tests::wire::{Wire, info_field};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use std::time::Duration;

const BUDGET_KIB: u64 = 64 << 10;
const QUERY_BYTES_MAX: usize = 1 << 20;
const TEXT_BYTES_MAX: usize = 16 << 20;
const CLAUSES_MAX: usize = 100_000;
const TERMS_MAX: usize = 100_000;
const TEXT_FIELDS_MAX: usize = 128;

/// Returns a figure of `/proc/PID/status`, in KiB.
fn memory_kib(pid: &str, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the node runs");
    let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("the figure");
    line.trim_matches(|letter: char| !letter.is_ascii_digit()).parse().expect("a number")
}

fn joined(count: usize, separator: &str, word: impl FnMut(usize) -> String) -> String {
    Vec::from_iter((0..count).map(word)).join(separator)
}

fn fill(wire: &mut Wire, rng: &mut SmallRng) {
    let further_fields = joined(TEXT_FIELDS_MAX - 1, " ", |number| format!("f{number} TEXT"));
    assert_eq!(
        wire.tell(&format!("FT.CREATE i SCHEMA tag TAG text TEXT {further_fields}")).expect("a reply"),
        "+OK"
    );
    let texts = [
        "up ok ".repeat(TEXT_BYTES_MAX / 6 - 10) + "x y z down",
        joined(1 << 20, " ", |_| {
            ["x", "y", "up", "ok"].choose(rng).map(ToString::to_string).unwrap_or_default()
        }),
        joined(TERMS_MAX, " ", |number| format!("pp{number} up")) + " ok down",
    ];
    for (number, text) in texts.iter().enumerate() {
        assert_eq!(
            wire.ask(&["HSET", &number.to_string(), "text", text, "tag", "x"]).expect("a reply"),
            b":2\r\n"
        );
    }
    let short_texts = joined(TEXT_FIELDS_MAX - 1, " ", |number| format!("f{number} up,ok,x,y,down"));
    wire.tell(&format!("HSET wide {short_texts}")).expect("a reply");
}

/// Returns queries with their options. None exceeds a limit by its size alone.
fn queries(rng: &mut SmallRng) -> Vec<(String, &'static str)> {
    let mut letters =
        |count, separator| joined(count, separator, |_| ["x", "y"][rng.random_range(0..2)].to_owned());
    let mut queries = vec![
        (letters(CLAUSES_MAX, " "), "NOCONTENT"),
        (letters(CLAUSES_MAX, "|"), "SUMMARIZE"),
        (format!("\"{}\"", letters(QUERY_BYTES_MAX / 2 - 1, " ")), "SUMMARIZE"),
        (format!("@tag:{{{}}}", letters(QUERY_BYTES_MAX / 2 - 4, "|")), "NOCONTENT"),
        (letters(256, " "), "SLOP 3 NOCONTENT"),
        ("up ok ".repeat(127) + "down", "SLOP 1 INORDER NOCONTENT"),
        ("\"up ok\" ".repeat(255) + "down", "SLOP 0 NOCONTENT"),
        (format!("\"{}\" ", "up ok ".repeat(600)).repeat(256), "SLOP 0 NOCONTENT"),
        ("pp* ".repeat(256), "SLOP 0 NOCONTENT"),
        ("w'pp*'|".repeat(255) + "down", "NOCONTENT WITHSCORES"),
        (joined(64, "|", |number| format!("%%%pp{number}0%%%")), "NOCONTENT"),
        (joined(64, "|", |number| format!("%%%{number:é>64}%%%")), "NOCONTENT"),
        (format!("{}down{}", "(up ".repeat(254), ")=>{$slop:1}".repeat(254)), "NOCONTENT"),
        ("\"ok x\" down".to_owned(), "SUMMARIZE FRAGS 1024 HIGHLIGHT"),
    ];
    queries.shuffle(rng);
    queries
}

#[test]
#[ignore = "slow"]
fn queries_at_the_limits_stay_within_maxmemory_search() {
    let seed = std::env::var("CAPSTAN_SEED")
        .map_or_else(|_| RealRandom.u64(), |seed| seed.parse().expect("a number"));
    println!("replay: CAPSTAN_SEED={seed} tests/second-tier suites search_memory");
    let rng = &mut SmallRng::seed_from_u64(seed);
    let node = capstan_node(&["--plain", "--maxmemory-search", &format!("{BUDGET_KIB}kb")]).expect("a node");
    let mut wire = Wire::with_timeout(node.address(), Duration::from_secs(120)).expect("it accepts");
    fill(&mut wire, rng);
    let info = wire.tell("INFO server").expect("a reply");
    let pid = info_field(&info, "process_id").expect("the worker's id");
    for (query, options) in queries(rng) {
        // This resets the peak to the present size.
        std::fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("the peak can be reset");
        let before_kib = memory_kib(pid, "VmRSS");
        let command = ["FT.SEARCH", "i", &query, "DIALECT", "2", "TIMEOUT", "2000"]
            .into_iter()
            .chain(options.split(' '));
        let reply = wire.call(&Vec::from_iter(command)).expect("the node answers");
        let (growth_kib, error) =
            (memory_kib(pid, "VmHWM").saturating_sub(before_kib), reply.error().unwrap_or_default());
        println!("{growth_kib:6} KiB  {query:.30} {options}  {error}");
        assert!(
            reply.items().is_some() || error.contains("Timeout") || error.contains("Too many terms"),
            "{query:.30}: {error}"
        );
        assert!(growth_kib <= BUDGET_KIB, "{query:.30} {options} takes {growth_kib} KiB");
    }
}
