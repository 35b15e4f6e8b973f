//! Tests of search on a standalone node.

use crate::wire::{Client, Node, Parts, Value, wait_until};
use capstan_node::store::usage::SplitMix64;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

pub(crate) const CREATE: &str = "FT.CREATE index PREFIX 1 doc: SCHEMA colour TAG size NUMERIC";

pub(crate) fn start(flags: &[(&str, &str)]) -> (Node, Client) {
    let node = Node::start(flags);
    let mut client = node.client();
    wait_until("it has loaded", || client.info_field("loading") == "0");
    (node, client)
}

/// Runs the commands between the semicolons, and returns the last reply.
#[track_caller]
pub(crate) fn run(client: &mut Client, commands: &str) -> Value {
    let replies = Vec::from_iter(commands.split("; ").map(|command| client.ask(command)));
    assert_eq!(replies.iter().find_map(Value::error), None, "{commands}");
    replies.into_iter().next_back().expect("a command")
}

pub(crate) fn found(client: &mut Client, query: &str) -> Vec<String> {
    let reply = run(client, &format!("FT.SEARCH index {query} NOCONTENT LIMIT 0 100000 TIMEOUT 0"));
    assert_eq!(reply.list()[0], Value::Integer(reply.list().len() as i64 - 1));
    reply.list()[1..].iter().map(Parts::string).collect()
}

pub(crate) fn fill(client: &mut Client, count: usize) {
    for numbers in Vec::from_iter(0..count).chunks(100) {
        numbers.iter().for_each(|number| {
            client.send(&format!("HSET doc:{number} colour red,shade{number} size {number}"))
        });
        numbers.iter().for_each(|_| assert_eq!(client.read().expect("a reply").error(), None));
    }
}

