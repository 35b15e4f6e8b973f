//! `capstan certs`: generates a CA with a matching server certificate and client certificate. It never
//! overwrites a file.

use crate::args::CertsArgs;
use crate::args::access::{CLIENT_NAME, SERVER_NAME};
use crate::output::{self, Ended};
use capstan_io::tls::common_name;
use capstan_proto::env::{Env, UnixMs};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

pub(crate) const CA_CERT: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
pub(crate) const SERVER_CERT: &str = "server.crt";
pub(crate) const SERVER_KEY: &str = "server.key";
pub(crate) const CLIENT_CERT: &str = "client.crt";
pub(crate) const CLIENT_KEY: &str = "client.key";
const ADMIN_CERT: &str = "admin.crt";
const ADMIN_KEY: &str = "admin.key";

/// The names for which the server certificate is always valid.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
const CA_DAYS: u16 = 3650;
const DAY: Duration = Duration::from_secs(86_400);

/// Writes the files and prints how to use them.
pub(crate) fn run(args: &CertsArgs) -> Ended {
    let names = match make(args, Env::real().clock.wall()) {
        Ok(names) => names,
        Err(why) => return Ended::refused(why),
    };
    let at = |name| capstan_proto::shell::word(args.dir.join(name).display());
    let (ca, cert, key) = (at(CA_CERT), at(SERVER_CERT), at(SERVER_KEY));
    output::verbatim(format!(
        "wrote {} to {}, valid for {} days",
        names.join(", "),
        args.dir.display(),
        args.days
    ));
    if let Some(name) = &args.admin {
        let (cert, key) = (at(ADMIN_CERT), at(ADMIN_KEY));
        output::verbatim(format!(
            "  an owner runs:  capstan access grant-cert {} --role ROLE",
            capstan_proto::shell::word(name)
        ));
        output::verbatim(format!(
            "  subcommands:    --tls-cert-file {cert} --tls-key-file {key} --tls-ca-cert-file {ca}"
        ));
        return Ended::Success;
    }
    output::verbatim(format!(
        "  servers:  --tls-cert-file {cert} --tls-key-file {key} --tls-ca-cert-file {ca}"
    ));
    output::verbatim(format!(
        "  clients:  redis-cli --tls --cacert {ca} --cert {} --key {}",
        at(CLIENT_CERT),
        at(CLIENT_KEY)
    ));
    if args.ca.is_none() {
        output::verbatim(format!(
            "  keep {} off the servers: whoever has it can make more certificates",
            at(CA_KEY)
        ));
    }
    Ended::Success
}

/// Generates certificates for a cluster on this machine, unless `dir` exists. The caller must hold the lock
/// on its parent directory.
pub(crate) fn make_for_dev(dir: &Path, now: UnixMs) -> Result<(), String> {
    if dir.exists() {
        return Ok(());
    }
    // Write to a temporary directory and rename it, so that a crash never leaves a partial set.
    let fresh = dir.with_extension("new");
    let _ = std::fs::remove_dir_all(&fresh);
    make(&CertsArgs { dir: fresh.clone(), host: Vec::new(), days: CA_DAYS, ca: None, admin: None }, now)?;
    std::fs::rename(&fresh, dir).map_err(|why| format!("{}: {why}", dir.display()))
}

/// Writes the files and returns their names.
fn make(args: &CertsArgs, now: UnixMs) -> Result<Vec<&'static str>, String> {
    let files = contents(args, now)?;
    let failed = |path: &Path, why: io::Error| format!("{}: {why}", path.display());
    if let Some(path) =
        files.iter().map(|(name, _)| args.dir.join(name)).find(|it| it.symlink_metadata().is_ok())
    {
        return Err(format!("{} exists, and nothing was written: choose another directory", path.display()));
    }
    std::fs::create_dir_all(&args.dir).map_err(|why| failed(&args.dir, why))?;
    for (name, text) in &files {
        let (path, mode) = (args.dir.join(name), if name.ends_with(".key") { 0o600 } else { 0o644 });
        let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&path);
        let written =
            file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
        written.map_err(|why| failed(&path, why))?;
    }
    Ok(files.into_iter().map(|(name, _)| name).collect())
}

/// Generates the name and PEM text of each file.
fn contents(args: &CertsArgs, now: UnixMs) -> Result<Vec<(&'static str, String)>, String> {
    let failed = |why: rcgen::Error| format!("the certificates cannot be made: {why}");
    let new_key = || KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed);
    let (ca_key, ca_cert) = match &args.ca {
        Some(dir) => read_ca(dir).map(|(key, cert)| (key, Some(cert)))?,
        None => (new_key()?, None),
    };
    // The CA's name is derived from its key, so that the key alone is enough to sign later, and different CAs
    // get different names.
    let name = format!("Capstan CA {:08x}", crc32c::crc32c(ca_key.public_key_raw()));
    let mut ca = params(&name, Vec::new(), now, args.days.max(CA_DAYS)).map_err(failed)?;
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let mut files = match ca_cert {
        Some(cert) if common_name(&cert).as_ref() == Some(&name) => vec![(CA_CERT, cert)],
        Some(_) => {
            return Err(format!("--ca: {CA_CERT} and {CA_KEY} are not a pair that `capstan certs` has made"));
        }
        None => {
            vec![(CA_CERT, ca.self_signed(&ca_key).map_err(failed)?.pem()), (CA_KEY, ca_key.serialize_pem())]
        }
    };
    let issuer = Issuer::new(ca, ca_key);
    let hosts = args.host.iter().map(ToString::to_string).filter(|host| !LOOPBACK.contains(&host.as_str()));
    let hosts = LOOPBACK.map(str::to_owned).into_iter().chain(hosts).collect();
    let both = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let client = |name, files| (name, Vec::new(), vec![ExtendedKeyUsagePurpose::ClientAuth], files);
    let leaves = match args.admin.as_deref() {
        Some(name) => vec![client(name, [ADMIN_CERT, ADMIN_KEY])],
        None => vec![
            (SERVER_NAME, hosts, both, [SERVER_CERT, SERVER_KEY]),
            client(CLIENT_NAME, [CLIENT_CERT, CLIENT_KEY]),
        ],
    };
    for (name, hosts, purposes, [cert_file, key_file]) in leaves {
        let (mut leaf, key) = (params(name, hosts, now, args.days).map_err(failed)?, new_key()?);
        leaf.is_ca = IsCa::ExplicitNoCa;
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        leaf.extended_key_usages = purposes;
        // Python's default TLS context refuses a certificate without this extension.
        leaf.use_authority_key_identifier_extension = true;
        files.push((cert_file, leaf.signed_by(&key, &issuer).map_err(failed)?.pem()));
        files.push((key_file, key.serialize_pem()));
    }
    Ok(files)
}

/// Returns the parameters of a certificate that is valid from one day before `now`, to tolerate clocks that
/// are behind.
fn params(name: &str, hosts: Vec<String>, now: UnixMs, days: u16) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(now.0 / 1000);
    (params.not_before, params.not_after) = (now - DAY, now + DAY * u32::from(days));
    Ok(params)
}

fn read_ca(dir: &Path) -> Result<(KeyPair, String), String> {
    let read = |name| {
        std::fs::read_to_string(dir.join(name)).map_err(|why| format!("{}: {why}", dir.join(name).display()))
    };
    let key = KeyPair::from_pem(&read(CA_KEY)?);
    let key =
        key.map_err(|_| format!("{}: it contains no usable private key", dir.join(CA_KEY).display()))?;
    Ok((key, read(CA_CERT)?))
}
