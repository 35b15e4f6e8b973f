//! Compares the verdicts on certificate chains with those of `openssl verify`.

use super::{CA, LEAF, P256, Pki, assert_refused};
use crate::env::{Clock, RealClock};
use crate::tls::authorities::Authorities;
use crate::tls::chain::Purpose::{self, Client, Server};
use crate::tls::errors::failure;
use crate::tls::files;
use crate::tls::x509::Certificate;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::process::Command;
use std::time::Duration;

/// The expected verdict: acceptance, or a part of the reason for the refusal.
type Verdict = Result<(), &'static str>;

const OUTSIDE: Verdict = Err("may not sign: check the CA's name constraints");
const LONG_SALT: &str = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max";

impl Pki {
    fn read(&self, name: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_file(self.path(&format!("{name}.crt"))).expect("a certificate")
    }

    fn issue_to(&self, name: &str, subject: &str, signer: &str, extensions: &str) {
        self.issue_with(name, signer, extensions, P256, &format!("-subj {subject}"));
    }

    /// Writes `NAME.crt` for the key and the name of `original`.
    fn reissue(&self, name: &str, original: &str, flags: &str, extensions: &str) {
        std::fs::write(self.path("extensions"), extensions).expect("a file");
        self.openssl(&format!("x509 -x509toreq -in {original}.crt -signkey {original}.key -out request"));
        self.openssl(&format!("x509 -req -in request {flags} -extfile extensions -out {name}.crt"));
    }

