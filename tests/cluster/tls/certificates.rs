//! Tests of certificates: creation, rejection, expiry, the kinds that OpenSSL makes, and replacement while
//! the node runs.

use super::{Certs, Secure, assert_says, require_redis_cli, standalone};
use capstan_io::tls::ClientOptions;
use capstan_tests::admin::run;
use capstan_tests::fleet::Fleet;
use capstan_tests::process::capstan;
use capstan_tests::wait::until;
use capstan_tests::wire::Value;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

#[test]
#[ignore = "needs redis-cli"]
fn certs_keeps_keys_private_overwrites_nothing_and_renews_under_the_same_ca() {
    require_redis_cli();
    let mut fleet = Fleet::default();
    let certs = Certs::make(fleet.path("tls"), &[]);
    for key in ["ca.key", "server.key", "client.key"] {
        assert_eq!(std::fs::metadata(certs.file(key)).expect("a file").permissions().mode() & 0o777, 0o600);
    }
    let before = std::fs::read(certs.file("ca.key")).expect("a file");
    let (code, _, err) = run(capstan(&["certs"]).arg(&certs.0));
    assert_eq!((code, std::fs::read(certs.file("ca.key")).expect("a file")), (1, before));
    assert_says(&err, "exists, and nothing was written");
    let renewed = Certs::make(fleet.path("renewed"), &["--ca", &certs.file(""), "--host", "db.example"]);
    let port = standalone(&mut fleet, &renewed, &[]);
    assert_eq!(certs.ask(port, "PING"), "PONG");
    let named = ClientOptions { server_name: Some("db.example".into()), ..certs.options() };
    Secure::connect(port, &named).expect("the name is in the certificate");
}

#[test]
#[ignore = "slow"]
fn a_node_with_unusable_files_does_not_start_and_says_why() {
    let fleet = Fleet::default();
    let certs = Certs::make(fleet.path("tls"), &[]);
    let refusal = |flags: &[(&str, &str)]| {
        let flags = flags.iter().map(|(setting, name)| format!("--tls-{setting}-file={}", certs.file(name)));
        let (code, _, err) = run(capstan(&["node", "--port=0", "--tls-cluster=yes"]).args(flags));
        assert_ne!(code, 0);
        err
    };
    assert_says(&refusal(&[]), "needs both tls-cert-file and tls-key-file");
    assert_says(&refusal(&[("cert", "server.crt"), ("key", "client.key")]), "does not match the certificate");
    assert_says(&refusal(&[("cert", "server.key"), ("key", "server.key")]), "contains no certificate");
    assert_says(&refusal(&[("cert", "server.crt"), ("key", "absent")]), "absent: No such file");
    assert_says(&refusal(&[("cert", "server.crt"), ("key", "server.key")]), "tls-ca-cert-file or");
}

#[test]
#[ignore = "needs redis-cli"]
fn only_valid_certificates_are_reloaded_by_config_set_or_from_disk() {
    require_redis_cli();
    let mut fleet = Fleet::default();
    let [first, second, third] = ["a", "b", "c"].map(|name| Certs::make(fleet.path(name), &[]));
    let port = standalone(&mut fleet, &first, &[]);
    let mut open = Secure::connect(port, &first.options()).expect("a connection");
    let [cert, key, ca] = ["server.crt", "server.key", "ca.crt"].map(|name| second.file(name));
    assert_says(&first.ask(port, &format!("CONFIG SET tls-cert-file {cert}")), "does not match");
    assert_says(&first.ask(port, "CONFIG GET tls-cert-file"), &first.file("server.crt"));
    let all = format!("CONFIG SET tls-cert-file {cert} tls-key-file {key} tls-ca-cert-file {ca}");
    assert_eq!(first.ask(port, &all), "OK");
    assert_eq!(second.ask(port, "PING"), "PONG");
    assert_says(&Secure::refusal(port, &first.options()), "not signed by a trusted CA");

    third.copy_to(&second.0, &["server.crt"]);
    until("half a set is noticed", || fleet.log("node").contains("keeping the previous ones"));
    assert_eq!(second.ask(port, "PING"), "PONG");
    third.copy_to(&second.0, &["server.key", "ca.crt"]);
    until("the new set is in force", || third.ask(port, "PING") == "PONG");
    assert_eq!(open.call(&["PING"]), Value::Simple("PONG".into()));
}

