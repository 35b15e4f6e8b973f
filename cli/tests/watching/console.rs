//! Tests of the console's checks and limits, and of tokens that expire.

use super::{start, token};
use capstan_proto::access::ON_BEHALF_HEADER;
use capstan_proto::auth::Secret;
use capstan_proto::env::Env;
use capstan_proto::rpc::v1::admin_client::AdminClient;
use capstan_proto::rpc::{transport, v1};
use capstan_testkit::admin::run;
use capstan_testkit::ports::{free_port, local};
use capstan_testkit::process::{Process, capstan};
use capstan_testkit::talk::{Talk, key_in};
use capstan_testkit::wait::{LIMIT, eventually, until};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use tonic::Code;

/// Sends a request with this request line, `headers` and `body`. Returns the head of the response, and the
/// connection.
fn send(to: SocketAddr, line: &str, headers: &[&str], body: &str) -> (String, BufReader<TcpStream>) {
    let mut socket = eventually("the console listens", || TcpStream::connect(to).ok());
    socket.set_read_timeout(Some(LIMIT)).expect("a socket");
    let own_host = format!("Host: {to}");
    let host = (!headers.iter().any(|header| header.starts_with("Host:"))).then_some(own_host.as_str());
    let headers =
        String::from_iter(headers.iter().copied().chain(host).map(|header| format!("{header}\r\n")));
    let request = format!("{line} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes()).expect("it reads");
    let mut response = BufReader::new(socket);
    let head = response.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    (Vec::from_iter(head).join("\n"), response)
}

fn status(head: &str) -> &str {
    head.split(' ').nth(1).unwrap_or_default()
}

#[test]
#[ignore = "slow"]
fn console_refuses_foreign_large_and_too_many_requests_and_logs_no_token() {
    let dev = start();
    let (console, token) = dev.console().expect("a URL");
    let (bearer, origin) = (format!("Authorization: Bearer {token}"), format!("Origin: http://{console}"));
    let (form, login) =
        ("Content-Type: application/x-www-form-urlencoded", format!("token={token}&next=//other.example"));
    let cases: [(&str, &[&str], &str, &str); 8] = [
        ("GET /", &[&bearer], "", "200"),
        ("GET /", &[], "", "401"),
        ("GET /", &[&bearer, "Host: other.example"], "", "421"),
        ("POST /login", &[form], &login, "403"),
        ("POST /login", &[form, "Origin: http://other.example"], &login, "403"),
        ("POST /login", &[form, &origin], &format!("token={token}0"), "401"),
        ("POST /login", &[form, &origin], &format!("{login}&{}", "x".repeat(9000)), "413"),
        ("POST /login", &[form, &origin], &login, "303"),
    ];
    for (line, headers, body, expected) in cases {
        let (head, _) = send(console, line, headers, body);
        assert_eq!(status(&head), expected, "{line} {headers:?}");
        assert!(head.contains("content-security-policy: default-src 'none'; script-src 'self';"), "{head}");
        assert!(!head.contains("other.example"), "{head}");
    }
    let open = || send(console, "GET /updates?page=/history", &[&bearer], "");
    let mut streams = Vec::from_iter((0..64).map(|_| open()));
    assert!(streams.iter().all(|(head, _)| status(head) == "200"));
    assert_eq!(status(&open().0), "429");
    let mut silent = Vec::from_iter((0..300).map(|_| TcpStream::connect(console).expect("it listens")));
    silent[0].set_read_timeout(Some(LIMIT)).expect("a socket");
    assert_eq!(silent[0].read(&mut [0]).ok(), Some(0), "the oldest silent connection is closed");
    assert_eq!(status(&open().0), "429", "silent connections evict no stream");
    drop(silent);
    streams.pop();
    until("the closed stream's place is free", || status(&open().0) == "200");
    until("the failed login is logged", || dev.log("meta-1").contains("a login to the console failed"));
    assert!(!dev.log("meta-1").contains(&token));
}

#[test]
fn unprotected_console_binds_only_loopback_and_needs_no_login_without_a_secret() {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("secret"), "a secret that is long enough").expect("written");
    let [port, console] = [(); 2].map(|()| free_port().expect("a free port"));
    let meta = |flags: &[&str]| {
        let mut command =
            capstan(&["meta", "--port", &port.to_string(), "--console-port", &console.to_string()]);
        command.args(flags).current_dir(dir.path());
        command
    };
    for (flags, reason) in
        [(&[][..], "without a cluster secret"), (&["--secret-file", "secret"], "without TLS")]
    {
        let (code, _, error) = run(meta(flags).args(["--console-bind", "0.0.0.0"]));
        assert!(code == 2 && error.contains(reason) && error.contains("loopback only"), "{code}: {error}");
    }
    let _server = Process::logged(&mut meta(&["--console-hosts", "db.example"]), dir.path().join("log"))
        .expect("it starts");
    until("the empty cluster is shown", || {
        let mut page = String::new();
        send(local(console), "GET /", &["Host: db.example"], "").1.read_to_string(&mut page).expect("a page");
        page.contains("The cluster has no shard yet.")
    });
}

