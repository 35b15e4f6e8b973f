//! Live imports from the cluster into a standalone server.

use crate::operator::checks;
use crate::operator::run::Run;
use capstan_tests::ports::local;
use capstan_tests::process::{Process, capstan, capstan_node};
use capstan_tests::talk::ask;
use capstan_tests::wait::{LIMIT, try_until};
use capstan_tests::wire::tell;
use rustix::process::Signal;

/// Restarts the target from an older dump, which has keys that the import has deleted since.
pub(super) fn target_loses_writes(run: &mut Run) {
    let mut target = capstan_node(&[]).expect("the target starts");
    let (source, port) = (local(run.draw_shard().primary).to_string(), target.address().port());
    let (to, state) = (target.address().to_string(), run.cluster.new_path("import").display().to_string());
    let mut command = capstan(&["import", &source, &to, "--db", "0", "--state", &state]);
    let mut import = Process::logged(&mut command, run.cluster.new_path("output")).expect("capstan starts");
    let mut await_copy = |run: &Run| {
        let attempt = || {
            assert!(!import.has_ended(), "the import has ended: {}", import.output());
            checks::compare_copy(port, &run.keys.model)
        };
        try_until(LIMIT, "the target does not match the model", attempt).expect("the import catches up");
    };
    await_copy(run);
    assert_eq!(ask(port, "SAVE"), "+OK");
    run.churn();
    await_copy(run);
    assert!(tell(target.address(), "SHUTDOWN NOSAVE").is_err(), "the target closes the connection");
    target.start_again().expect("the target starts");
    run.churn();
    await_copy(run);
    import.stop(Signal::INT);
}
