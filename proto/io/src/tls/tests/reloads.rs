//! Tests of which certificates may replace those in use.

use super::{CA, LEAF, P256, Pki, assert_refused};
use crate::tls::{Settings, Tls};

fn for_cluster(pki: &Pki, server: &str, ca: &str) -> Settings {
    Settings { for_cluster: true, ..pki.settings(server, ca) }
}

fn replace(tls: &Tls, settings: Settings) -> Result<(), String> {
    tls.replace(settings).map_err(|error| error.to_string())
}

#[test]
#[ignore = "needs openssl"]
fn certificate_that_peers_would_refuse_starts_but_replaces_no_working_one() {
    let pki = Pki::new();
    pki.issue("other", "other", CA);
    let working = Tls::load(for_cluster(&pki, "server", "ca.crt")).expect("valid files");
    for (signer, extensions, flags, reason) in [
        ("ca", LEAF, "-days -1", "next.crt: the certificate has expired"),
        ("other", LEAF, "", "is not signed by a CA in the CA file"),
        ("ca", "extendedKeyUsage=serverAuth", "", "or set tls-client-cert-file"),
        ("ca", "extendedKeyUsage=clientAuth", "", "lacks the extended key usage serverAuth"),
    ] {
        pki.issue_with("next", signer, extensions, P256, flags);
        let next = for_cluster(&pki, "next", "ca.crt");
        assert_refused(replace(&working, next.clone()), reason);
        assert_refused(working.check_replacement(&next).map_err(|error| error.to_string()), reason);
        let broken = Tls::load(next.clone()).expect("a start takes it");
        assert_eq!(replace(&broken, next), Ok(()));
    }
    let named = Settings { peer_name: "capstan.internal".into(), ..for_cluster(&pki, "server", "ca.crt") };
    assert_refused(replace(&working, named), "is not valid for the name capstan.internal");
    assert_eq!(
        replace(&working, for_cluster(&pki, "server", "other.crt")),
        Ok(()),
        "a CA can always be removed"
    );
    pki.issue_with("next", "other", LEAF, P256, "-days -1");
    assert_refused(replace(&working, for_cluster(&pki, "next", "other.crt")), "the certificate has expired");
}

#[test]
#[ignore = "needs openssl"]
fn intermediate_ca_can_be_removed_from_the_ca_file() {
    let pki = Pki::new();
    pki.issue("middle", "ca", CA);
    pki.issue("leaf", "middle", LEAF);
    let mut settings = for_cluster(&pki, "leaf", "ca.crt");
    let without_middle = settings.clone();
    settings.authorities.extend(for_cluster(&pki, "leaf", "middle.crt").authorities);
    assert_eq!(replace(&Tls::load(settings).expect("valid files"), without_middle), Ok(()));
}

#[test]
#[ignore = "needs openssl"]
fn certificate_for_clients_only_needs_neither_client_auth_nor_a_listed_ca() {
    let pki = Pki::new();
    pki.issue("public", "public", CA);
    pki.issue("next", "public", "extendedKeyUsage=serverAuth");
    pki.issue_with("expired", "ca", LEAF, P256, "-days -1");
    let tls = Tls::load(pki.settings("server", "ca.crt")).expect("valid files");
    assert_eq!(replace(&tls, pki.settings("next", "ca.crt")), Ok(()));
    assert_refused(replace(&tls, pki.settings("expired", "ca.crt")), "has expired");
}

#[test]
#[ignore = "needs openssl"]
fn ca_changes_in_three_steps_and_an_early_certificate_waits_for_its_ca() {
    let pki = Pki::new();
    pki.issue("new", "new", CA);
    pki.issue("next", "new", LEAF);
    pki.concatenate("trusted.crt", &["ca.crt"]);
    let tls = Tls::load(for_cluster(&pki, "server", "trusted.crt")).expect("valid files");
    let error_after = |file: &str, sources: &[&str]| {
        pki.concatenate(file, sources);
        tls.reload_if_changed();
        tls.reload_error()
    };
    pki.concatenate("server.key", &["next.key"]);
    assert!(error_after("server.crt", &["next.crt"]).contains("first add its CA"));
    assert_eq!(error_after("trusted.crt", &["ca.crt", "new.crt"]), "");
    assert_eq!(error_after("trusted.crt", &["new.crt"]), "");
    assert!(error_after("trusted.crt", &["ca.crt"]).contains("not signed by a CA"), "its own CA is gone");
    assert!(tls.check_replacement(&for_cluster(&pki, "server", "trusted.crt")).is_err());
    assert_eq!(error_after("trusted.crt", &["new.crt"]), "");
}