#[test]
#[ignore = "slow"]
fn overview_charts_errors_hits_evictions_and_cpu_but_no_redirects() {
    let dev = start();
    let (console, token) = dev.console().expect("a URL");
    let bearer = format!("Authorization: Bearer {token}");
    // Returns the current figure in the key of the chart `title`.
    let figure = |title: &str| {
        let mut page = String::new();
        send(console, "GET /", &[&bearer, "Connection: close"], "").1.read_to_string(&mut page).ok()?;
        let chart = page.split_once(&format!("<h2>{title}</h2>"))?.1.split_once("</figure>")?.0;
        Some(chart.split_once("class=\"key\"")?.1.split_once("<b>")?.1.split_once("</b>")?.0.to_owned())
    };
    let is_positive = |title: &str| figure(title).is_some_and(|text| text != "0" && text != "0%");
    let (mut primary, key) = (Talk::to(dev.nodes()[0].port()), key_in(77));
    until("all reads miss, and redirects are no errors", || {
        assert!(primary.ask(&format!("GET {}", key_in(16_000))).contains("MOVED"));
        primary.ask(&format!("GET {key}"));
        figure("Hit rate").is_some_and(|text| text == "0%")
            && figure("Errors per second").is_some_and(|text| text == "0")
    });
    until("errors, hits and CPU are shown", || {
        for command in [format!("SET {key} text"), format!("GET {key}"), format!("INCR {key}")] {
            primary.ask(&command);
        }
        ["Errors per second", "Hit rate", "CPU"].into_iter().all(is_positive)
    });
    primary.ask("CONFIG SET maxmemory-policy allkeys-random");
    until("evictions are shown", || {
        for command in ["CONFIG SET maxmemory 0", &format!("SET {key} text"), "CONFIG SET maxmemory 1"] {
            primary.ask(command);
        }
        // This write needs memory, so it evicts the key.
        primary.ask(&format!("SET {key} text"));
        is_positive("Evicted keys per second")
    });
}

