//! MEMORY STATS, DOCTOR and MALLOC-STATS: the figures of INFO's memory section in other forms.

use crate::commands::server::info::facts::Facts;
use crate::commands::{Args, Ctx, Outcome};
use capstan_node_engine::config::memory::human;

/// Minimum bytes in use for DOCTOR to give a diagnosis. Below this, fixed costs outweigh anything that it
/// could find.
const DIAGNOSIS_BYTES_MIN: u64 = 5 << 20;
/// DOCTOR reports fragmentation above this ratio, if more than [`WASTED_BYTES_MIN`] bytes are wasted.
const FRAGMENTATION_RATIO_MAX: f64 = 1.4;
const WASTED_BYTES_MIN: i64 = 10 << 20;
/// DOCTOR reports client buffers that average more than this many bytes per client.
const CLIENT_BUFFERS_MAX: u64 = 200 * 1024;

fn collect(ctx: &Ctx<'_>) -> Facts {
    Facts::collect(ctx.core, ctx.table, ctx.core.lanes().stats(), ctx.core.lanes().by_database())
}

/// `MEMORY STATS`
pub(super) fn stats(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let facts = collect(ctx);
    let memory = &facts.memory;
    let keys: u64 = facts.databases.iter().map(|database| database.keys).sum();
    let percent = |part: u64, whole: u64| part as f64 * 100.0 / whole.max(1) as f64;
    let (ratio, wasted) = memory.fragmentation(&facts.process);
    let sizes = [
        ("peak.allocated", memory.peak),
        ("total.allocated", memory.used),
        ("startup.allocated", memory.startup),
        ("replication.backlog", memory.backlog),
        ("clients.slaves", memory.replica_buffers),
        ("clients.normal", facts.clients.buffers),
        ("overhead.total", memory.used - memory.data),
        ("keys.count", keys),
        ("keys.bytes-per-key", memory.data.checked_div(keys).unwrap_or(0)),
        ("dataset.bytes", memory.data),
    ];
    let shares = [
        ("dataset.percentage", percent(memory.data, memory.used - memory.startup)),
        ("peak.percentage", percent(memory.used, memory.peak)),
        ("fragmentation", ratio),
    ];
    ctx.out.map(sizes.len() + shares.len() + 1);
    for (name, size) in sizes {
        ctx.out.bulk(name.as_bytes());
        ctx.out.int(size as i64);
    }
    for (name, share) in shares {
        ctx.out.bulk(name.as_bytes());
        ctx.out.double(share);
    }
    ctx.out.bulk(b"fragmentation.bytes");
    ctx.out.int(wasted);
    Ok(())
}

/// `MEMORY DOCTOR`
pub(super) fn doctor(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let report = diagnose(&collect(ctx));
    ctx.out.verbatim(*b"txt", report.as_bytes());
    Ok(())
}

/// `MEMORY MALLOC-STATS`: replies as a Redis built without jemalloc does.
pub(super) fn malloc_stats(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.bulk(b"Stats not supported for the current allocator");
    Ok(())
}

fn diagnose(facts: &Facts) -> String {
    let (memory, clients) = (&facts.memory, &facts.clients);
    if memory.used < DIAGNOSIS_BYTES_MIN {
        return "This node uses too little memory for a diagnosis.\n".into();
    }
    let mut findings = Vec::new();
    if memory.peak / 3 > memory.used / 2 {
        findings.push(format!(
            "High peak: the node has used {} and uses {} now. Freed memory stays resident for up to five minutes; \
             MEMORY PURGE returns it at once.",
            human(memory.peak),
            human(memory.used)
        ));
    }
    let (ratio, wasted) = memory.fragmentation(&facts.process);
    if ratio > FRAGMENTATION_RATIO_MAX && wasted > WASTED_BYTES_MIN {
        findings.push(format!(
            "High fragmentation: the resident size is {ratio:.2} times what the data explains. Try MEMORY PURGE, and \
             check that activedefrag is on. If that does not help, fail over and restart this node."
        ));
    }
    if clients.buffers / clients.count.max(1) > CLIENT_BUFFERS_MAX {
        findings.push(format!(
            "Large client buffers: clients hold {}. Find them with CLIENT LIST, and consider maxmemory-clients.",
            human(clients.buffers)
        ));
    }
    if memory.limit > 0 && facts.policy == "noeviction" && memory.data > memory.limit / 10 * 9 {
        findings.push(
            "Nearly full: the data takes more than 90% of maxmemory, and the policy is noeviction, so writes will be \
             refused. Raise maxmemory, add shards or choose another maxmemory-policy."
                .into(),
        );
    }
    if findings.is_empty() {
        return "No memory problem was found on this node.\n".into();
    }
    findings
        .iter()
        .fold("This node has memory problems:\n".into(), |text, finding| format!("{text}\n * {finding}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doctor_reports_each_problem() {
        let mut facts = Facts { policy: "noeviction".into(), ..Facts::default() };
        assert!(diagnose(&facts).contains("too little memory"));
        (facts.memory.used, facts.memory.data, facts.memory.peak) = (100 << 20, 99 << 20, 100 << 20);
        assert!(diagnose(&facts).starts_with("No memory problem"));
        (facts.memory.peak, facts.memory.limit) = (200 << 20, 100 << 20);
        (facts.process.resident, facts.clients.buffers) = (400 << 20, 1 << 20);
        let report = diagnose(&facts);
        for finding in ["High peak", "High fragmentation", "Large client buffers", "Nearly full"] {
            assert!(report.contains(finding), "{report}");
        }
    }
}
