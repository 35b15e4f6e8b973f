//! Reads certificates and keys from PEM files, and notices when the files change. These calls block.

use super::errors::TlsError;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{Decode, Encode, Tag, Tagged};
use x509_cert::{Certificate, Version};

/// A larger file is not a PEM file. A system's bundle of CAs has about 200 KB.
const FILE_MAX: u64 = 4 << 20;
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let about = std::fs::metadata(path).map_err(|why| TlsError::file(path, why))?;
    if !about.is_file() || about.len() > FILE_MAX {
        return Err(TlsError::file(path, format!("not a regular file of at most {FILE_MAX} bytes")));
    }
    std::fs::read(path).map_err(|why| TlsError::file(path, why))
}

/// The certificates of a file; at least one.
fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    match CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => {
            Err(TlsError::file(path, "it contains no certificate in PEM format"))
        }
        Ok(found) => Ok(found),
        Err(_) => Err(TlsError::file(path, "its PEM format is damaged or incomplete")),
    }
}

/// The certificates of a file, or of all files in a directory.
pub(super) fn authorities(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    if !path.is_dir() {
        return certificates(path);
    }
    let mut found: Vec<_> =
        entries(path).iter().filter_map(|file| certificates(file).ok()).flatten().collect();
    // OpenSSL's directories hold each certificate under two names.
    found.sort_by(|a, b| a[..].cmp(&b[..]));
    found.dedup();
    if found.is_empty() {
        return Err(TlsError::file(path, "no file in this directory contains a certificate in PEM format"));
    }
    Ok(found)
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let listed = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<_> = listed.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// A chain of certificates with the key of its first one.
pub(super) fn identity(cert: &Path, key: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
    let (chain, text) = (certificates(cert)?, read(key)?);
    if String::from_utf8_lossy(&text).lines().any(|line| line.contains("ENCRYPTED") && line.contains('-')) {
        let why = "encrypted keys are not supported: decrypt it with `openssl pkey`, into a file of mode 600";
        return Err(TlsError::file(key, why));
    }
    let private = PrivateKeyDer::from_pem_slice(&text)
        .map_err(|_| TlsError::file(key, "it contains no private key in PEM format"))?;
    let private = provider.key_provider.load_private_key(private).map_err(|_| {
        TlsError::file(key, "unsupported key: use RSA of 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519")
    })?;
    let identity = CertifiedKey::new(chain, private);
    let matches = match identity.cert.first().and_then(|leaf| version_1(leaf)) {
        Some(leaf) => {
            let named = leaf.tbs_certificate.subject_public_key_info.to_der().ok();
            identity.key.public_key().map(|public| public.to_vec()) == named
        }
        None => match identity.keys_match() {
            Ok(()) => true,
            Err(rustls::Error::InconsistentKeys(_)) => false,
            Err(why) => {
                return Err(TlsError::file(cert, format!("the certificate cannot be parsed ({why})")));
            }
        },
    };
    if !matches {
        return Err(TlsError::KeyMismatch { cert: cert.to_owned(), key: key.to_owned() });
    }
    Ok(identity)
}

/// The parsed certificate, if it is of X.509 version 1, which rustls does not read.
pub(super) fn version_1(der: &[u8]) -> Option<Certificate> {
    let parsed = Certificate::from_der(der).ok()?;
    let content = &parsed.tbs_certificate;
    (content.version == Version::V1 && content.extensions.is_none()).then_some(parsed)
}

/// When the first certificate of a chain expires, or the CA that signed the chain; in milliseconds since 1970.
pub(super) fn expiry(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Option<u64> {
    let parse = |der: &CertificateDer<'_>| Certificate::from_der(der).ok().map(|it| it.tbs_certificate);
    let end = |it: &x509_cert::TbsCertificate| it.validity.not_after.to_unix_duration().as_secs() * 1000;
    let chain: Vec<_> = chain.iter().filter_map(parse).collect();
    let issuer = &chain.last()?.issuer;
    let signers = authorities.iter().filter_map(parse).filter(|ca| ca.subject == *issuer);
    chain.iter().map(end).chain(signers.map(|ca| end(&ca)).max()).min()
}

/// The common name in the subject of the first certificate of a PEM text.
#[must_use]
pub fn common_name(pem: &str) -> Option<String> {
    name_of(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)
}

/// The common name in the subject of a certificate, if it has exactly one.
pub(super) fn name_of(der: &[u8]) -> Option<String> {
    let subject = Certificate::from_der(der).ok()?.tbs_certificate.subject;
    let attributes = subject.0.iter().flat_map(|part| part.0.iter());
    let names = Vec::from_iter(attributes.filter(|attribute| attribute.oid == COMMON_NAME));
    let [name] = &names[..] else { return None };
    let is_text = matches!(name.value.tag(), Tag::Utf8String | Tag::PrintableString | Tag::Ia5String);
    String::from_utf8(name.value.value().to_vec()).ok().filter(|_| is_text)
}

/// What differs once a file has been written or replaced, also behind a symbolic link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stamp(Vec<Option<(u64, u64, i64, i64)>>);

impl Stamp {
    /// Of these files, and of the files in those that are directories.
    pub(super) fn of<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Self {
        let files = paths.flat_map(|path| if path.is_dir() { entries(path) } else { vec![path.clone()] });
        let about = files.map(|file| std::fs::metadata(file).ok());
        Self(about.map(|it| it.map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()))).collect())
    }
}