/// Disk hangs can be injected only in a debug build.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow"]
fn revoked_token_is_refused_by_a_meta_server_that_has_not_applied_the_revocation() {
    let dir = tempfile::tempdir().expect("a directory");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "a secret that is long enough").expect("written");
    let ports = [1, 2, 3].map(|id| (id, free_port().expect("a port"), free_port().expect("a port")));
    let peers = ports.map(|(id, port, _)| format!("{id}@{}", local(port))).join(",");
    let _servers = ports.map(|(id, port, console)| {
        let line =
            format!("meta --id {id} --dir meta-{id} --port {port} --console-port {console} --peers {peers}");
        let mut command = capstan(&Vec::from_iter(line.split(' ')));
        command.arg("--secret-file").arg(&secret).current_dir(dir.path());
        command.env("CAPSTAN_DISK_HANGS_WHILE", dir.path().join(format!("hang-{id}")));
        Process::logged(&mut command, dir.path().join(format!("log-{id}"))).expect("it starts")
    });
    let meta = ports.map(|(_, port, _)| local(port).to_string()).join(",");
    let binary = capstan_testkit::process::capstan_binary().expect("it is built");
    let admin = capstan_testkit::admin::Admin { binary, meta, secret: Some(secret) };
    let create = |name: &str| admin.run(&["access", "create-token", name, "--role", "operator", "--json"]);
    let created =
        eventually("the group accepts tokens", || Some(create("eve")).filter(|(code, ..)| *code == 0));
    let created: serde_json::Value = serde_json::from_str(&created.1).expect("JSON");
    let bearer = format!("Authorization: Bearer {}", created["token"].as_str().expect("a token"));
    let leader = admin.json(&["status"])["meta"]["leader"].as_u64().expect("a leader");
    let (follower, _, console) = ports[leader as usize % 3];
    let answer = || status(&send(local(console), "GET /history", &[&bearer], "").0).to_owned();
    until("the follower knows the token", || answer() == "200");

    std::fs::write(dir.path().join(format!("hang-{follower}")), "").expect("written");
    // The follower may still apply the first changes, which it has in memory.
    for name in ["first", "second", "third"] {
        assert_eq!(create(name).0, 0);
    }
    assert_eq!(admin.run(&["access", "revoke-token", "eve"]).0, 0);
    until("the follower refuses the token", || answer() != "200");
    std::fs::remove_file(dir.path().join(format!("hang-{follower}"))).expect("removed");
    until("the follower has applied the revocation", || answer() == "401");
}

#[tokio::test]
#[ignore = "slow"]
async fn call_with_the_secret_on_behalf_of_a_token_has_only_its_role() {
    let dev = start();
    token(&dev, "vic", &["--role", "viewer"]);
    let leader = dev.admin.json(&["status"])["meta"]["leader"].as_u64().expect("a leader") as usize;
    let secret =
        Secret::from_text(&std::fs::read_to_string(dev.secret_file()).expect("a file")).expect("a secret");
    let channel =
        transport::channel(&Env::real(), &secret, &dev.meta()[leader - 1].to_string()).expect("an address");
    let mut codes = Vec::new();
    for name in [None, Some("token:vic"), Some("token:other"), Some("")] {
        let mut request = tonic::Request::new(v1::CredentialsRequest { allow_stale: true });
        name.into_iter().for_each(|name| {
            drop(request.metadata_mut().insert(ON_BEHALF_HEADER, name.parse().expect("ASCII")))
        });
        let answer = AdminClient::new(channel.clone()).credentials(request).await;
        codes.push(answer.map_or_else(|status| status.code(), |_| Code::Ok));
    }
    assert_eq!(codes, [Code::Ok, Code::PermissionDenied, Code::Unauthenticated, Code::Unauthenticated]);
}

#[test]
#[ignore = "slow"]
fn token_is_refused_once_it_has_expired_and_its_name_is_free_again() {
    let dev = start();
    let status_with = |token: &str| run(dev.admin.command(&["status"]).env("CAPSTAN_TOKEN", token));
    let brief = token(&dev, "visitor", &["--role", "viewer", "--expires-in", "3s"]);
    until("the token has expired", || status_with(&brief).2.contains("has expired"));
    assert!(dev.admin.run(&["access", "list"]).1.contains("expired"));
    let lasting = token(&dev, "visitor", &["--role", "viewer", "--expires-in", "30d"]);
    assert_eq!([&brief, &lasting].map(|token| status_with(token).0), [1, 0]);
    assert!(dev.admin.json(&["access", "list"])[0]["expires_ms"].is_u64());
}
