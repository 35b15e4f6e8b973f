//! Tests of how searches and cursors share a standalone node.

use crate::search::{CREATE, fill, found, run, start};
use crate::wire::{Client, Parts, Value, wait_until};

const GROUPS: &str = "FT.AGGREGATE index * GROUPBY 1 @size REDUCE COUNT 0 LIMIT 0 1 TIMEOUT 0";

fn cursor_id(reply: &Value) -> i64 {
    let Value::Integer(id) = reply.list()[1] else { panic!("no cursor") };
    id
}

fn figure(client: &mut Client, name: &str) -> usize {
    client.info_field(name).parse().expect("a number")
}

#[test]
fn search_that_leaves_its_worker_is_logged_once_with_its_whole_time() {
    let (_node, mut client) = start(&[]);
    client.ok(CREATE);
    fill(&mut client, 10_000);
    found(&mut client, "*");
    for threshold_us in [0, 2000] {
        run(
            &mut client,
            &format!("CONFIG SET slowlog-log-slower-than {threshold_us}; SLOWLOG RESET; {GROUPS}"),
        );
        let log = client.ask("SLOWLOG GET");
        let entries = log.list().iter().filter(|entry| entry.list()[3].texts().join(" ") == GROUPS);
        let times = Vec::from_iter(entries.map(|entry| &entry.list()[2]));
        assert!(matches!(times[..], [Value::Integer(2000..)]), "{log:?}");
    }
}

#[test]
fn searches_beyond_the_budget_run_one_at_a_time_and_all_finish() {
    let (node, mut client) = start(&[("maxmemory-search", "1mb")]);
    client.ok(CREATE);
    fill(&mut client, 10_000);
    let expected = run(&mut client, GROUPS);
    let mut others = [(); 12].map(|()| node.client());
    others.iter_mut().for_each(|other| other.send(GROUPS));
    let (mut bytes_max, mut waiting_max) = (0, 0);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            others.iter_mut().for_each(|other| assert_eq!(other.read().expect("a reply"), expected))
        });
        while !reader.is_finished() {
            bytes_max = bytes_max.max(figure(&mut client, "mem_search"));
            waiting_max = waiting_max.max(figure(&mut client, "searches_waiting"));
            assert_eq!(found(&mut client, "@size:[7]"), ["doc:7"]);
        }
    });
    assert!(
        waiting_max > 0 && (1..18 << 20).contains(&bytes_max),
        "{waiting_max} waiting, {bytes_max} bytes"
    );
    wait_until("the memory is returned", || figure(&mut client, "mem_search") == 0);
}

#[test]
fn one_user_cannot_take_all_cursors() {
    const OPEN: &str = "FT.AGGREGATE index * LOAD * WITHCURSOR COUNT 1";
    for (budget, expected) in [("0", 1024), ("1", 1)] {
        let (_node, mut client) = start(&[("maxmemory-search", budget)]);
        run(&mut client, &format!("{CREATE}; ACL SETUSER other on nopass +@all ~*"));
        fill(&mut client, 2);
        assert_eq!((0..2000).take_while(|_| client.ask(OPEN).error().is_none()).count(), expected);
        assert!(client.error(OPEN).contains("Too many cursors") && figure(&mut client, "mem_search") > 0);
        assert_ne!(cursor_id(&run(&mut client, &format!("AUTH other any; {OPEN}"))), 0);
    }
}

#[test]
fn cursor_ends_with_its_index() {
    let (_node, mut client) = start(&[]);
    client.ok(CREATE);
    fill(&mut client, 5);
    let read = format!(
        "FT.CURSOR READ index {}",
        cursor_id(&run(&mut client, "FT.AGGREGATE index * LOAD * WITHCURSOR COUNT 1"))
    );
    run(&mut client, &format!("FT.ALIASADD alias index; FT.ALTER index SCHEMA ADD new TAG; {read}"));
    run(&mut client, "FT.DROPINDEX index DD; FT.CREATE index PREFIX 1 other: SCHEMA size NUMERIC");
    assert!(client.error(&read).contains("Cursor not found"));
    wait_until("its memory is returned", || figure(&mut client, "mem_search") == 0);
}

#[test]
#[ignore = "slow"]
fn cursor_exports_more_than_a_result_can_hold() {
    let (_node, mut client) = start(&[]);
    client.ok(CREATE);
    let text = "x".repeat(50_000);
    (0..4200)
        .for_each(|number| _ = run(&mut client, &format!("HSET doc:{number:04} size {number} text {text}")));
    assert!(client.error("FT.AGGREGATE index * LOAD * TIMEOUT 0").contains("Too many bytes"));
    let mut reply =
        run(&mut client, "FT.AGGREGATE index * LOAD * FILTER @size!=7 TIMEOUT 0 WITHCURSOR COUNT 100");
    client.ok("FT.ALTER index SCHEMA ADD new TAG");
    let mut sizes = Vec::new();
    loop {
        sizes.extend(reply.list()[0].list()[1..].iter().map(|row| row.get("size").string()));
        assert!(figure(&mut client, "mem_search") < 64 << 20);
        match cursor_id(&reply) {
            0 => break,
            id => reply = run(&mut client, &format!("FT.CURSOR READ index {id}")),
        }
    }
    assert_eq!(sizes, Vec::from_iter((0..4200).filter(|size| *size != 7).map(|size| size.to_string())));
}