#[test]
#[ignore = "slow"]
fn a_reload_beside_another_config_set_does_not_undo_it() {
    let mut fleet = Fleet::default();
    let certs = Certs::make(fleet.path("tls"), &[]);
    let port = standalone(&mut fleet, &certs, &[]);
    let [mut one, mut other] =
        [(); 2].map(|()| Secure::connect(port, &certs.options()).expect("a connection"));
    let anonymous = ClientOptions { cert: None, key: None, ..certs.options() };
    let ok = Value::Simple("OK".into());
    for _ in 0..50 {
        assert_eq!(one.call(&["CONFIG", "SET", "tls-auth-clients", "no"]), ok);
        one.send(b"CONFIG SET tls-auth-clients yes\r\n");
        assert_eq!(other.call(&["CONFIG", "SET", "tls-session-caching", "yes"]), ok);
        assert_eq!(one.value().expect("a reply"), ok);
        assert_says(&Secure::refusal(port, &anonymous), "requires a client certificate");
    }
}

/// A set in which the server's or the client's certificate has expired.
fn with_expired(dir: PathBuf, expired: &str) -> Certs {
    std::fs::create_dir(&dir).expect("a directory");
    let write = |name: String, text: String| std::fs::write(dir.join(name), text).expect("a file");
    let (mut ca, key) = (CertificateParams::default(), KeyPair::generate().expect("a key"));
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "CA");
    write("ca.crt".into(), ca.self_signed(&key).expect("signed").pem());
    let issuer = Issuer::new(ca, key);
    for name in ["server", "client"] {
        let mut leaf = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
        if name == expired {
            leaf.not_after = rcgen::date_time_ymd(2020, 1, 1);
        }
        let key = KeyPair::generate().expect("a key");
        write(format!("{name}.crt"), leaf.signed_by(&key, &issuer).expect("signed").pem());
        write(format!("{name}.key"), key.serialize_pem());
    }
    Certs(dir)
}

#[test]
#[ignore = "slow"]
fn an_expired_certificate_is_refused_on_either_side() {
    let mut fleet = Fleet::default();
    for (side, said, logged) in [
        ("server", "the other side's certificate has expired", "the TLS certificate or its CA has expired"),
        ("client", "this side's certificate has expired", "the other side's certificate has expired"),
    ] {
        let certs = with_expired(fleet.path(side), side);
        let port = standalone(&mut fleet, &certs, &[]);
        assert_says(&Secure::refusal(port, &certs.options()), said);
        until("it is logged", || fleet.log("node").contains(logged));
    }
}

/// As most guides for Redis make them. Before OpenSSL 3.2 the two leaves are of X.509 version 1.
fn by_openssl(dir: PathBuf) -> Certs {
    std::fs::create_dir(&dir).expect("a directory");
    openssl(&dir, "req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt -subj /CN=ca");
    for (name, kind) in [("server", "rsa:2048"), ("client", "ec -pkeyopt ec_paramgen_curve:P-256")] {
        openssl(&dir, &format!("req -newkey {kind} -nodes -keyout {name}.key -out request -subj /CN={name}"));
        openssl(&dir, &format!("x509 -req -in request -CA ca.crt -CAkey ca.key -out {name}.crt"));
    }
    Certs(dir)
}

fn openssl(dir: &Path, line: &str) {
    let (code, _, err) = run(Command::new("openssl").args(line.split(' ')).current_dir(dir));
    assert_eq!(code, 0, "openssl {line}: {err}");
}

#[test]
#[ignore = "needs redis-cli and openssl"]
fn trusted_self_signed_and_extensionless_certificates_work() {
    require_redis_cli();
    capstan_testkit::needs::programs(&["openssl"]);
    let mut fleet = Fleet::default();
    // The two CAs have the same name, so only the signature tells them apart.
    let (certs, other) = (by_openssl(fleet.path("tls")), by_openssl(fleet.path("other")));
    let port = standalone(&mut fleet, &certs, &[]);
    let refusal = |cert: &str, key: &str| {
        let (cert, key) = (Some(other.file(cert).into()), Some(other.file(key).into()));
        Secure::refusal(port, &ClientOptions { cert, key, insecure: true, ..ClientOptions::default() })
    };
    for version in ["TLSv1.3", "TLSv1.2"] {
        assert_eq!(certs.ask(port, &format!("CONFIG SET tls-protocols {version}")), "OK");
        assert_eq!(certs.ask(port, "PING"), "PONG");
        assert_says(&refusal("client.crt", "client.key"), "does not trust the CA");
        assert_says(&refusal("ca.crt", "ca.key"), "does not trust the CA");
    }
    for (from, to) in [("ca.crt", "client.crt"), ("ca.key", "client.key")] {
        std::fs::copy(certs.file(from), certs.file(to)).expect("a copy");
    }
    assert_eq!(certs.ask(port, "PING"), "PONG");
}
