//! MONITOR shows the same lines as Redis does, apart from times and addresses.

use crate::pair::Pair;
use capstan_tests::wire::{Wire, encode};

const COMMANDS: &[&[&[u8]]] = &[
    &[b"SET", b"k", b"a \"b\" 'c' \\ \r\n\t\x07\x08\x00\x7f\xff"],
    &[b"gEt", b""],
    &[b"INCR", b"k"],
    &[b"GET"],
    &[b"NOSUCHCOMMAND"],
    &[b"SELECT", b"3"],
    &[b"MULTI"],
    &[b"RPUSH", b"list", b"1"],
    &[b"LPOP", b"list"],
    &[b"EXEC"],
    &[b"BLPOP", b"list", b"0.01"],
    &[b"KEYS", b"*"],
    &[b"EVAL", b"redis.call('set', KEYS[1], 7) return redis.call('get', KEYS[1])", b"1", b"k"],
    &[b"CONFIG", b"SET", b"requirepass", b"secret"],
    &[b"AUTH", b"secret"],
    &[b"AUTH", b"default", b"wrong"],
    &[b"HELLO", b"2", b"AUTH", b"default", b"secret", b"SETNAME", b"me"],
    &[b"CONFIG", b"SET", b"requirepass", b""],
    // The key does not exist, so nothing connects.
    &[b"MIGRATE", b"127.0.0.1", b"1", b"missing", b"0", b"1", b"AUTH2", b"user", b"secret"],
    &[b"CLIENT", b"LIST"],
    &[b"CLIENT", b"GETNAME"],
    &[b"ECHO", b"end"],
];

/// The next line, with the time checked and removed, and `client` in place of an address.
fn line(monitor: &mut Wire) -> String {
    let line = String::from_utf8(monitor.reply().expect("a line")).expect("only ASCII");
    let (time, rest) = line.split_once(' ').expect("a time");
    let (seconds, micros) = time.split_once('.').expect("a fraction");
    assert!(seconds.starts_with('+') && seconds.parse::<u64>().is_ok() && micros.len() == 6, "{line}");
    match (rest.split_once("127.0.0.1:"), rest.split_once(']')) {
        (Some((db, _)), Some((_, command))) if !db.contains(']') => format!("{db}client]{command}"),
        _ => rest.to_owned(),
    }
}

fn monitored(mut monitor: Wire, mut client: Wire, hello: &str) -> Vec<String> {
    monitor.ask(&["HELLO", hello]).expect("a reply");
    assert_eq!(monitor.ask(&["MONITOR"]).expect("a reply"), b"+OK\r\n");
    for command in COMMANDS {
        client.ask(command).expect("a reply");
    }
    let mut lines = Vec::new();
    while lines.last().is_none_or(|last: &String| !last.ends_with("\"end\"\r\n")) {
        lines.push(line(&mut monitor));
    }
    let list = client.ask(&["CLIENT", "LIST"]).expect("a reply");
    assert!(String::from_utf8_lossy(&list).contains(" flags=O "));
    assert_eq!(monitor.ask(&["PING"]).expect("a reply"), b"+PONG\r\n");
    lines.push(line(&mut monitor));
    assert_eq!(monitor.ask(&["RESET"]).expect("a reply"), b"+RESET\r\n");
    client.ask(&["PING"]).expect("a reply");
    monitor.send(&[encode(&["MULTI"]), encode(&["MONITOR"]), encode(&["EXEC"])].concat()).expect("sent");
    lines.extend([(); 3].map(|()| monitor.reply().expect("a reply").escape_ascii().to_string()));
    lines
}

#[test]
#[ignore = "needs Redis"]
fn a_monitor_sees_what_it_would_see_in_redis() {
    let pair = Pair::start(&[]);
    for hello in ["2", "3"] {
        let (monitors, clients) = (pair.apart(), pair.apart());
        let (redis, capstan) =
            (monitored(monitors.0, clients.0, hello), monitored(monitors.1, clients.1, hello));
        assert_eq!(capstan, redis);
        assert!(!capstan.concat().contains("secret"));
    }
}
