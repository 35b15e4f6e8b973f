//! Compares random aggregations with a model, over hashes and JSON documents, with and without SORTABLE.

use crate::search::{run, start};
use crate::wire::{Client, Parts, Value};
use capstan_node::store::usage::SplitMix64;
use std::collections::BTreeMap;

/// Each field with its type and its possible values, in ascending order.
const FIELDS: [(&str, &str, [&str; 3]); 5] = [
    ("name", "TAG", ["Bob", "Zoe", "alice"]),
    ("title", "TEXT", ["Red,Hat", "The,End", "blue"]),
    ("price", "NUMERIC", ["-3", "0.1234567890123456", "20"]),
    ("place", "GEO", ["1.50,2", "2,3", "3,1"]),
    ("paid", "TAG", ["0", "0", "1"]),
];
const PRICE: usize = 2;
const PAID: usize = 4;

/// The values of a key, as a reply shows them.
type Row = [&'static str; FIELDS.len()];

fn store(client: &mut Client, key_type: &str, key: usize, row: &Row) {
    let pairs = FIELDS.iter().map(|(field, ..)| field).zip(row);
    if key_type == "HASH" {
        let pairs: String = pairs.map(|(field, value)| format!(" {field} {value}")).collect();
        run(client, &format!("HSET {key:02}{pairs}"));
        return;
    }
    let members = pairs.enumerate().map(|(position, (field, value))| match position {
        PRICE => format!("\"{field}\":{value}"),
        PAID => format!("\"{field}\":{}", *value == "1"),
        _ => format!("\"{field}\":\"{value}\""),
    });
    let (key, document) = (format!("{key:02}"), format!("{{{}}}", Vec::from_iter(members).join(",")));
    assert_eq!(client.ask_args(&["JSON.SET", &key, "$", &document].map(str::as_bytes)).error(), None);
}

/// Applies a random step to `rows`, and returns its clauses.
fn random_step(random: &mut SplitMix64, key_type: &str, rows: &mut Vec<Row>) -> String {
    let mut below = |end: usize| random.next_u64() as usize % end;
    let (position, choice) = (below(FIELDS.len()), below(3));
    let (field, _, values) = FIELDS[position];
    match below(4) {
        0 if key_type == "JSON" && position == PAID => {
            rows.retain(|row| row[PAID] == "1");
            "FILTER @paid".to_owned()
        }
        0 => {
            rows.retain(|row| row[position] != values[choice]);
            let quote = if position == PRICE { "" } else { "\"" };
            format!("FILTER @{field}!={quote}{}{quote}", values[choice])
        }
        1 => format!("APPLY @price+{choice} AS sum"),
        _ => {
            let (offset, count, sign) = (below(3), 1 + below(20), [1, -1][below(2)]);
            rows.sort_by_key(|row| {
                values.iter().position(|value| *value == row[position]).map(|rank| rank as i32 * sign)
            });
            *rows = rows.iter().skip(offset).take(count).copied().collect();
            format!("SORTBY 2 @{field} {} LIMIT {offset} {count}", if sign == 1 { "ASC" } else { "DESC" })
        }
    }
}

fn aggregate(client: &mut Client, steps: &str) -> Vec<BTreeMap<String, String>> {
    let words =
        Vec::from_iter(["FT.AGGREGATE", "index", "*"].into_iter().chain(steps.split(' ')).map(str::as_bytes));
    let reply = client.ask_args(&words);
    assert_eq!(reply.error(), None, "{steps}");
    let fields =
        |row: &Value| row.pairs().iter().map(|(name, value)| (name.string(), value.string())).collect();
    reply.list()[1..].iter().map(fields).collect()
}

#[test]
fn steps_run_in_order_on_the_stored_values() {
    let (_node, mut client) = start(&[]);
    let variants =
        [("HASH", ""), ("HASH", " SORTABLE"), ("HASH", " SORTABLE UNF"), ("JSON", ""), ("JSON", " SORTABLE")];
    for (seed, (key_type, sortable)) in (0..).zip(variants) {
        println!("seed {seed}: {key_type}{sortable}");
        let (mut random, root) = (SplitMix64(seed), if key_type == "JSON" { "$." } else { "" });
        let schema =
            FIELDS.map(|(field, kind, _)| format!("{root}{field} AS {field} {kind}{sortable}")).join(" ");
        run(&mut client, &format!("FLUSHALL; FT.CREATE index ON {key_type} SCHEMA {schema}"));
        let stored = Vec::from_iter(
            (0..30).map(|_| FIELDS.map(|(.., values)| values[random.next_u64() as usize % 3])),
        );
        stored.iter().enumerate().for_each(|(key, row)| store(&mut client, key_type, key, row));
        for round in 0..60 {
            // A step before LOAD uses the index's copies, which must not replace the stored values.
            let mut steps = ["", "FILTER exists(@name)&&exists(@title)&&exists(@paid)&&exists(@price) "]
                [round % 2]
                .to_owned();
            steps += if round % 3 == 0 && key_type == "HASH" {
                "LOAD *"
            } else {
                "LOAD 5 @name @title @price @place @paid"
            };
            let mut rows = stored.clone();
            (0..round % 5)
                .for_each(|_| steps += &format!(" {}", random_step(&mut random, key_type, &mut rows)));
            let found = aggregate(&mut client, &steps);
            let found = Vec::from_iter(found.iter().map(|row| FIELDS.map(|(field, ..)| row[field].as_str())));
            assert_eq!(found, rows, "{steps}");
        }
    }
}

#[test]
fn loading_a_whole_json_document_leaves_its_sortable_fields_as_in_redis() {
    let (_node, mut client) = start(&[]);
    client.ok("FT.CREATE index ON JSON SCHEMA $ AS paid TAG SORTABLE");
    run(&mut client, "JSON.SET yes $ true; JSON.SET no $ false");
    assert_eq!(aggregate(&mut client, "LOAD * FILTER @paid=='true'").len(), 1);
}

#[test]
fn loaded_integer_keeps_all_its_digits() {
    let (_node, mut client) = start(&[]);
    run(
        &mut client,
        "FT.CREATE index SCHEMA id NUMERIC; HSET a id 1663073253725000092; HSET b id 999999999999999999",
    );
    let rows = aggregate(&mut client, "LOAD 1 @id SORTBY 1 @id");
    assert_eq!(
        Vec::from_iter(rows.iter().map(|row| &row["id"])),
        ["999999999999999999", "1663073253725000092"]
    );
    assert_eq!(
        run(&mut client, "FT.SEARCH index * RETURN 1 __key LIMIT 0 1").list()[2].texts(),
        ["__key", "a"]
    );
}
