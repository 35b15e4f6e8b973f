//! Compares a Capstan node with Debian's redis-server, reply by reply and byte by byte.
//!
//! `scripts/*.txt` contain commands in redis-cli's notation (see `script.rs`), `random.rs` generates seeded
//! sequences, and `exceptions.rs` lists every intentional difference with its reason. The tests that need
//! Redis are in the second tier.

#![allow(clippy::print_stdout)] // a random run prints its seed

mod acl;
mod arrays;
mod commands;
mod compare;
mod coverage;
mod damage;
mod details;
mod encoding_limits;
mod events;
mod every_type;
mod exceptions;
mod files;
mod followers;
mod functions;
mod gateway;
mod generated;
mod hotkeys;
mod import;
mod large_collections;
mod large_strings;
mod live_import;
mod lua;
mod lua_node;
mod migrate;
mod monitor;
mod newer;
mod pair;
mod pubsub;
mod random;
mod random_collections;
mod samples;
mod script;
mod starts;
mod streams;
mod tracking;
mod valkey_options;
mod vector_sets;

use pair::{Pair, Protocol};

/// Runs one script over RESP2 and over RESP3.
fn run_script(name: &str, text: &str) {
    let mut pair = Pair::start(&[]);
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let differences = script::run(&mut pair, name, text, protocol);
        assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
    }
}

macro_rules! scripts {
    ($($test:ident: $file:literal;)*) => {
        $(#[test]
        #[ignore = "needs Redis"]
        fn $test() {
            run_script($file, include_str!(concat!("scripts/", $file)));
        })*

        /// The name and the text of each script.
        const SCRIPTS: &[(&str, &str)] = &[$(($file, include_str!(concat!("scripts/", $file)))),*];

        /// Fails if a script file is missing from the list.
        #[test]
        fn every_script_is_listed() {
            let listed = [$($file),*];
            let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/scripts");
            for entry in std::fs::read_dir(dir).expect("the directory of scripts") {
                let name = entry.expect("an entry").file_name().into_string().expect("a name in UTF-8");
                assert!(listed.contains(&name.as_str()), "{name} is not in the list of compat/main.rs");
            }
        }
    };
}

scripts! {
    strings_answer_as_in_redis: "strings.txt";
    counters_answer_as_in_redis: "counters.txt";
    bits_answer_as_in_redis: "bits.txt";
    lcs_answers_as_in_redis: "lcs.txt";
    set_and_getex_options_answer_as_in_redis: "set_options.txt";
    keys_answer_as_in_redis: "keys.txt";
    keys_of_every_type_answer_as_in_redis: "types.txt";
    hashes_answer_as_in_redis: "hashes.txt";
    lists_answer_as_in_redis: "lists.txt";
    sets_answer_as_in_redis: "sets.txt";
    sorted_sets_answer_as_in_redis: "zsets.txt";
    ranges_of_sorted_sets_answer_as_in_redis: "zranges.txt";
    streams_answer_as_in_redis: "streams.txt";
    hyperloglogs_answer_as_in_redis: "hyperloglog.txt";
    geo_answers_as_in_redis: "geo.txt";
    expiry_answers_as_in_redis: "expiry.txt";
    eviction_settings_and_counters_answer_as_in_redis: "eviction.txt";
    databases_answer_as_in_redis: "databases.txt";
    blocking_commands_answer_as_in_redis: "blocking.txt";
    payloads_are_those_of_redis: "payloads.txt";
    sort_answers_as_in_redis: "sort.txt";
    libraries_of_functions_answer_as_in_redis: "libraries.txt";
    transactions_answer_as_in_redis: "transactions.txt";
    pauses_and_latency_settings_answer_as_in_redis: "monitoring.txt";
    wrong_arities_answer_as_in_redis: "arity.txt";
}
