//! Tests of scans by clients that keep the cursor in a double, and of scans that started on release 0.2.0.

use crate::commands::test_harness::TestNode;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// The commands that add an element, remove one, and scan. `#` stands for the element or the cursor.
type Family = [&'static str; 3];

const KEYS: Family = ["SET # v", "DEL #", "SCAN #"];
const FAMILIES: [Family; 4] = [
    KEYS,
    ["HSET key # v", "HDEL key #", "HSCAN key #"],
    ["SADD key #", "SREM key #", "SSCAN key #"],
    ["ZADD key 1 #", "ZREM key #", "ZSCAN key #"],
];

fn run(node: &mut TestNode, command: &str, word: &str) -> String {
    let reply = node.run_line(&command.replace('#', word));
    assert!(!reply.starts_with('-'), "{command}: {reply}");
    reply
}

fn fill(node: &mut TestNode, [add, ..]: Family, prefix: &str, count: usize) -> BTreeSet<String> {
    let names: BTreeSet<String> = (0..count).map(|n| format!("{prefix}{n}")).collect();
    names.iter().for_each(|name| drop(run(node, add, name)));
    names
}

/// Makes one scan call. Returns the next cursor, rounded as Lua's `tostring` would round it, and the strings
/// of the reply.
fn page(node: &mut TestNode, scan: &str, cursor: u64) -> (u64, Vec<String>) {
    let reply = run(node, scan, &cursor.to_string());
    let mut bulks = reply.split_terminator("\\r\\n").filter(|line| !line.starts_with(['*', '$']));
    let double: f64 = bulks.next().unwrap().parse().unwrap();
    assert!(double < 1e14, "Lua prints {double} with an exponent");
    (double as u64, bulks.map(str::to_owned).collect())
}

/// Scans from `cursor` to the end. After each call but the last, calls `between` with the call's number.
fn pages(
    node: &mut TestNode,
    scan: &str,
    mut cursor: u64,
    mut between: impl FnMut(&mut TestNode, usize),
) -> Vec<Vec<String>> {
    let mut pages = Vec::new();
    loop {
        let (next, found) = page(node, scan, cursor);
        pages.push(found);
        if next == 0 {
            return pages;
        }
        assert!(pages.len() < 50_000, "the iteration does not end");
        between(node, pages.len());
        cursor = next;
    }
}

fn union(pages: Vec<Vec<String>>) -> BTreeSet<String> {
    pages.into_iter().flatten().collect()
}

fn check_scans_of_resizing_tables(cases: u32) {
    proptest!(ProptestConfig::with_cases(cases), |(
        family in prop::sample::select(&FAMILIES[..]),
        prefix in prop::sample::select(&["", "{t}", "{queue}"][..]),
        db in 0..16u8,
        lasting in 100..700usize,
        count in 1..40,
        sizes in prop::collection::vec(prop_oneof![Just(0), 0..6000usize], 0..6)
    )| {
        let (mut node, [add, remove, scan]) = (TestNode::new(), family);
        run(&mut node, "SELECT #", &db.to_string());
        let names = fill(&mut node, family, prefix, lasting);
        let mut size = 0;
        let found = pages(&mut node, &format!("{scan} COUNT {count}"), 0, |node, call| {
            let Some(&wanted) = sizes.get(call / 2) else { return };
            let (command, range) = if wanted > size { (add, size..wanted) } else { (remove, wanted..size) };
            range.for_each(|n| drop(run(node, command, &format!("{prefix}brief{n}"))));
            size = wanted;
        });
        prop_assert!(union(found).is_superset(&names));
    });
}

#[test]
fn a_few_scans_of_resizing_tables_return_every_lasting_element() {
    check_scans_of_resizing_tables(3);
}

#[test]
#[ignore = "slow"]
fn every_lasting_element_is_returned_while_the_table_grows_and_shrinks() {
    check_scans_of_resizing_tables(24);
}

#[test]
fn a_script_that_keeps_the_cursor_as_a_number_deletes_by_pattern_and_ends() {
    for argument in ["cursor", "tostring(cursor)", "cjson.encode(cursor)"] {
        let script = format!(
            "local cursor = 0
            for _ = 1, 20000 do
                local page = redis.call('SCAN', {argument}, 'MATCH', 'cache:*')
                for _, key in ipairs(page[2]) do redis.call('DEL', key) end
                cursor = tonumber(page[1])
                if cursor == 0 then return redis.call('DBSIZE') end
            end
            return 'the iteration does not end'"
        );
        for (prefix, count) in [("key:", 3000), ("{t}:", 300), ("{queue}:", 5000)] {
            let mut node = TestNode::new();
            fill(&mut node, KEYS, prefix, count);
            fill(&mut node, KEYS, "cache:", 100);
            let reply = node.run(&[b"EVAL", script.as_bytes(), b"0"]);
            assert_eq!(String::from_utf8_lossy(&reply), format!(":{count}\r\n"), "{argument}, {prefix}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn huge_table_is_returned_once_in_small_pages() {
    for family in [KEYS, FAMILIES[2]] {
        let mut node = TestNode::new();
        let names = fill(&mut node, family, "{t}", 60_000);
        let found = pages(&mut node, family[2], 0, |_, _| {});
        assert!(found.iter().all(|page| page.len() < 20));
        assert_eq!(found.iter().map(Vec::len).sum::<usize>(), names.len());
        assert_eq!(union(found), names);
    }
}

#[test]
fn a_cursor_of_release_0_2_misses_nothing_in_its_table() {
    for family in FAMILIES {
        let mut node = TestNode::new();
        // This hash tag maps to slot 0, where cursors of both formats have the same magnitude.
        let names = fill(&mut node, family, "{afps}", 1000);
        for old in [500, 500 | 0x1234 << 31, 500 | 0xffff << 31] {
            assert!(union(pages(&mut node, family[2], old, |_, _| {})).is_superset(&names), "{old}");
        }
        let (next, found) = page(&mut node, family[2], 500 | 1 << 47);
        assert!(union(vec![found]).is_superset(&names), "a restarted one finishes the table");
        assert!(family == KEYS || next == 0);
    }
}
