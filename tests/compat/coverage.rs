//! Checks the list of missing commands, from which the command reference is generated, against the real
//! servers.

use crate::starts::ask;
use capstan_tests::newer::Newer;
use capstan_tests::process::{Server, capstan_node, redis_server};
use std::collections::BTreeSet;

const LIST: &str = include_str!("../../node/src/commands/reference/missing.txt");

fn commands(server: &Server) -> BTreeSet<String> {
    let reply = ask(server.address(), "COMMAND LIST");
    reply.lines().filter(|line| !line.contains(['*', '$', '|'])).map(str::to_uppercase).collect()
}

fn listed(state: &str) -> BTreeSet<String> {
    let lines = LIST.lines().filter_map(|line| line.split_once(&format!(" | {state} | ")));
    lines.flat_map(|(names, _)| names.split(' ')).map(Into::into).collect()
}

#[test]
#[ignore = "needs Redis and Valkey"]
fn the_list_of_missing_commands_is_complete_and_true() {
    let (redis, valkey) = (Newer::Redis.program("server"), Newer::Valkey.program("server"));
    let theirs: BTreeSet<String> = [redis, valkey]
        .iter()
        .flat_map(|program| commands(&redis_server(program, &[]).expect("it starts")))
        .collect();
    let node = capstan_node(&[]).expect("it starts");
    let (unknown, refused) = (listed("unknown"), listed("refused"));
    assert!(LIST.contains(&format!("\ntotal {}\n", theirs.len())), "they have {}", theirs.len());
    assert_eq!(&theirs - &commands(&node), unknown);
    assert!(refused.is_subset(&theirs));
    assert!(theirs.len() - unknown.len() - refused.len() >= 280);
    for name in refused {
        let reply =
            ask(node.address(), &format!("{name} {}", if name == "MODULE" { "LOAD x" } else { "TIMEOUT 1" }));
        assert!(reply.starts_with("-ERR") && !reply.contains("unknown"), "{name}: {reply}");
    }
}

#[test]
fn missing_features_are_unknown_commands_with_a_reason() {
    let node = capstan_node(&[]).expect("it starts");
    for (name, reason) in [
        ("GRAPH.QUERY", "modules"),
        ("ft.spellcheck", "search command"),
        ("BACKUP", "capstan backup"),
        ("GCRA", "rate limiters"),
        ("phset", "path hashes"),
    ] {
        let reply = ask(node.address(), &format!("{name} k"));
        let usual = format!("-ERR unknown command '{name}', with args beginning with: 'k' ");
        assert!(reply.starts_with(&usual) && reply.contains(reason), "{reply}");
    }
}
