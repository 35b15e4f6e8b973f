//! Tests that redis-cli imports a Redis server's keys into a Capstan cluster, and backs the cluster up to
//! files that Redis can load.

use crate::files::fill;
use crate::pair::Pair;
use capstan_tests::admin::run;
use capstan_tests::deadline::OutputInTime;
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::needs;
use capstan_tests::newer::Newer;
use capstan_tests::process::{capstan, redis_server};
use capstan_tests::talk::Routed;
use capstan_tests::wire::{Wire, number};
use std::path::Path;
use std::process::Command;

/// The digest of a key that does not exist.
const ABSENT: &str = "0000000000000000000000000000000000000000";

/// Runs `redis-cli --cluster`, and says what it printed.
pub(crate) fn cluster(cli: &Path, args: &[&str]) -> String {
    let ran = Command::new(cli).arg("--cluster").args(args).output_in_time().expect("redis-cli runs");
    let printed = String::from_utf8_lossy(&ran.stdout).into_owned() + &String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success(), "{args:?}\n{printed}");
    printed
}

/// What DEBUG DIGEST-VALUE says of each key.
fn digests(wire: &mut Wire, keys: &[String]) -> Vec<String> {
    let words: Vec<&str> =
        ["DEBUG", "DIGEST-VALUE"].into_iter().chain(keys.iter().map(|key| &**key)).collect();
    let reply = String::from_utf8(wire.ask(&words).expect("digests")).expect("text");
    reply.lines().skip(1).map(|line| line.trim_start_matches('+').to_owned()).collect()
}

#[test]
#[ignore = "needs Redis"]
fn redis_cli_imports_a_redis_into_a_cluster_and_backs_the_cluster_up() {
    let pair = Pair::start(&["--enable-debug-command", "yes"]);
    let (cli, program) = (needs::program("redis-cli"), needs::program("redis-server"));
    let keys = fill(&pair);
    let (mut source, _) = pair.apart();
    let wanted = digests(&mut source, &keys);
    let capstan = DevCluster::start(Shape { shards: 3, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    let (node, from) = (capstan.nodes()[0].to_string(), pair.redis_address().to_string());
    cluster(&cli, &["import", &node, "--cluster-from", &from, "--cluster-copy"]);
    cluster(&cli, &["import", &node, "--cluster-from", &from, "--cluster-replace"]);
    assert_eq!(number(&source.ask(&["DBSIZE"]).expect("a reply")), Some(0), "all were moved");

    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().display().to_string();
    cluster(&cli, &["backup", &node, &path]);
    let names =
        std::fs::read_dir(dir.path()).expect("a directory").map(|entry| entry.expect("an entry").file_name());
    let mut found = vec![ABSENT.to_owned(); keys.len()];
    let mut files = 0;
    for name in
        names.map(|name| name.into_string().expect("a name in UTF-8")).filter(|name| name.ends_with(".rdb"))
    {
        let settings = ["--enable-debug-command", "yes", "--dir", &path, "--dbfilename", &name];
        let restored = redis_server(&program, &settings).expect("redis-server starts with the file");
        let there = digests(&mut restored.connect().expect("it accepts"), &keys);
        for (found, there) in found.iter_mut().zip(there).filter(|(_, there)| there != ABSENT) {
            assert_eq!(std::mem::replace(found, there), ABSENT, "a key is in two files");
        }
        files += 1;
    }
    assert_eq!((files, found), (3, wanted));
}

#[test]
#[ignore = "needs Redis"]
fn redis_cli_imports_every_type_with_consumer_groups_and_pending_entries() {
    let (program, cli) = (Newer::Redis.program("server"), Newer::Redis.program("cli"));
    let source = redis_server(&program, &[]).expect("Redis 8");
    capstan_tests::source::fill(&[source.address()], 100).expect("keys");
    let target = DevCluster::start(Shape { shards: 2, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    let (node, from) = (target.nodes()[0].to_string(), source.address().to_string());
    cluster(&cli, &["import", &node, "--cluster-from", &from, "--cluster-copy"]);
    // MIGRATE sends the time that is left, so the time that it takes is added.
    let (code, output, errors) = run(&mut capstan(&["compare", &from, &node, "--ttl-tolerance", "60000"]));
    assert_eq!((code, output.contains("103 at the target: no difference")), (0, true), "{output}{errors}");
    let pending = source.connect().and_then(|mut wire| wire.tell("XPENDING k:6 g")).expect("a reply");
    assert!(pending.contains("1-1"), "{pending}");
    assert_eq!(Routed::of(&node).ask("XPENDING k:6 g"), pending);
}
