//! Tests of the test bed itself: what a host keeps across a crash, and what its peers observe.

use crate::site::{eventually, on_the_bed};
use capstan_jepsen::hosts::{self, address};
use std::io::{BufRead, BufReader, ErrorKind, Read};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

#[test]
#[ignore = "needs user namespaces and redis-cli"]
fn a_host_dies_silently_and_comes_back_as_the_same_machine_in_a_new_boot() {
    on_the_bed("bed::a_host_dies_silently_and_comes_back_as_the_same_machine_in_a_new_boot", |site| {
        site.boot([11, 12, 13]);
        let (machine, boot) =
            ("cat /etc/machine-id || cat machine-id", "cat /proc/sys/kernel/random/boot_id");
        let before = [machine, boot].map(|script| site.shell("one", script));
        assert_eq!(site.shell("one", "hostname"), "one");
        assert_ne!(site.shell("two", machine), before[0]);

        site.start("one", "node", "node --bind 0.0.0.0 --port 7000");
        let mut client =
            eventually("it listens", || TcpStream::connect("one:7000").map_err(|why| why.to_string()));
        site.kill(&["one"]);
        client.set_read_timeout(Some(Duration::from_millis(300))).expect("a timeout");
        assert_eq!(client.read(&mut [0]).map_err(|why| why.kind()), Err(ErrorKind::WouldBlock));

        site.bed.boot("one", address(21)).expect("it boots");
        assert!(site.shell("two", "getent hosts one").starts_with("192.0.2.21 "));
        assert_eq!(site.shell("one", machine), before[0]);
        assert_ne!(site.shell("one", boot), before[1]);
    });
}

#[test]
#[ignore = "needs user namespaces"]
fn killing_the_program_of_a_bed_ends_all_its_processes() {
    if let Some(why) = hosts::unavailable() {
        panic!("{why}");
    }
    let mut command = hosts::isolated("sh");
    command
        .args(["-c", "setsid sh -c 'echo started; sleep 60; echo survived' & wait"])
        .stdout(Stdio::piped());
    let mut child = command.spawn().expect("it starts");
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    assert_eq!(lines.next().as_deref(), Some("started"));
    child.kill().and_then(|()| child.wait()).expect("it ends");
    assert_eq!(lines.next(), None);
}
