//! Tests of a standalone node's TLS port: traffic of every size, pushes, limits, and misbehaving clients.

use super::{Certs, Secure, assert_says, require_redis_cli, standalone, within};
use capstan_io::tls::ClientOptions;
use capstan_tests::fleet::Fleet;
use capstan_tests::ports::local;
use capstan_tests::wait::{LIMIT, until};
use capstan_tests::wire::{Value, encode, tell};
use std::io::{Read, Write};
use std::net::TcpStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn node(flags: &[&str]) -> (Fleet, Certs, u16) {
    let mut fleet = Fleet::default();
    let certs = Certs::make(fleet.path("tls"), &[]);
    let port = standalone(&mut fleet, &certs, flags);
    (fleet, certs, port)
}

fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251) as u8).collect()
}

#[test]
#[ignore = "needs redis-cli"]
fn values_of_every_size_and_a_long_pipeline_arrive_whole_and_in_order() {
    require_redis_cli();
    let (_fleet, certs, port) = node(&[]);
    let mut client = Secure::connect(port, &certs.options()).expect("a connection");
    for len in [0, 1, 16_383, 16_384, 16_385, 65_536, 65_537, 1 << 20] {
        let value = pattern(len);
        assert_eq!(client.call(&[&b"SET"[..], b"k", &value]), Value::Simple("OK".into()));
        assert!(client.call(&["GET", "k"]) == Value::Bulk(value.into()), "{len} bytes");
    }
    // More replies than the socket holds, and nobody reads until the node has to wait.
    client.send(&[encode(&["GET", "k"]), encode(&["INCR", "n"])].concat().repeat(24));
    until("the socket is full", || {
        let list = certs.ask(port, "CLIENT LIST");
        list.split_whitespace().any(|field| field.starts_with("omem=") && field != "omem=0")
    });
    let large = Value::Bulk(pattern(1 << 20).into());
    for count in 1..=24 {
        assert!(client.value().expect("a value") == large);
        assert_eq!(client.value().expect("a count"), Value::Integer(count));
    }
    client.send(&encode(&["INCR", "m"]).repeat(5000));
    (1..=5000).for_each(|count| assert_eq!(client.value().expect("a count"), Value::Integer(count)));
}

#[test]
#[ignore = "needs redis-cli"]
fn pushes_and_late_replies_reach_a_tls_client_and_client_kill_ends_it() {
    require_redis_cli();
    let (_fleet, certs, port) = node(&[]);
    let [mut reader, mut writer] =
        [(); 2].map(|()| Secure::connect(port, &certs.options()).expect("connected"));
    reader.send(&encode(&["BLPOP", "list", "0"]));
    until("it blocks", || certs.ask(port, "INFO clients").contains("blocked_clients:1"));
    writer.call(&["RPUSH", "list", "x"]);
    assert_eq!(
        reader.value().expect("a reply"),
        Value::Array(["list", "x"].map(|it| Value::Bulk(it.into())).into())
    );
    reader.call(&["SUBSCRIBE", "news"]);
    let sizes = [10, 300_000, 20, 4 << 20, 30];
    for len in sizes {
        assert_eq!(writer.call(&[&b"PUBLISH"[..], b"news", &pattern(len)]), Value::Integer(1));
    }
    for len in sizes {
        let Value::Array(message) = reader.value().expect("a message") else { panic!("not an array") };
        assert!(message[2] == Value::Bulk(pattern(len).into()), "{len} bytes");
    }
    assert_eq!(writer.call(&["CLIENT", "KILL", "TYPE", "pubsub"]), Value::Integer(1));
    assert_eq!(reader.value().expect_err("closed").kind(), std::io::ErrorKind::UnexpectedEof);
}

#[test]
#[ignore = "needs redis-cli"]
fn each_mistake_of_a_client_gets_a_clear_error() {
    require_redis_cli();
    let (fleet, certs, port) = node(&[]);
    assert_says(&tell(local(port), "PING").expect("a reply"), "-ERR this port requires TLS");
    until("it is logged", || fleet.log("node").contains("plain text on the TLS port"));
    let (other, good) = (Certs::make(fleet.path("other"), &[]).options(), certs.options());
    let refusal = |options| Secure::refusal(port, &options);
    assert_says(
        &refusal(ClientOptions { ca: other.ca.clone(), ..good.clone() }),
        "not signed by a trusted CA",
    );
    assert_says(&refusal(ClientOptions { ca: good.ca.clone(), ..other }), "does not trust the CA");
    assert_says(
        &refusal(ClientOptions { cert: None, key: None, ..good.clone() }),
        "requires a client certificate",
    );
    let elsewhere = ClientOptions { server_name: Some("db.example".into()), ..good.clone() };
    assert_says(&refusal(elsewhere), "not valid for the name db.example");
    assert_eq!(certs.ask(port, "CONFIG SET tls-auth-clients optional"), "OK");
    let mut anonymous =
        Secure::connect(port, &ClientOptions { cert: None, key: None, ..good }).expect("admitted");
    assert_eq!(anonymous.call(&["PING"]), Value::Simple("PONG".into()));
}

