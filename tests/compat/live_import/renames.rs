//! Tests an import from a source that has renamed commands, or replicates commands that the import does not know.

use super::{CUTOVER, Job, ask, redis, run};
use capstan_node_store::registered::TYPES;
use capstan_tests::newer::Newer;
use capstan_tests::process::{capstan_node, redis_server};
use capstan_tests::wait::until;

/// Returns the flags of a Redis for `renames`, or those of an import if `flag` is its own.
fn flags<'a>(flag: &'a str, renames: &[[&'a str; 2]]) -> Vec<&'a str> {
    renames.iter().flat_map(|[old_name, new_name]| [flag, old_name, new_name]).collect()
}

#[test]
#[ignore = "needs Redis"]
fn unknown_command_without_keys_stops_the_import_until_a_flag_renames_or_skips_it() {
    let renames = [["FLUSHDB", "wipe"], ["SWAPDB", "swap"], ["PUBLISH", "say"]];
    let source = redis(&flags("--rename-command", &renames));
    let target = capstan_node(&["--cluster-enabled", "no"]).expect("a node");
    run(&source, "SET revoked 1");
    let job = Job::new(source.address(), target.address());
    let mut import = job.start(&[]);
    import.event("in_sync", "");
    run(&source, "wipe; SET kept 1; swap 0 1; say channel text");
    let output = import.exits_with(1);
    assert!(output.contains("unknown command 'wipe'") && output.contains("command FLUSHDB wipe"), "{output}");
    job.refused(&CUTOVER, "unknown command 'wipe'");
    job.refused(&[&CUTOVER[..], &["--skip-command", "wipe"]].concat(), "unknown command 'wipe'");

    let told = flags("--source-rename-command", &renames[..2]);
    job.refused(&[&told[..], &CUTOVER].concat(), "unknown command 'say'");
    job.import(&[&told[..], &CUTOVER, &["--skip-command", "SAY"]].concat());
    assert_eq!([run(&target, "DBSIZE"), run(&target, "SELECT 1; GET kept")], [":0", "1"]);
}

#[test]
#[ignore = "needs Redis"]
fn renamed_commands_with_keys_are_followed_if_the_source_describes_them() {
    let renames = [["MOVE", "shift"], ["COPY", "clone"], ["DEL", "remove"], ["XGROUP", "group"]];
    let source = redis(&flags("--rename-command", &renames));
    let target = capstan_node(&["--cluster-enabled", "no"]).expect("a node");
    run(&source, "MSET a 1 b 2 c 3; ACL SETUSER blind on nopass ~* +@all -command");
    let job = Job::new(source.address(), target.address());
    let mut import = job.start(&["--no-users"]);
    import.event("in_sync", "");
    run(&source, "shift a 1; clone b b DB 2; remove c; group CREATE stream readers 0 MKSTREAM; SET last 1");
    until("the import has the last write", || run(&target, "EXISTS last") == ":1");
    job.compare(&[], 0);
    assert_eq!(run(&target, "SELECT 1; GET a"), "1");
    drop(import);

    run(&source, "remove b");
    job.refused(&["--no-users", "--source-user", "blind"], "allow +command|info");
}

#[test]
#[ignore = "needs Redis"]
fn import_and_compare_use_the_names_in_the_configuration_file_of_the_source() {
    let renames = [["REPLCONF", "a"], ["DUMP", "b"], ["SCAN", "c"], ["CLIENT", "d"], ["FLUSHALL", "e"]];
    let source = redis(&flags("--rename-command", &renames));
    let target = capstan_node(&[]).expect("a node");
    let job = Job::new(source.address(), target.address());
    let lines = renames.map(|[old_name, new_name]| format!("rename-command {old_name} \"{new_name}\"\n"));
    std::fs::write(job.dir.path().join("redis.conf"), format!("port 1\n{}", lines.concat())).expect("a file");
    run(&source, "SET revoked 1");
    job.import(&["--source-config", "redis.conf", "--once", "--method", "psync"]);
    run(&source, "e; SET kept 1");
    job.import(&[&["--source-config", "redis.conf"][..], &CUTOVER].concat());
    job.compare(&["--source-config", "redis.conf"], 0);
    assert_eq!([run(&target, "DBSIZE"), run(&target, "GET kept")], [":1", "1"]);
}

#[test]
#[ignore = "needs Redis"]
fn import_scans_a_source_that_has_renamed_psync_and_refuses_a_cutover() {
    let renames = [["PSYNC", "follow"]];
    let source = redis(&flags("--rename-command", &renames));
    let target = capstan_node(&[]).expect("a node");
    run(&source, "SET kept 1");
    let (job, told) =
        (Job::new(source.address(), target.address()), flags("--source-rename-command", &renames));
    job.import(&[&told[..], &["--once"]].concat());
    assert_eq!(run(&target, "GET kept"), "1");
    job.refused(&[&told[..], &CUTOVER].concat(), "has renamed PSYNC");
}

#[test]
#[ignore = "needs Redis and Valkey"]
fn import_knows_every_write_command_of_redis_and_valkey() {
    let known = include_str!("../../../cli/import/src/import/changes.rs");
    for program in [Newer::Redis, Newer::Valkey].map(|newer| newer.program("server")) {
        let server = redis_server(&program, &[]).expect("it starts");
        let listed = ask(server.address(), "ACL CAT write").to_uppercase();
        let words = listed.split(|letter: char| !letter.is_ascii_alphabetic() && !"|-".contains(letter));
        let names =
            Vec::from_iter(words.filter_map(|word| word.split('|').next()).filter(|it| !it.is_empty()));
        assert!(names.contains(&"SET"), "{listed}");
        // MIGRATE is replicated as DEL.
        for name in names.into_iter().filter(|name| *name != "MIGRATE") {
            let mut registered = TYPES.iter().flat_map(|data_type| data_type.commands);
            let is_registered = registered.any(|command| command.name.eq_ignore_ascii_case(name));
            assert!(is_registered || known.contains(&format!("b\"{name}\"")), "{name}");
        }
    }
}
