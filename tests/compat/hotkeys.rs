//! Compares HOTKEYS with Redis 8.8, and tests that it finds hot keys among many cold ones.

use crate::starts::{LIMIT, ask};
use capstan_tests::newer::Newer;
use capstan_tests::process::{capstan_node, redis_server, wait_until};

/// A reply without the figures that depend on a clock, or on which administrative commands count.
fn without_times(reply: &str) -> String {
    let mut varies = false;
    let lines = reply.lines().filter(|line| {
        !std::mem::replace(
            &mut varies,
            ["-us", "-ms", "-all-slots", "total-net-bytes"].iter().any(|end| line.ends_with(end)),
        )
    });
    lines.collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "needs Redis"]
fn hotkeys_answers_as_in_redis() {
    let program = Newer::Redis.program("server");
    let servers = [redis_server(&program, &[]), capstan_node(&[])].map(|server| server.expect("it starts"));
    let malformed = ["", "COUNT 1", "METRICS 0 x", "METRICS 2 CPU", "METRICS 2 CPU CPU", "METRICS 1 x"];
    let options = ["COUNT 0", "COUNT 65", "COUNT", "DURATION 0", "SAMPLE 0", "SLOTS 1 1", "x 1"];
    let starts = malformed
        .map(String::from)
        .into_iter()
        .chain(options.map(|option| format!("METRICS 1 CPU {option}")));
    let session = "HOTKEYS GET; HOTKEYS STOP; HOTKEYS RESET; HOTKEYS START METRICS 2 CPU NET SAMPLE 3; HOTKEYS GET; HOTKEYS STOP; \
        HOTKEYS START METRICS 1 NET COUNT 3; HOTKEYS START METRICS 1 NET; HOTKEYS RESET; SET a 1; GET a; MGET a b; \
        SET c 1234567890123456789012345678901234567890; GET d; GET d; HOTKEYS GET; HOTKEYS STOP; GET a; HOTKEYS STOP; \
        HOTKEYS GET; HOTKEYS RESET; HOTKEYS GET";
    for lines in starts.map(|start| format!("HOTKEYS START {start}")).chain([session.into()]) {
        let [theirs, ours] = servers.each_ref().map(|server| without_times(&ask(server.address(), &lines)));
        assert_eq!(theirs, ours, "{lines}");
    }
}

#[test]
fn a_hot_key_is_found_among_more_cold_ones_than_there_are_counters() {
    let node = capstan_node(&[]).expect("it starts");
    let reads: String =
        (0..3000).map(|n| format!(" cold{n}{}", if n > 2000 && n % 10 == 0 { " hot" } else { "" })).collect();
    let reply =
        ask(node.address(), &format!("HOTKEYS START METRICS 2 CPU NET COUNT 1; MGET{reads}; HOTKEYS GET"));
    for metric in ["by-cpu-time-us", "by-net-bytes"] {
        assert!(
            reply.contains(&format!("{metric}\r\n*2\r\n$3\r\nhot\r\n")),
            "{:?}",
            reply.rsplit(';').next()
        );
    }
}

#[test]
fn a_session_ends_after_its_duration() {
    let node = capstan_node(&[]).expect("it starts");
    assert_eq!(ask(node.address(), "HOTKEYS START METRICS 1 NET DURATION 1"), "+OK");
    assert!(wait_until(LIMIT, || ask(node.address(), "HOTKEYS GET").contains("tracking-active\r\n:0")));
    let reply = ask(node.address(), "GET late; HOTKEYS GET");
    assert!(reply.contains("collection-duration-ms\r\n:1000\r\n") && !reply.contains("late"), "{reply}");
}
