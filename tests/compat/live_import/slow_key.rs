//! A cutover that one large key makes too slow.

use super::{Job, run};
use capstan_tests::process::capstan_node;
use std::time::Duration;

#[test]
#[ignore = "slow"]
fn a_failed_cutover_names_the_large_key_and_a_pause() {
    let (source, target) = (capstan_node(&[]).expect("a node"), capstan_node(&[]).expect("a node"));
    // 4 MB that do not compress well.
    run(
        &source,
        "EVAL \"local t={} for i=1,100000 do t[i]=redis.sha1hex(''..i) end \
         redis.call('SET',KEYS[1],table.concat(t))\" 1 large",
    );
    let (job, mut wire) =
        (Job::new(source.address(), target.address()), source.connect().expect("it accepts"));
    // The import cannot replay EXPIRE, and so copies the whole key. The writer ends when the source does.
    std::thread::spawn(move || {
        while wire.tell("EXPIRE large 100000").is_ok() {
            std::thread::park_timeout(Duration::from_millis(2));
        }
    });
    let notice = job.start(&["--cutover", "--max-pause", "1"]).event("notice", "keeps changing");
    let message = notice["message"].as_str().expect("a text");
    assert!(message.contains(r#"The key "large""#) && message.contains("Use --max-pause"), "{message}");
}
