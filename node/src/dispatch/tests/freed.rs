//! Tests of a replica whose primary frees a slot before the replica has learned the new owner.

use super::*;
use capstan_node_engine::view::samples::{cluster, seen_by};
use capstan_node_store::effect::KeyChange;

#[test]
fn replica_redirects_reads_of_a_freed_slot() {
    let mut bench = Bench::new();
    assert_eq!(bench.say("SET bar a\n"), "+OK\r\n");
    let (view, lanes) = (Arc::new(seen_by(4, cluster())), bench.core.lanes().clone());
    let follow = || lanes.set_access(|slot| view.access(slot));
    follow();
    bench.core.engine.replace_view(view.clone());
    bench.session.readonly = true;
    assert_eq!(bench.say("GET bar\n"), "$1\r\na\r\n");
    let (slot, change) = (Slot::of_key(b"bar"), Change::Key(KeyChange::Clear));
    lanes.lock(lanes.of(slot)).apply(&Effect { slot, db: 0, key: b"", change });
    let moved = "-MOVED 5061 10.0.0.1:7001\r\n";
    assert_eq!(bench.say("GET bar\n"), moved);
    follow();
    assert_eq!(bench.say("GET bar\n"), moved, "a newer state that is still too old");
    lanes.set_access(|_| Access::Elsewhere);
    follow();
    assert_eq!(bench.say("GET bar\n"), "$-1\r\n", "the slot is back, and empty");
    bench.core.engine.report.record_full_sync();
    assert_eq!(bench.say("GET bar\n"), moved, "a whole copy does not say which slots were freed");
    bench.core.engine.report.set_current_after(0);
    assert_eq!(bench.say("GET bar\n"), moved, "the answer to an earlier heartbeat");
    bench.core.engine.report.set_current_after(1);
    assert_eq!(bench.say("GET bar\n"), "$-1\r\n");
}
