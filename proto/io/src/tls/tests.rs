//! Handshakes in memory, with certificates that the `openssl` program makes.

use super::stream::Encrypted;
use super::{ClientAuth, ClientOptions, Connector, Settings, Tls};
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

const CA: &str = "basicConstraints=critical,CA:TRUE";
const LEAF: &str = "basicConstraints=CA:FALSE\nsubjectAltName=IP:127.0.0.1";
const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";

/// A directory of certificates. It starts with `ca`, and with `server` and `client`, which `ca` has signed.
struct Pki(TempDir);

impl Pki {
    fn new() -> Option<Self> {
        if !capstan_testkit::skip::require(&["openssl"]) {
            return None;
        }
        let pki = Self(TempDir::new().expect("a directory"));
        pki.issue("ca", "ca", CA);
        pki.issue("server", "ca", LEAF);
        pki.issue("client", "ca", LEAF);
        Some(pki)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn openssl(&self, line: &str) {
        let output = Command::new("openssl").args(line.split_whitespace()).current_dir(&self.0).output();
        let output = output.expect("openssl runs");
        assert!(output.status.success(), "openssl {line}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn issue(&self, name: &str, signer: &str, extensions: &str) {
        self.issue_with(name, signer, extensions, P256, "");
    }

    /// Writes `NAME.key` and `NAME.crt`. `key` is the argument of `-newkey`, and `flags` are those of the signing command.
    fn issue_with(&self, name: &str, signer: &str, extensions: &str, key: &str, flags: &str) {
        std::fs::write(self.path("extensions"), extensions).expect("a file");
        let extensions = if extensions.is_empty() { "" } else { "-extfile extensions" };
        self.openssl(&format!(
            "req -new -nodes -newkey {key} -keyout {name}.key -subj /CN={name} -out request"
        ));
        let signer = if signer == name {
            format!("-signkey {name}.key")
        } else {
            format!("-CA {signer}.crt -CAkey {signer}.key -CAcreateserial")
        };
        self.openssl(&format!("x509 -req -in request {signer} {flags} {extensions} -out {name}.crt"));
    }

    fn concatenate(&self, target: &str, sources: &[&str]) {
        let parts = sources.iter().map(|name| std::fs::read(self.path(name)).expect("a file"));
        std::fs::write(self.path(target), parts.collect::<Vec<_>>().concat()).expect("a file");
    }

    fn settings(&self, server: &str, ca: &str) -> Settings {
        let [cert, key] = ["crt", "key"].map(|kind| Some(self.path(&format!("{server}.{kind}"))));
        Settings { cert, key, authorities: vec![self.path(ca)], ..Settings::default() }
    }

    fn options(&self, client: &str, ca: &str) -> ClientOptions {
        let [cert, key] = ["crt", "key"].map(|kind| Some(self.path(&format!("{client}.{kind}"))));
        ClientOptions { cert, key, ca: Some(self.path(ca)), ..ClientOptions::default() }
    }

    /// Connects as `client` to a server that trusts `ca`.
    fn admit(&self, client: &str, ca: &str) -> Result<(), String> {
        handshake(self.settings("server", ca), &self.options(client, "ca.crt"))
    }

    /// Connects as a client whose certificate `signer` has signed to a server that trusts `ca`.
    fn admit_signed_by(&self, signer: &str, ca: &str) -> Result<(), String> {
        self.issue("guest", signer, LEAF);
        self.admit("guest", ca)
    }
}

/// Returns the client's error, or else the server's.
fn handshake(settings: Settings, options: &ClientOptions) -> Result<(), String> {
    let server = Tls::load(settings).map_err(|error| error.to_string())?;
    let client = Connector::new(options).map_err(|error| error.to_string())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (near, far) = tokio::io::duplex(1 << 16);
    let (connected, accepted) = runtime.block_on(async {
        tokio::join!(
            client.secure("127.0.0.1:6379", near),
            server.accept_peer(Encrypted::buffered(Box::new(far)))
        )
    });
    connected.and(accepted).map(drop).map_err(|error| error.to_string())
}

#[track_caller]
fn assert_refused(result: Result<(), String>, reason: &str) {
    let error = result.expect_err("the handshake fails");
    assert!(error.contains(reason), "no '{reason}' in: {error}");
}

#[test]
fn only_a_valid_ca_vouches_for_others() {
    let Some(pki) = Pki::new() else { return };
    assert_eq!(pki.admit_signed_by("ca", "ca.crt"), Ok(()));
    assert_refused(pki.admit_signed_by("client", "client.crt"), "client.crt that is not a CA");
    for (extensions, flags, reason) in [
        (LEAF, "", "is not a CA"),
        ("subjectAltName=DNS:signer", "", "is not a CA"),
        ("basicConstraints=CA:TRUE\nkeyUsage=digitalSignature", "", "is not a CA"),
        ("basicConstraints=CA:TRUE\nextendedKeyUsage=serverAuth", "", "is not meant for this side"),
        (CA, "-days -1", "signer.crt that has expired"),
    ] {
        pki.issue_with("signer", "signer", extensions, P256, flags);
        assert_refused(pki.admit_signed_by("signer", "signer.crt"), reason);
        pki.issue("bare", "signer", "");
        assert_refused(pki.admit("bare", "signer.crt"), reason);
        assert_refused(
            handshake(pki.settings("guest", "ca.crt"), &pki.options("client", "ca.crt")),
            "not signed by a trusted CA",
        );
    }
    pki.issue("pinned", "pinned", LEAF);
    assert_eq!(pki.admit("pinned", "pinned.crt"), Ok(()));
}

#[test]
fn the_limits_of_a_root_apply_to_its_listed_intermediate() {
    let Some(pki) = Pki::new() else { return };
    for (extensions, flags, reason) in [
        (CA, "-days -1", "has expired"),
        ("basicConstraints=CA:TRUE,pathlen:0", "", "pathlen"),
        ("basicConstraints=CA:TRUE\nnameConstraints=permitted;IP:10.0.0.0/255.0.0.0", "", "name constraints"),
    ] {
        pki.issue_with("root", "root", extensions, P256, flags);
        pki.issue("middle", "root", CA);
        pki.concatenate("both.crt", &["middle.crt", "root.crt"]);
        assert_refused(pki.admit_signed_by("middle", "both.crt"), reason);
        assert_eq!(pki.admit("guest", "middle.crt"), Ok(()));
    }
}

#[test]
fn a_common_name_does_not_escape_name_constraints() {
    let Some(pki) = Pki::new() else { return };
    pki.issue("dev", "dev", "basicConstraints=CA:TRUE\nnameConstraints=permitted;DNS:dev.example");
    pki.issue("admin.prod.example", "dev", "basicConstraints=CA:FALSE");
    assert_refused(pki.admit("admin.prod.example", "dev.crt"), "its CA is restricted to certain names");
    pki.issue("app.dev.example", "dev", "subjectAltName=DNS:app.dev.example");
    assert_eq!(pki.admit("app.dev.example", "dev.crt"), Ok(()));
    pki.issue("alice", "dev", "basicConstraints=CA:FALSE");
    assert_eq!(pki.admit("alice", "dev.crt"), Ok(()));
}

#[test]
fn a_client_certificate_must_be_meant_for_clients() {
    let Some(pki) = Pki::new() else { return };
    for usage in ["keyUsage=keyEncipherment", "basicConstraints=CA:TRUE\nkeyUsage=keyCertSign"] {
        pki.issue("guest", "ca", usage);
        assert_refused(pki.admit("guest", "ca.crt"), "without digitalSignature");
    }
    pki.issue("pinned", "pinned", "extendedKeyUsage=serverAuth");
    assert!(pki.admit("pinned", "pinned.crt").is_err());

    pki.issue("middle", "ca", CA);
    pki.openssl("x509 -in middle.crt -addtrust serverAuth -trustout -out for-servers.crt");
    pki.concatenate("both.crt", &["ca.crt", "for-servers.crt"]);
    assert_refused(pki.admit_signed_by("middle", "both.crt"), "an intermediate CA that may not sign it");
}

#[test]
fn a_directory_does_not_trust_retired_files() {
    let Some(pki) = Pki::new() else { return };
    pki.issue("old", "old", CA);
    std::fs::create_dir(pki.path("dir")).expect("a directory");
    pki.concatenate("dir/ca.crt", &["ca.crt"]);
    pki.concatenate("dir/ca.crt.old", &["old.crt"]);
    assert_eq!(pki.admit("client", "dir"), Ok(()));
    assert_refused(pki.admit_signed_by("old", "dir"), "not signed by a trusted CA");
    pki.openssl("rehash dir");
    pki.concatenate("dir/unhashed.crt", &["old.crt"]);
    assert_eq!(pki.admit("client", "dir"), Ok(()));
    assert_refused(pki.admit("guest", "dir"), "not signed by a trusted CA");
}

#[test]
fn unusual_certificates_work_only_with_the_signature_of_the_ca() {
    let Some(pki) = Pki::new() else { return };
    let Some(other) = Pki::new() else { return };
    pki.concatenate("namesake.crt", &[&other.path("ca.crt").display().to_string()]);
    for extensions in ["", CA, "certificatePolicies=critical,1.2.3.4"] {
        pki.issue("unusual", "ca", extensions);
        for protocols in ["TLSv1.2", "TLSv1.3"] {
            let settings = Settings { protocols: protocols.into(), ..pki.settings("server", "ca.crt") };
            assert_eq!(handshake(settings, &pki.options("unusual", "ca.crt")), Ok(()), "{extensions}");
        }
        assert_refused(pki.admit("unusual", "namesake.crt"), "not signed by a trusted CA");
    }
    pki.issue("unusual", "ca", "1.2.3.4=critical,ASN1:NULL");
    assert_refused(pki.admit("unusual", "ca.crt"), "unsupported critical extension");
}

#[test]
fn every_nist_curve_signs_with_every_digest() {
    let Some(pki) = Pki::new() else { return };
    for curve in ["P-256", "P-384", "P-521"] {
        let key = format!("ec -pkeyopt ec_paramgen_curve:{curve}");
        for digest in ["-sha256", "-sha384", "-sha512"] {
            pki.issue_with("root", "root", CA, &key, "");
            pki.issue_with("guest", "root", LEAF, P256, digest);
            assert_eq!(pki.admit("guest", "root.crt"), Ok(()), "{curve} {digest}");
            pki.issue_with("root", "root", CA, &key, "");
            assert_refused(pki.admit("guest", "root.crt"), "not signed by a trusted CA");
        }
    }
}

#[test]
fn an_unsupported_signature_is_reported_with_the_file_and_the_remedy() {
    let Some(pki) = Pki::new() else { return };
    pki.issue_with("root", "root", CA, "rsa:2048", "");
    let pss = |salt: &str| format!("-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:{salt}");
    pki.issue_with("guest", "root", LEAF, P256, &pss("max"));
    assert_refused(pki.admit("guest", "root.crt"), "rsa_pss_saltlen:digest");
    let settings = pki.settings("guest", "root.crt");
    let loaded = Tls::load(settings.clone()).map(drop).map_err(|error| error.to_string());
    assert_refused(loaded, "guest.crt: the certificate has a signature that cannot be verified");
    Tls::load(Settings { client_auth: ClientAuth::No, ..settings }).expect("no certificate is verified");
    pki.issue_with("guest", "root", LEAF, P256, &pss("digest"));
    assert_eq!(pki.admit("guest", "root.crt"), Ok(()));
}

#[test]
fn files_work_in_the_forms_that_openssl_reads() {
    let Some(pki) = Pki::new() else { return };
    for curve in ["P-256", "P-384"] {
        pki.issue_with("client", "ca", LEAF, &format!("ec -pkeyopt ec_paramgen_curve:{curve}"), "");
        pki.openssl("ec -in client.key -no_public -out bare.key");
        pki.concatenate("client.key", &["bare.key"]);
        assert_eq!(pki.admit("client", "ca.crt"), Ok(()));
        pki.openssl("pkcs8 -topk8 -nocrypt -in bare.key -out client.key");
        assert_eq!(pki.admit("client", "ca.crt"), Ok(()));
    }
    std::fs::write(pki.path("mark"), "\u{feff}").expect("a file");
    pki.concatenate("marked.crt", &["mark", "server.crt", "mark", "ca.crt"]);
    assert_eq!(pki.admit("client", "marked.crt"), Ok(()));
    for (flags, is_trusted) in [
        ("", true),
        ("-addtrust clientAuth", true),
        ("-addtrust serverAuth", false),
        ("-addreject clientAuth", false),
    ] {
        pki.openssl(&format!("x509 -in ca.crt -trustout {flags} -out trusted.crt"));
        assert_eq!(pki.admit("client", "trusted.crt").is_ok(), is_trusted, "{flags}");
    }
}

#[test]
fn both_sides_complete_their_chain_from_the_ca_file() {
    let Some(pki) = Pki::new() else { return };
    pki.issue("middle", "ca", CA);
    pki.issue("leaf", "middle", LEAF);
    pki.concatenate("both.crt", &["ca.crt", "middle.crt"]);
    assert_eq!(handshake(pki.settings("leaf", "both.crt"), &pki.options("client", "ca.crt")), Ok(()));
    assert_eq!(handshake(pki.settings("server", "ca.crt"), &pki.options("leaf", "both.crt")), Ok(()));
    assert_eq!(pki.admit("leaf", "both.crt"), Ok(()));
    assert_refused(pki.admit("leaf", "ca.crt"), "not signed by a trusted CA");
}

#[test]
fn the_common_name_counts_only_without_alternative_names() {
    let Some(pki) = Pki::new() else { return };
    let connect = |server: &str, name: Option<&str>| {
        let options = ClientOptions { server_name: name.map(Into::into), ..pki.options("client", "ca.crt") };
        handshake(pki.settings(server, "ca.crt"), &options)
    };
    for (name, extensions) in [("cache", ""), ("cache", "keyUsage=digitalSignature"), ("cache@home", "")] {
        pki.issue(name, "ca", extensions);
        assert_eq!(connect(name, Some(name)), Ok(()));
        assert_refused(connect(name, None), &format!("--sni \"{name}\""));
        assert_refused(connect(name, Some("other")), "is not valid for the name other");
    }
    assert_refused(connect("server", Some("server")), "is not valid for the name server");
    pki.issue("ca", "ca", "basicConstraints=CA:TRUE\nnameConstraints=permitted;DNS:example.com");
    pki.issue("cache", "ca", "keyUsage=digitalSignature");
    assert_refused(connect("cache", Some("cache")), "is not valid for the name cache");
}
