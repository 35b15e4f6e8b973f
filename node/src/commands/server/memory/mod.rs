//! MEMORY: reports the memory usage of a key or of the node, and returns free memory to the OS.

mod report;

use crate::commands::framework::help;
use crate::commands::framework::table::{KeySpec, KeyUse};
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Keys, Outcome, Spec};
use capstan_node_resp::Error;

const BASE: Spec = Spec { group: Group::Server, since: "4.0.0", ..Spec::DEFAULT };

const REPORT_TIPS: &[&str] =
    &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"];

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "memory",
    arity: -2,
    complexity: "That of the subcommand",
    summary: "Reports memory usage and releases free memory",
    subcommands: &[
        Spec {
            name: "doctor",
            container: "memory",
            arity: 2,
            complexity: "O(n), n = clients",
            summary: "Reports memory problems of this node",
            tips: REPORT_TIPS,
            run: Handler::Node(report::doctor),
            ..BASE
        },
        Spec {
            name: "help",
            container: "memory",
            arity: 2,
            flags: Flags::LOADING.union(Flags::STALE),
            summary: "Lists these subcommands",
            run: Handler::Data(help::show),
            ..BASE
        },
        Spec {
            name: "malloc-stats",
            container: "memory",
            arity: 2,
            complexity: "O(1)",
            summary: "Reports that the allocator provides no statistics",
            tips: REPORT_TIPS,
            run: Handler::Node(report::malloc_stats),
            ..BASE
        },
        Spec {
            name: "purge",
            container: "memory",
            arity: 2,
            complexity: "O(n), n = free pages",
            summary: "Releases free memory to the operating system immediately",
            tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
            run: Handler::Node(purge),
            ..BASE
        },
        Spec {
            name: "stats",
            container: "memory",
            arity: 2,
            complexity: "O(n), n = clients",
            summary: "Returns a breakdown of this node's memory usage",
            tips: REPORT_TIPS,
            run: Handler::Node(report::stats),
            ..BASE
        },
        Spec {
            name: "usage",
            container: "memory",
            arity: -3,
            flags: Flags::READONLY,
            keys: Keys::of(&[KeySpec::at(2, KeyUse::INSPECTS)]),
            summary: "Returns the number of bytes used by a key and its entire value",
            args: &[Arg::key("key"), Arg::integer("count").with_token("SAMPLES").optional()],
            run: Handler::Node(usage),
            ..BASE
        },
    ],
    ..BASE
}];

/// Bytes that the hash table needs for each entry: a pointer and a control byte.
const TABLE_BYTES_PER_ENTRY: usize = size_of::<usize>() + 1;

/// Returns the memory accounted to a key. Takes constant time.
pub(crate) fn bytes_of(entry: &capstan_node_store::StoredEntry) -> usize {
    entry.allocated() + TABLE_BYTES_PER_ENTRY
}

/// `MEMORY USAGE key [SAMPLES count]`: the memory accounted to the key. Collections are counted in full, not
/// sampled.
fn usage(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    match args.len() {
        3 => {}
        5 if args.is(3, "samples") && args.int(4)? >= 0 => {}
        _ => return Err(Error::Syntax),
    }
    match ctx.data.peek(args.key(0)) {
        Some(entry) => ctx.out.count(bytes_of(entry)),
        None => ctx.out.null(),
    }
    Ok(())
}

/// `MEMORY PURGE`: makes the background thread return free memory to the OS now, without its usual delay.
fn purge(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    capstan_node_store::raw::Heap::collect_own_pages();
    ctx.core.lanes().give_memory_back();
    ctx.out.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;

    #[test]
    fn the_usage_of_a_key_grows_with_its_value_and_a_missing_key_has_none() {
        let mut node = TestNode::new();
        let mut usage = |make: &str, key: &str| {
            node.run_line(make);
            let reply = node.run_line(&format!("MEMORY USAGE {key} SAMPLES 0"));
            reply.trim_start_matches(':').trim_end_matches("\\r\\n").parse::<usize>().unwrap_or(0)
        };
        let (short, long) = (usage("SET short v", "short"), usage(&format!("SET long {:0999}", 7), "long"));
        assert!((20..64).contains(&short) && (1000..1400).contains(&long), "{short} {long}");
        let elements = "0123456789 ".repeat(100);
        let (one, many) = (usage("RPUSH one e", "one"), usage(&format!("RPUSH many {elements}"), "many"));
        assert!(one >= short && many > one + 1000, "{one} {many}");
        assert_eq!(node.run_line("MEMORY USAGE nokey"), "$-1\\r\\n");
    }

    #[test]
    fn usage_rejects_invalid_arguments() {
        let mut node = TestNode::new();
        for wrong in ["MEMORY USAGE k SAMPLES", "MEMORY USAGE k SAMPLE 5", "MEMORY USAGE k SAMPLES -1"] {
            assert_eq!(node.run_line(wrong), "-ERR syntax error\\r\\n", "{wrong}");
        }
        let reply = node.run_line("MEMORY USAGE k SAMPLES many");
        assert_eq!(reply, "-ERR value is not an integer or out of range\\r\\n");
    }

    #[test]
    fn purging_is_acknowledged() {
        assert_eq!(TestNode::new().run_line("MEMORY PURGE"), "+OK\\r\\n");
    }
}
