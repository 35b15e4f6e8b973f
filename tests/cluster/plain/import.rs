//! Imports into a plain group, and out of one.

use super::fixture::PlainGroup;
use super::model::{Model, read_lists};
use capstan_tests::needs;
use capstan_tests::ports::local;
use capstan_tests::process::{Process, capstan, redis_server};
use capstan_tests::talk::Talk;
use capstan_tests::wait::until;
use capstan_tests::wire::tell;
use rustix::process::Signal;

#[test]
#[ignore = "needs Redis"]
fn import_keeps_the_databases_and_follows_a_failover_of_the_target() {
    let source = redis_server(&needs::program("redis-server"), &[]).expect("it starts");
    let (group, mut model) = (PlainGroup::start(2, &[]), Model::new());
    let mut writer = Talk::to(source.address().port());
    model.write(&mut writer, 200);
    let (from, to) = (source.address().to_string(), local(group.replicas()[0]).to_string());
    let mut command = capstan(&["import", &from, &to, "--state"]);
    let import = Process::logged(command.arg(group.fleet.path("import")), group.fleet.path("import.log"));
    let _import = import.expect("it starts");
    for round in 0..2 {
        // The import copies keys in no fixed order, so wait for one before reading them all.
        writer.ask("SELECT 0");
        let key = format!("round-{round}");
        writer.ask(&format!("RPUSH {key} x"));
        model.lists.insert((0, key.clone()), vec!["x".to_owned()]);
        until("the key arrives", || {
            tell(local(group.primary()), &format!("LLEN {key}")).is_ok_and(|it| it == ":1")
        });
        until("all arrive", || capstan_tests::admin::run(&mut capstan(&["compare", &from, &to])).0 == 0);
        assert_eq!(read_lists(group.primary()), model.lists);
        group.fail_over();
        model.write(&mut writer, 100);
    }
}

#[test]
#[ignore = "needs Redis"]
fn import_copies_back_to_redis_through_a_failover_and_cuts_over() {
    let target = redis_server(&needs::program("redis-server"), &[]).expect("it starts");
    let (group, mut model) = (PlainGroup::start(2, &[]), Model::new());
    model.write(&mut Talk::to(group.primary()), 200);
    let (from, to) = (local(group.primary()).to_string(), target.address().to_string());
    let import = |flags: &[&str]| {
        let mut command = capstan(&["import", &from, &to, "--state"]);
        command.arg(group.fleet.path("import")).args(flags);
        command
    };
    let mut following = Process::logged(&mut import(&[]), group.fleet.path("import.log")).expect("it starts");
    for _ in 0..2 {
        model.write(&mut Talk::to(group.primary()), 200);
        until("all arrive", || capstan_tests::admin::run(&mut capstan(&["compare", &from, &to])).0 == 0);
        group.fail_over();
    }
    following.stop(Signal::INT);
    model.write(&mut Talk::to(group.primary()), 200);
    let (code, out, error) = capstan_tests::admin::run(&mut import(&["--cutover", "--max-pause", "60s"]));
    assert_eq!(code, 0, "{out}{error}");
    assert_eq!(read_lists(target.address().port()), model.lists);
}