    /// Asserts the verdict of both Capstan and OpenSSL on the chain `sent`, which starts with its leaf.
    #[track_caller]
    fn assert_verdict(&self, sent: &[&str], trusted: &[&str], purpose: Purpose, expected: Verdict) {
        for (target, names) in [("sent.pem", sent), ("trusted.pem", trusted)] {
            let files = Vec::from_iter(names.iter().map(|name| format!("{name}.crt")));
            self.concatenate(target, &Vec::from_iter(files.iter().map(String::as_str)));
        }
        let side = if purpose == Client { "sslclient" } else { "sslserver" };
        let line = format!("verify -purpose {side} -CAfile trusted.pem -untrusted sent.pem sent.pem");
        let output = Command::new("openssl").args(line.split(' ')).current_dir(&self.0).output();
        let output = output.expect("openssl runs");
        let last_extensions = std::fs::read_to_string(self.path("extensions")).expect("a file");
        assert_eq!(output.status.success(), expected.is_ok(), "{last_extensions}: {output:?}");

        let authorities = Authorities::new(files::authorities(&self.path("trusted.pem")).expect("CAs"));
        let chain = Vec::from_iter(sent.iter().map(|name| self.read(name)));
        let now = UnixTime::since_unix_epoch(Duration::from_millis(RealClock.wall().0));
        let verdict = authorities.verify(&chain[0], &chain[1..], purpose, now).map(drop);
        let verdict = verdict.map_err(|error| failure(&error.into()).to_string());
        let agrees = match expected {
            Ok(()) => verdict.is_ok(),
            Err(reason) => verdict.as_ref().is_err_and(|error| error.contains(reason)),
        };
        assert!(agrees, "{last_extensions}: expected {expected:?}, got {verdict:?}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn leaf_extensions_are_judged_whether_it_is_signed_or_pinned() {
    let pki = Pki::new();
    let long_id = "2.25.329800735698586629295641978511506172918=ASN1:NULL";
    for (extensions, purpose, expected) in [
        ("nsCertType=server", Client, Err("nsCertType without `client`")),
        ("nsCertType=server", Server, Ok(())),
        ("nsCertType=client", Server, Err("nsCertType without `server`")),
        ("nsCertType=client", Client, Ok(())),
        ("keyUsage=nonRepudiation", Server, Err("key usages")),
        ("keyUsage=keyEncipherment", Server, Ok(())),
        ("extendedKeyUsage=anyExtendedKeyUsage", Client, Err("extended key usage")),
        (
            "proxyCertInfo=language:id-ppl-anyLanguage,pathlen:1\nbasicConstraints=CA:TRUE",
            Client,
            Err("proxy"),
        ),
        ("1.2.3.4=critical,ASN1:NULL", Server, Err("unsupported critical extension")),
        ("2.16.840.1.113730.1.1=DER:0500", Client, Err("malformed")),
        ("2.5.29.17=DER:30020500", Client, Err("malformed")),
        (long_id, Client, Ok(())),
        (format!("{long_id}\nkeyUsage=keyEncipherment").as_str(), Client, Err("key usages")),
    ] {
        pki.issue("leaf", "ca", extensions);
        pki.assert_verdict(&["leaf"], &["ca"], purpose, expected);
        pki.issue("pinned", "pinned", extensions);
        pki.assert_verdict(&["pinned"], &["pinned"], purpose, expected);
    }
    pki.issue("leaf", "ca", "proxyCertInfo=language:id-ppl-anyLanguage");
    pki.assert_verdict(&["leaf"], &["ca"], Client, Err("proxy"));
    pki.issue("leaf", "ca", "sbgp-ipAddrBlock=IPv4:10.0.0.0/8");
    pki.assert_verdict(&["leaf"], &["ca"], Client, Err("RFC 3779"));
}

#[test]
#[ignore = "needs openssl"]
fn root_limits_apply_whatever_the_signature_on_its_listed_intermediate() {
    let pki = Pki::new();
    pki.issue_with("rsa", "rsa", CA, "rsa:2048", "");
    pki.concatenate("root.key", &["rsa.key"]);
    for (extensions, flags, expected) in [
        (CA, "", Ok(())),
        (CA, "-days -1", Err("has expired")),
        ("basicConstraints=CA:TRUE,pathlen:0", "", Err("pathlen")),
        ("basicConstraints=CA:TRUE,pathlen:300", "", Ok(())),
        ("basicConstraints=CA:FALSE", "", Err("needs CA:TRUE")),
        ("nsCertType=sslCA", "", Ok(())),
        (format!("{CA}\nnameConstraints=permitted;IP:10.0.0.0/255.0.0.0").as_str(), "", OUTSIDE),
        (format!("{CA}\n1.2.3.4=critical,ASN1:NULL").as_str(), "", Err("unsupported critical extension")),
        (format!("{CA}\npolicyConstraints=critical,requireExplicitPolicy:3").as_str(), "", Ok(())),
        (format!("{CA}\nextendedKeyUsage=anyExtendedKeyUsage").as_str(), "", Err("not meant for this side")),
    ] {
        pki.reissue("root", "rsa", &format!("-signkey rsa.key {flags}"), extensions);
        for signing in ["", LONG_SALT, "-sha224"] {
            pki.issue_with("middle", "root", CA, P256, signing);
            pki.issue("leaf", "middle", LEAF);
            pki.assert_verdict(&["leaf"], &["middle", "root"], Client, expected);
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn issuer_is_identified_by_more_than_its_name() {
    let pki = Pki::new();
    let with_ids = format!("{CA}\nsubjectKeyIdentifier=hash\nauthorityKeyIdentifier=keyid:always");
    for (flags, expected) in [("", Ok(())), ("-days -1", Err("has expired"))] {
        pki.issue_with("root", "root", &with_ids, P256, flags);
        pki.issue_to("successor", "/CN=root", "root", &with_ids);
        pki.issue("leaf", "successor", &with_ids);
        pki.assert_verdict(&["leaf"], &["root", "successor"], Client, expected);
    }
    pki.issue_to("leaf", "/CN=ca", "ca", "authorityKeyIdentifier=none");
    pki.assert_verdict(&["leaf"], &["ca"], Client, Err("looks self-signed"));
    pki.issue("leaf", "ca", "authorityKeyIdentifier=issuer:always");
    pki.reissue("renewed", "ca", "-signkey ca.key", CA);
    pki.assert_verdict(&["leaf"], &["renewed"], Client, Err("authority key identifier"));
    pki.assert_verdict(&["leaf"], &["renewed", "ca"], Client, Ok(()));
}

#[test]
#[ignore = "needs openssl"]
fn listed_certificate_of_an_intermediate_goes_before_the_sent_one() {
    let pki = Pki::new();
    pki.issue("middle", "ca", "basicConstraints=CA:TRUE,pathlen:300");
    pki.issue("leaf", "middle", LEAF);
    pki.assert_verdict(&["leaf", "middle"], &["ca"], Client, Ok(()));
    let limits = format!("{CA}\nnameConstraints=excluded;IP:127.0.0.0/255.0.0.0");
    pki.reissue("limited", "middle", "-CA ca.crt -CAkey ca.key", &limits);
    pki.assert_verdict(&["leaf", "limited"], &["ca"], Client, OUTSIDE);
    pki.assert_verdict(&["leaf", "middle"], &["ca", "limited"], Client, OUTSIDE);
    pki.reissue("expired", "ca", "-signkey ca.key -days -1", CA);
    pki.assert_verdict(&["leaf"], &["expired", "middle", "ca"], Client, Ok(()));
}

#[test]
#[ignore = "needs openssl"]
fn first_trust_settings_count_and_override_usages() {
    let pki = Pki::new();
    pki.openssl("x509 -in ca.crt -addreject clientAuth -trustout -out rejected.crt");
    pki.assert_verdict(&["client"], &["rejected", "ca"], Client, Err("not meant for this side"));
    pki.assert_verdict(&["client"], &["ca", "rejected"], Client, Ok(()));
    pki.reissue("any", "ca", "-signkey ca.key", &format!("{CA}\nextendedKeyUsage=anyExtendedKeyUsage"));
    pki.openssl("x509 -in any.crt -addtrust clientAuth -trustout -out for-clients.crt");
    pki.assert_verdict(&["client"], &["for-clients"], Client, Ok(()));
}

#[test]
#[ignore = "needs openssl"]
fn name_constraints_apply_to_every_form_of_name() {
    let pki = Pki::new();
    let directory = "permitted;dirName:base\n[base]\nO=Acme";
    for (constraint, subject, alternative, expected) in [
        (directory, "/O=ACME/CN=app", "DNS:app", Ok(())),
        (directory, "/O=Other/CN=app", "DNS:app", OUTSIDE),
        (directory, "/CN=app/O=Acme", "DNS:app", OUTSIDE),
        ("excluded;dirName:base\n[base]\nO=Acme", "/O=acme/CN=app", "DNS:app", OUTSIDE),
        ("permitted;URI:acme.test", "/CN=app", "URI:spiffe://acme.test/app", Ok(())),
        ("permitted;URI:acme.test", "/CN=app", "URI:spiffe://eu.acme.test/app", OUTSIDE),
        ("permitted;URI:.acme.test", "/CN=app", "URI:https://eu.acme.test:443/", Ok(())),
        ("excluded;URI:acme.test", "/CN=app", "URI:urn:acme", Err("cannot be compared")),
        ("permitted;email:acme.test", "/CN=app", "email:app@ACME.test", Ok(())),
        ("permitted;email:.acme.test", "/CN=app", "email:app@acme.test", OUTSIDE),
        ("permitted;email:ops@acme.test", "/CN=app", "email:app@acme.test", OUTSIDE),
        ("permitted;email:acme.test", "/CN=app/emailAddress=app@other.test", "DNS:app", OUTSIDE),
        ("permitted;DNS:acme.test", "/CN=app.other.test", "DNS:*.acme.test", Ok(())),
        ("permitted;DNS:acme.test", "/CN=app", "DNS:notacme.test", OUTSIDE),
        ("permitted;DNS:acme.test", "/CN=app.acme.test", "IP:10.0.0.1", Ok(())),
        ("permitted;DNS:acme.test", "/CN=app.other.test/CN=app", "IP:10.0.0.1", OUTSIDE),
        ("permitted;DNS:acme.test", "/CN=app/CN=app.other.test", "IP:10.0.0.1", OUTSIDE),
        ("excluded;DNS:acme.test", "/CN=app", "DNS:app.Acme.test", OUTSIDE),
        ("permitted;IP:10.0.0.0/255.0.0.0", "/CN=app", "IP:10.1.2.3", Ok(())),
        ("permitted;IP:10.0.0.0/255.0.0.0", "/CN=app", "IP:::1", OUTSIDE),
        ("permitted;RID:1.2.3.4", "/CN=app", "RID:1.2.3.4", Err("cannot be compared")),
    ] {
        let limits = format!("{CA}\nnameConstraints=critical,{constraint}");
        pki.issue("middle", "ca", &limits);
        pki.issue_to("leaf", subject, "middle", &format!("subjectAltName={alternative}"));
        pki.assert_verdict(&["leaf", "middle"], &["ca"], Client, expected);
        pki.assert_verdict(&["leaf"], &["ca", "middle"], Server, expected);
    }
    pki.issue("root", "root", &format!("{CA}\nnameConstraints={directory}"));
    pki.issue("middle", "root", CA);
    pki.issue_to("leaf", "/O=Acme/CN=app", "middle", LEAF);
    pki.assert_verdict(&["leaf", "middle"], &["root"], Client, OUTSIDE);
}

#[test]
#[ignore = "needs openssl"]
fn wildcard_does_not_escape_an_excluded_host() {
    let pki = Pki::new();
    pki.issue("root", "root", &format!("{CA}\nnameConstraints=excluded;DNS:db.acme.test"));
    pki.issue("leaf", "root", "subjectAltName=DNS:*.acme.test");
    assert_refused(pki.admit("leaf", "root.crt"), "name constraints");
}

#[test]
#[ignore = "needs openssl"]
fn user_name_is_the_undecoded_first_common_name() {
    let pki = Pki::new();
    for (subject, string_types, expected) in [
        ("/CN=ada/CN=Users", "utf8only", b"ada".as_slice()),
        ("/CN=ada", "MASK:0x4", b"ada".as_slice()),
        ("/CN=zoë", "MASK:0x4", b"zo\xeb".as_slice()),
        ("/CN=ada", "MASK:0x800", b"\0a\0d\0a".as_slice()),
    ] {
        let config = format!("[req]\ndistinguished_name=names\nstring_mask={string_types}\n[names]\n");
        std::fs::write(pki.path("config"), config).expect("a file");
        pki.openssl(&format!("req -x509 -config config -key ca.key -utf8 -subj {subject} -out named.crt"));
        let certificate = Certificate::parse(&pki.read("named")).expect("it is well-formed");
        assert_eq!(certificate.user_name().as_deref(), Some(expected));
        assert_eq!(certificate.common_name().as_deref(), subject.split("/CN=").nth(1));
    }
}

#[test]
#[ignore = "needs openssl"]
fn pem_blocks_without_a_line_break_between_them_are_refused() {
    let pki = Pki::new();
    let pem = std::fs::read_to_string(pki.path("ca.crt")).expect("a file");
    std::fs::write(pki.path("joined.crt"), [pem.trim_end(), &pem].concat()).expect("a file");
    assert_refused(pki.admit("client", "joined.crt"), "joined.crt: two PEM blocks share a line");
}

#[test]
#[ignore = "needs openssl"]
fn damaged_certificate_is_refused_without_a_panic() {
    let pki = Pki::new();
    let limits = "nameConstraints=permitted;DNS:acme.test\nkeyUsage=digitalSignature\nnsCertType=client";
    pki.issue("leaf", "ca", &format!("{LEAF}\n{limits}\nauthorityKeyIdentifier=keyid,issuer:always"));
    let authorities = Authorities::new(files::authorities(&pki.path("ca.crt")).expect("CAs"));
    let now = UnixTime::since_unix_epoch(Duration::from_millis(RealClock.wall().0));
    let accepts = |der: &[u8]| authorities.verify(&der.into(), &[], Client, now).is_ok();
    let sound = pki.read("leaf");
    assert!(accepts(&sound));
    for at in 0..sound.len() {
        assert!(!accepts(&sound[..at]), "cut at {at}");
        for mask in [0x01, 0x80] {
            let mut damaged = sound.to_vec();
            damaged[at] ^= mask;
            assert!(!accepts(&damaged), "byte {at} ^ {mask:#x}");
        }
    }
}
