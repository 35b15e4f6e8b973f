//! A Redis follows a replica of a plain group.

use super::fixture::PlainGroup;
use super::model::{Model, read_lists};
use capstan_tests::needs;
use capstan_tests::process::redis_server;
use capstan_tests::talk::{Talk, ask};
use capstan_tests::wait::until;

#[test]
#[ignore = "needs Redis"]
fn redis_follows_a_node_through_its_changes_of_role() {
    let program = needs::program("redis-server");
    let (group, mut model) = (PlainGroup::start(2, &[]), Model::new());
    model.write(&mut Talk::to(group.primary()), 200);
    let followed = group.replicas()[0].to_string();
    let follower = redis_server(&program, &["--replicaof", "127.0.0.1", &followed]).expect("it starts");
    let port = follower.address().port();
    // The followed node is a replica, then the primary, and then a replica again.
    for round in 0..3 {
        if round > 0 {
            group.fail_over();
        }
        let mut writer = Talk::to(group.primary());
        // The first mark may come with the RDB file, and the second comes in the stream after it.
        for mark in [format!("file-{round}"), format!("stream-{round}")] {
            model.write(&mut writer, 200);
            assert_eq!([writer.ask("SELECT 0"), writer.ask(&format!("RPUSH {mark} x"))], ["+OK", ":1"]);
            model.lists.insert((0, mark.clone()), vec!["x".to_owned()]);
            until("the follower catches up", || ask(port, &format!("LLEN {mark}")) == ":1");
            assert_eq!(read_lists(port), model.lists, "{mark}");
        }
    }
}
