//! Tests that an import copies the source's ACL users, and locks no user out of the target.

use super::{Job, ask, redis, run};
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::needs;
use capstan_tests::newer::Newer;
use capstan_tests::process::{capstan_node, redis_server};
use capstan_tests::talk::Talk;
use capstan_tests::wait::until;

/// The replies to commands, separated by `; `, on one connection.
fn replies(port: u16, script: &str) -> Vec<String> {
    let mut talk = Talk::to(port);
    script.split("; ").map(|line| talk.ask(line).split(' ').next().unwrap_or_default().to_owned()).collect()
}

fn has_hash(output: &str) -> bool {
    output.split(|letter: char| !letter.is_ascii_hexdigit()).any(|digits| digits.len() >= 64)
}

#[test]
#[ignore = "needs Redis and Valkey"]
fn imported_users_keep_their_passwords_and_permissions() {
    let servers =
        [needs::program("redis-server"), Newer::Redis.program("server"), Newer::Valkey.program("server")];
    for program in servers {
        let source = redis_server(&program, &["--repl-diskless-sync-delay", "0"]).expect("it starts");
        let target = capstan_node(&[]).expect("a node");
        let port = target.address().port();
        run(&source, "SET cart:1 a; SET price:1 b; ACL SETUSER admin on >theirs ~* +@all");
        run(&source, "ACL SETUSER shop on >one >two ~cart:* +@all -del");
        run(&source, "ACL SETUSER shop (%R~price:* +get +debug|jmap); ACL SETUSER default -flushall");
        // Only Redis 8 has this command.
        let has_unknown_rule = ask(source.address(), "ACL SETUSER shop (+trimslots)") == "+OK";
        run(&target, "ACL SETUSER admin on >ours ~* +@all");
        let job = Job::new(source.address(), target.address());
        job.import(&["--once", "--no-users"]);
        assert_eq!(replies(port, "AUTH shop one"), ["-WRONGPASS"]);

        let output = job.start(&["--once", "--on-conflict", "replace"]).exits_with(0);
        for told in
            ["admin is not copied: the target has its own", "default user has a password or", "copied: 1"]
        {
            assert!(output.contains(told) && !has_hash(&output), "{told}: {output}");
        }
        let is_reduced = output.contains("shop is copied without rules for what the target lacks");
        assert_eq!(is_reduced, has_unknown_rule, "{output}");
        assert_eq!(
            replies(port, "AUTH shop one; AUTH shop two; GET cart:1; GET price:1; SET price:1 c; DEL cart:1"),
            ["+OK", "+OK", "a", "b", "-NOPERM", "-NOPERM"],
            "{}",
            program.display()
        );
        let untouched = "ACL DRYRUN default FLUSHALL; AUTH admin theirs; AUTH admin ours";
        assert_eq!(replies(port, untouched), ["+OK", "-WRONGPASS", "+OK"]);

        run(&source, "ACL SETUSER shop <one");
        assert_eq!(job.import(&["--once"])["users"], 1);
        assert_eq!(replies(port, "AUTH shop one; AUTH shop two"), ["-WRONGPASS", "+OK"]);
        run(&source, "ACL DELUSER shop");
        assert!(job.start(&["--once"]).exits_with(0).contains("shop is gone from the source"));
        run(&source, "ACL SETUSER default -acl; SET cart:2 c");
        assert!(job.start(&["--once"]).exits_with(0).contains("ACL users are not copied"));
        assert_eq!(run(&target, "EXISTS cart:2"), ":1");
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_cluster_gets_on_every_node_the_users_on_which_the_source_agrees() {
    let clustered = ["--cluster-enabled", "yes"];
    let (first, second) = (redis(&clustered), redis(&clustered));
    run(&first, "CLUSTER SET-CONFIG-EPOCH 1; CLUSTER ADDSLOTSRANGE 0 8000");
    run(&second, "CLUSTER SET-CONFIG-EPOCH 2; CLUSTER ADDSLOTSRANGE 8001 16383");
    run(&first, &format!("CLUSTER MEET 127.0.0.1 {}", second.address().port()));
    run(
        &first,
        "ACL SETUSER same on >a >b ~* +get; ACL SETUSER differs on >a ~* +get; ACL SETUSER lone on >a",
    );
    run(&second, "ACL SETUSER same on >b >a ~* +get; ACL SETUSER differs on >a ~* +@all");
    let target = DevCluster::start(Shape { shards: 2, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    let newest_level = format!("\"level\": {}", capstan_proto::level::Level::NEWEST);
    until("both clusters are ready", || {
        [&first, &second].iter().all(|node| ask(node.address(), "CLUSTER INFO").contains("cluster_state:ok"))
            && target.admin.run(&["status", "--json"]).1.contains(&newest_level)
    });
    let output = Job::new(first.address(), target.nodes()[0]).start(&["--once"]).exits_with(0);
    for name in ["differs", "lone"] {
        assert!(
            output.contains(&format!("{name} is not copied: the source's primaries disagree")),
            "{output}"
        );
    }
    for node in target.nodes() {
        until("the node has the user", || replies(node.port(), "AUTH same b") == ["+OK"]);
        assert_eq!(replies(node.port(), "AUTH differs a; AUTH lone a"), ["-WRONGPASS", "-WRONGPASS"]);
    }
}