#[test]
#[ignore = "slow"]
fn unfinished_handshakes_delay_nobody_take_no_place_and_are_cut_off() {
    let (_fleet, certs, port) = node(&["--maxclients=1"]);
    let mut stalled: Vec<_> = (0..20).map(|_| TcpStream::connect(local(port)).expect("connected")).collect();
    stalled[0].write_all(&[0x16, 3, 1, 2]).expect("half a header");
    let mut client = Secure::connect(port, &certs.options()).expect("a connection");
    assert_eq!(client.call(&["PING"]), Value::Simple("PONG".into()));
    let second = Secure::connect(port, &certs.options()).and_then(|mut it| it.value());
    assert_eq!(second.expect("a reply"), Value::Error("ERR max number of clients reached".into()));
    for socket in &mut stalled {
        socket.set_read_timeout(Some(LIMIT)).expect("a timeout");
        assert_eq!(socket.read(&mut [0]).expect("an orderly end"), 0);
    }
}

#[test]
#[ignore = "slow"]
fn the_metrics_port_speaks_tls_and_may_require_a_certificate() {
    for (mode, admits_anybody) in [("yes", true), ("mutual", false)] {
        let port = capstan_tests::ports::free_port().expect("a port");
        let (_fleet, certs, _) = node(&[&format!("--metrics-port={port}"), &format!("--metrics-tls={mode}")]);
        until("it listens", || TcpStream::connect(local(port)).is_ok());
        let is_served = |options: &ClientOptions| {
            let page = Secure::connect(port, options).and_then(|mut it| {
                let mut page = String::new();
                within(&it.runtime, async {
                    it.stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: node\r\n\r\n").await?;
                    it.stream.read_to_string(&mut page).await
                })?;
                Ok(page)
            });
            let expiry = |line: &str| {
                line.strip_prefix("capstan_tls_certificate_expiry_timestamp_seconds ")?.parse::<f64>().ok()
            };
            page.is_ok_and(|page| {
                page.starts_with("HTTP/1.1 200") && page.lines().find_map(expiry) > Some(0.0)
            })
        };
        assert!(is_served(&certs.options()));
        assert_eq!(is_served(&ClientOptions { cert: None, key: None, ..certs.options() }), admits_anybody);
    }
}

#[test]
#[ignore = "slow"]
fn a_certificate_logs_its_holder_in_as_the_enabled_user_that_it_names() {
    let (fleet, certs, port) = node(&[]);
    let name = "app";
    let personal = Certs::make(fleet.path("personal"), &["--ca", &certs.file(""), "--admin", name]);
    let [cert, key] = ["admin.crt", "admin.key"].map(|file| Some(personal.file(file).into()));
    let options = ClientOptions { cert, key, ..certs.options() };
    let connect = || Secure::connect(port, &options).expect("a connection");
    let (mut admin, ok) = (connect(), Value::Simple("OK".into()));
    let default = admin.call(&["ACL", "WHOAMI"]);
    let named = admin.call(&["ECHO", name]);
    assert_eq!(admin.call(&["ACL", "SETUSER", name, "on", ">password", "+acl|whoami"]), ok);
    assert_eq!(connect().call(&["ACL", "WHOAMI"]), default);

    assert_eq!(admin.call(&["CONFIG", "SET", "tls-auth-clients-user", "cn"]), ok);
    let mut client = connect();
    assert_eq!(client.call(&["ACL", "WHOAMI"]), named);
    assert_says(&format!("{:?}", client.call(&["GET", "key"])), "NOPERM");
    client.call(&["RESET"]);
    assert_eq!(client.call(&["ACL", "WHOAMI"]), default);

    assert_eq!(admin.call(&["CONFIG", "SET", "requirepass", "another password"]), ok);
    assert_eq!(connect().call(&["ACL", "WHOAMI"]), named);
    for change in [&["ACL", "SETUSER", name, "off"][..], &["ACL", "DELUSER", name][..]] {
        admin.call(change);
        assert_says(&format!("{:?}", connect().call(&["ACL", "WHOAMI"])), "NOAUTH");
    }
    let reason = admin.call(&["ECHO", "tls-cert"]);
    assert_says(&format!("{:?}", admin.call(&["ACL", "LOG", "1"])), &format!("{reason:?}"));
}