#[test]
fn search_agrees_with_the_keys_after_every_kind_of_write() {
    const WRITES: &str = "HSET A colour red; HSET A colour red size 1; HSETNX A colour red; HSET A colour blue; HDEL A colour; \
        HSET A size bad; DEL A; SET A text; RENAME A B; COPY A B REPLACE; MOVE A 1; SWAPDB 0 1; PEXPIREAT A 1; EXPIRE A 9999; \
        HPEXPIREAT A 1 FIELDS 1 colour; HGETDEL A FIELDS 1 colour; HSETEX A EX 9999 FIELDS 1 colour red; SUNIONSTORE A none";
    let (_node, mut client) = start(&[]);
    client.ok(CREATE);
    let (writes, keys) = (Vec::from_iter(WRITES.split("; ")), ["doc:1", "doc:2", "doc:3", "dog"]);
    let (mut random, mut matches) = (SplitMix64(1), 0);
    let mut pick = |choices: &[&'static str]| choices[random.next_u64() as usize % choices.len()];
    for step in 0..600 {
        let write = pick(&writes)
            .replace(" A", &format!(" {}", pick(&keys)))
            .replace(" B", &format!(" {}", pick(&keys)));
        client.ask(&write);
        let mut has = |key: &str, field: &str, value: &str| {
            client
                .ask(&format!("HGET {key} {field}"))
                .bytes()
                .is_some_and(|stored| *stored == *value.as_bytes())
        };
        let expected = Vec::from_iter(
            keys[..3].iter().copied().filter(|key| has(key, "colour", "red") && !has(key, "size", "bad")),
        );
        assert_eq!(found(&mut client, "@colour:{red}"), expected, "seed 1, step {step}: {write}");
        matches += expected.len();
    }
    assert!(matches > 100, "only {matches} matches were compared");
}

#[test]
fn transaction_and_script_search_their_own_writes_and_a_new_index() {
    let (_node, mut client) = start(&[]);
    fill(&mut client, 2000);
    let replies = run(&mut client, &format!("MULTI; {CREATE}; DEL doc:1; FT.SEARCH index * LIMIT 0 0; EXEC"));
    assert_eq!(replies.list()[2].list(), [Value::Integer(1999)]);
    let script = b"redis.call('DEL', 'doc:2') return redis.call('FT.SEARCH', 'index', '*')[1]";
    assert_eq!(client.ask_args(&[b"EVAL", script, b"0"]), Value::Integer(1998));
    assert_eq!(found(&mut client, "*").len(), 1998);
}

#[test]
fn returned_fields_match_the_query_while_the_keys_change() {
    let ((node, mut client), is_done) = (start(&[]), &AtomicBool::new(false));
    client.ok(CREATE);
    fill(&mut client, 1000);
    let mut writer = node.client();
    let replies = std::thread::scope(|scope| {
        scope.spawn(move || {
            for number in (0..1_000_000).take_while(|_| !is_done.load(Relaxed)) {
                run(&mut writer, &format!("HSET doc:x{} colour {}", number % 9, ["red", "blue"][number % 2]));
            }
        });
        let replies = Vec::from_iter(
            (0..30).map(|_| client.ask("FT.SEARCH index @colour:{red} RETURN 1 colour LIMIT 0 2000")),
        );
        is_done.store(true, Relaxed);
        replies
    });
    for reply in replies {
        let colours = Vec::from_iter(reply.list()[1..].chunks(2).map(|hit| hit[1].get("colour").string()));
        assert!(colours.iter().all(|colour| colour.starts_with("red")));
        assert_eq!(colours.iter().filter(|colour| colour.contains("shade")).count(), 1000);
    }
}

#[test]
fn definitions_survive_a_restart_until_a_flush() {
    for appendonly in ["yes", "no"] {
        let dir = tempfile::tempdir().expect("a directory");
        let in_new_node = |commands: &str| {
            let (mut node, mut client) =
                start(&[("dir", dir.path().to_str().expect("text")), ("appendonly", appendonly)]);
            let reply = run(&mut client, commands);
            if appendonly == "no" {
                client.ok("SAVE");
            }
            node.stop().expect("an orderly stop");
            reply
        };
        in_new_node(
            "FT.CREATE a SCHEMA name TEXT; FT.ALTER a SCHEMA ADD weight NUMERIC; FT.ALIASADD b a; HSET key weight 1",
        );
        assert_eq!(in_new_node("FT.SEARCH b @weight:[1]").list()[1].string(), "key");
        assert_eq!(in_new_node("SELECT 1; FLUSHDB; FT._LIST").texts(), ["a"]);
        in_new_node("FLUSHDB");
        assert_eq!(in_new_node("FT._LIST").list(), []);
    }
}

#[test]
fn index_counts_as_memory_and_eviction_keeps_most_keys() {
    let (_node, mut client) = start(&[("maxmemory-policy", "allkeys-random"), ("maxmemory", "1gb")]);
    let used = |client: &mut Client| client.info_field("used_memory").parse::<usize>().expect("bytes");
    fill(&mut client, 10_000);
    let without_index = used(&mut client);
    client.ok(CREATE);
    assert_eq!(found(&mut client, "*").len(), 10_000);
    let with_index = used(&mut client);
    assert!(with_index > without_index + 1_000_000, "{without_index} and {with_index}");
    run(&mut client, &format!("CONFIG SET maxmemory {}", with_index - 300_000));
    wait_until("keys are evicted", || found(&mut client, "*").len() < 9500);
    client.ok("CONFIG SET maxmemory 0");
    wait_until("the index has the remaining keys", || {
        Value::Integer(found(&mut client, "*").len() as i64) == client.ask("DBSIZE")
    });
    assert!(found(&mut client, "*").len() > 5000);
}

#[test]
fn user_needs_every_key_of_the_index_and_dd_deletes_only_indexed_keys() {
    let (node, mut client) = start(&[]);
    run(
        &mut client,
        &format!(
            "{CREATE}; HSET doc:1 size 1; HSET doc:2 size 2; HSET doc:bad size x; SET doc:text x; HSET dog size 1"
        ),
    );
    let Value::Integer(cursor) = client.ask("FT.AGGREGATE index * WITHCURSOR COUNT 1").list()[1] else {
        panic!("no cursor")
    };
    let (mut user, read_cursor) = (node.client(), format!("FT.CURSOR READ index {cursor}"));
    for patterns in ["~doc:", "~doc:1*", "~doc?", "%W~doc:*", "(+get ~*)"] {
        let rules =
            ["ACL", "SETUSER", "user", "reset", "on", "nopass", "+@search", patterns].map(str::as_bytes);
        assert_eq!(client.ask_args(&rules).error(), None);
        assert_eq!(run(&mut user, "AUTH user any; FT._LIST").list(), []);
        for command in ["FT.SEARCH index *", "FT.INFO index", "FT.DROPINDEX index", &read_cursor, CREATE] {
            assert!(user.error(command).starts_with("NOPERM"), "{patterns}: {command}");
        }
    }
    client.ok("ACL SETUSER user %R~do*");
    assert_eq!(user.ask(&read_cursor).list()[1], Value::Integer(0));
    run(&mut client, "FT.ALIASADD alias index");
    for command in [
        "FT.DROPINDEX index DD",
        "FT.DROPINDEX index",
        "FT.ALTER index SCHEMA ADD new TAG",
        "FT.ALIASDEL alias",
        "FT.ALIASUPDATE alias index",
    ] {
        assert!(user.error(command).starts_with("NOPERM"), "{command}");
    }
    assert_eq!(run(&mut client, "FT.DROPINDEX index DD; EXISTS doc:bad doc:text dog"), Value::Integer(3));
    assert_eq!(client.ask("DBSIZE"), Value::Integer(3));
}

#[test]
fn info_and_errors_have_what_libraries_look_for() {
    let (_node, mut client) = start(&[]);
    let info = run(
        &mut client,
        &format!(
            "{CREATE}; HSET doc:1 size 1; HSET doc:2 size 2; FT.AGGREGATE index * WITHCURSOR COUNT 1; FT.INFO index"
        ),
    );
    let names = [6, 8, 42, 46, 48, 54, 56].map(|position| info.list()[position].string());
    assert_eq!(
        names,
        [
            "attributes",
            "num_docs",
            "offsets_per_term_avg",
            "hash_indexing_failures",
            "total_indexing_time",
            "number_of_uses",
            "cleaning"
        ]
    );
    assert_eq!(
        [info.get("num_docs"), info.get("cursor_stats").get("index_total")],
        [2, 1].map(Value::Integer)
    );
    assert_eq!(client.error("FT.DROPINDEX absent"), "Unknown Index name");
    client.ok("CONFIG SET announced-redis-version 8.0.0");
    for command in ["FT.DROPINDEX absent", "FT.INFO absent", "FT.SEARCH absent *"] {
        let error = client.error(command);
        let wanted =
            ["SEARCH_INDEX_NOT_FOUND Index not found: absent", "no such index", "Unknown index name"];
        assert!(wanted.iter().all(|words| error.contains(words)), "{error}");
    }
}

#[test]
fn commands_that_block_while_they_hold_the_lanes_send_their_replies() {
    let (_node, mut client) = start(&[]);
    for _ in 0..30 {
        run(&mut client, &format!("{CREATE}; MULTI; FT.AGGREGATE index * GROUPBY 0 APPLY 1; EXEC; FLUSHALL"));
    }
    assert_eq!(client.ask("FT._LIST").list(), []);
}

#[test]
fn dd_deletes_all_old_keys_and_none_that_is_written_once_the_index_is_gone() {
    let (node, mut client) = start(&[]);
    fill(&mut client, 5000);
    client.ok(CREATE);
    let mut dropper = node.client();
    dropper.send("FT.DROPINDEX index DD");
    wait_until("the index is gone", || client.ask("FT._LIST").list().is_empty());
    fill(&mut client, 100);
    assert_eq!(dropper.read().expect("a reply").error(), None);
    assert_eq!(client.ask("DBSIZE"), Value::Integer(100));
}

#[test]
fn dd_succeeds_if_another_one_ends_first_and_is_logged_with_its_whole_time() {
    let (node, mut client) = start(&[("slowlog-log-slower-than", "2000")]);
    fill(&mut client, 5000);
    client.ok(CREATE);
    let mut droppers = [(); 2].map(|()| node.client());
    droppers.iter_mut().for_each(|dropper| dropper.send("FT.DROPINDEX index DD"));
    let errors =
        Vec::from_iter(droppers.iter_mut().filter_map(|dropper| dropper.read().expect("a reply").error()));
    // On a busy machine, the second command may arrive after the end of the first.
    assert!(errors.is_empty() || errors == ["Unknown Index name"], "{errors:?}");
    assert_eq!(client.ask("DBSIZE"), Value::Integer(0));
    assert!(
        client.ask("SLOWLOG GET 128").list().iter().any(|entry| entry.list()[3].texts()[0] == "FT.DROPINDEX")
    );
}

#[test]
fn old_fields_are_searched_while_a_new_one_is_indexed() {
    let (_node, mut client) = start(&[]);
    client.ok("FT.CREATE index SCHEMA colour TEXT");
    fill(&mut client, 15_000);
    assert_eq!(found(&mut client, "red").len(), 15_000);
    // The transaction keeps the background thread from the keys.
    let searches = ["red", "@colour:red", "@size:[0,inf]"]
        .map(|query| format!("FT.SEARCH index {query} LIMIT 0 0"))
        .join("; ");
    let replies = run(
        &mut client,
        &format!("MULTI; FT.ALTER index SCHEMA ADD size NUMERIC note TEXT; {searches}; EXEC"),
    );
    let [_, any_field, old_field, new_field] = replies.list() else { panic!("{replies:?}") };
    assert_eq!(old_field.list(), [Value::Integer(15_000)]);
    for reply in [any_field, new_field] {
        assert!(reply.error().is_some_and(|error| error.contains("being built")), "{reply:?}");
    }
    client.ok("FT.ALTER index SCHEMA ADD colour AS tags TAG");
    assert_eq!(["@tags:{red}", "@size:[0,inf]"].map(|query| found(&mut client, query).len()), [15_000; 2]);
}

#[test]
fn word_without_a_field_is_found_in_an_added_field_of_every_key() {
    let (_node, mut client) = start(&[]);
    client.ok("FT.CREATE index SCHEMA title TEXT");
    fill(&mut client, 15_000);
    run(&mut client, "HSET other title red; HSET invalid title red size none");
    assert_eq!(found(&mut client, "red"), ["invalid", "other"]);
    client.ok("FT.ALTER index SCHEMA ADD colour TEXT size NUMERIC");
    // A short timeout must end in an error, and never in a part of the matches.
    wait_until("the new field is read", || {
        let reply = client.ask("FT.SEARCH index red LIMIT 0 0 TIMEOUT 20");
        assert!(reply.error().is_some() || reply.list() == [Value::Integer(15_001)], "{reply:?}");
        reply.error().is_none()
    });
}

#[test]
#[ignore = "slow"]
fn dd_spares_a_database_that_is_swapped_in_while_it_waits() {
    let (node, mut client) = start(&[]);
    run(&mut client, &format!("{CREATE}; HSET doc:1 size 1; SELECT 1; HSET doc:2 size 2; SELECT 0"));
    let mut dropper = node.client();
    fill(&mut client, 20_000);
    dropper.send("FT.DROPINDEX index DD");
    wait_until("the deletions have begun", || client.ask("DBSIZE") != Value::Integer(20_000));
    // The deletions give way to the pause. SWAPDB runs as soon as it ends, before their next attempt.
    run(&mut client, "CLIENT PAUSE 300 WRITE; SWAPDB 0 1");
    let reply = dropper.read().expect("a reply");
    assert!(reply.error().is_none_or(|error| error.contains("flushed or swapped")), "{reply:?}");
    assert_eq!(client.ask("EXISTS doc:2"), Value::Integer(1));
}

#[test]
fn index_that_far_exceeds_maxmemory_waits_for_room() {
    let (_node, mut client) = start(&[]);
    (0..200).for_each(|number| drop(client.ask(&format!("HSET {number} text {}", "x".repeat(10_000)))));
    let limit = client.info_field("used_memory").parse::<usize>().expect("bytes") + 1_000_000;
    let small = "FT.CREATE small SCHEMA size NUMERIC";
    let fields: String =
        (0..40).map(|number| format!(" text AS copy{number} TAG SORTABLE UNF NOINDEX")).collect();
    run(
        &mut client,
        &format!("CONFIG SET maxmemory {limit}; MULTI; FT.CREATE index SCHEMA{fields}; {small}; EXEC"),
    );
    wait_until("building has paused", || client.error("FT.SEARCH index * TIMEOUT 50").contains("maxmemory"));
    assert!(client.error("FT.SEARCH index * TIMEOUT 0").contains("raise maxmemory"));
    // A smaller index gets built meanwhile, and again when both start from nothing.
    for commands in ["PING", "SWAPDB 0 1; SWAPDB 0 1"] {
        let reply = run(&mut client, &format!("{commands}; FT.SEARCH small * LIMIT 0 0 TIMEOUT 30000"));
        assert_eq!(reply.list(), [Value::Integer(200)]);
        wait_until("it has paused again", || {
            client.error("FT.SEARCH index * TIMEOUT 50").contains("maxmemory")
        });
    }
    client.ok("CONFIG SET maxmemory 0");
    assert_eq!(found(&mut client, "*").len(), 200);
}

#[test]
fn transaction_builds_only_a_small_index_itself() {
    let (_node, mut client) = start(&[]);
    let transaction = format!("MULTI; {CREATE}; FT.SEARCH index * LIMIT 0 0; FT.DROPINDEX index; EXEC");
    fill(&mut client, 100);
    assert_eq!(run(&mut client, &transaction).list()[1].list(), [Value::Integer(100)]);
    fill(&mut client, 10_000);
    let replies = run(&mut client, &transaction);
    assert!(replies.list()[1].error().is_some_and(|error| error.contains("being built")), "{replies:?}");
}

#[test]
fn searches_follow_an_alias_to_its_next_index() {
    let (node, mut client) = start(&[]);
    fill(&mut client, 2000);
    run(&mut client, "FT.CREATE 0 SCHEMA colour TAG; FT.ALIASADD index 0");
    let mut searcher = node.client();
    for (old, new) in (0..10).zip(1..) {
        searcher.send("FT.SEARCH index * SORTBY colour TIMEOUT 0");
        run(
            &mut client,
            &format!("FT.CREATE {new} SCHEMA colour TAG; FT.ALIASUPDATE index {new}; FT.DROPINDEX {old}"),
        );
        assert_eq!(searcher.read().expect("a reply").list()[0], Value::Integer(2000));
    }
}

#[test]
#[ignore = "slow"]
fn paths_of_one_definition_or_hit_share_their_limit_of_work() {
    let (_node, mut client) = start(&[]);
    let path = format!("${}.name", format!("[{}]", ["0"; 100].join(",")).repeat(3));
    for (fields, indexed) in [(1, 1), (20, 0)] {
        let schema: String = (0..fields).map(|number| format!(" {path} AS field{number} TAG")).collect();
        run(
            &mut client,
            &format!("FLUSHALL; FT.CREATE index ON JSON SCHEMA{schema}; JSON.SET key $ [[[1]]]"),
        );
        assert_eq!(found(&mut client, "*").len(), indexed);
    }
    run(&mut client, "FT.CREATE other ON JSON SCHEMA $.name TAG");
    for (fields, is_refused) in [(1, false), (20, true)] {
        let returned: String = (0..fields).map(|number| format!(" {path} AS field{number}")).collect();
        let reply = client.ask(&format!("FT.SEARCH other * TIMEOUT 0 RETURN {}{returned}", 3 * fields));
        assert_eq!(reply.error().is_some(), is_refused, "{reply:?}");
    }
}

#[test]
#[ignore = "slow"]
fn names_of_loaded_fields_count_towards_the_memory_of_cursors() {
    let (_node, mut client) = start(&[]);
    run(&mut client, &format!("{CREATE}; HSET doc:1 size 1; HSET doc:2 size 2"));
    let names = Vec::from_iter((0..1000).map(|number| format!("@{number:x<4000}")));
    let mut command =
        Vec::from_iter("FT.AGGREGATE index * WITHCURSOR COUNT 1 LOAD 1000".split(' ').map(str::as_bytes));
    command.extend(names.iter().map(String::as_bytes));
    let refusal = (0..70).map(|_| client.ask_args(&command)).find(|reply| reply.error().is_some());
    assert!(refusal.expect("a refusal").error().is_some_and(|error| error.contains("Too many cursors")));
}

#[test]
fn aggregation_shows_all_json_values_and_computes_with_the_first() {
    let (_node, mut client) = start(&[]);
    run(&mut client, "FT.CREATE index ON JSON SCHEMA $[0] AS sizes NUMERIC; JSON.SET key $ [[5,6],7]");
    for (dialect, expected) in [(2, ["[5,6]", "7", "12"]), (3, ["[[5,6]]", "[7]", "12"])] {
        let reply = run(
            &mut client,
            &format!(
                "FT.AGGREGATE index * LOAD 4 @sizes $[1] AS extra APPLY @sizes+@extra AS sum DIALECT {dialect}"
            ),
        );
        assert_eq!(["sizes", "extra", "sum"].map(|name| reply.list()[1].get(name).string()), expected);
    }
}
