//! Reads certificates and keys from PEM files, and notices when the files change. These calls block.

use super::chain::Purpose;
use super::errors::TlsError;
use super::x509::Certificate;
use p256::pkcs8::DecodePrivateKey;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{self, AnyRef, Decode, Reader, SliceReader, Tag, TagNumber, Tagged};

/// The module's path in release 0.2.0, which operators' log filters may name.
const LOG_TARGET: &str = "capstan_proto::tls::files";

/// The maximum size of a PEM file. A system's CA bundle is about 200 KB.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The file extensions that are read in a CA directory, unless the directory has the hashed names of
/// `openssl rehash`.
const CA_EXTENSIONS: [&str; 4] = ["crt", "pem", "cer", "cert"];

/// A certificate of the CA file or directory.
#[derive(Debug, Clone)]
pub(super) struct CaEntry {
    pub(super) certificate: Certificate,
    pub(super) file: PathBuf,
    trust: TrustSettings,
}

impl CaEntry {
    /// Returns whether the trust settings, if there are any, allow `purpose`.
    pub(super) fn is_trusted_for(&self, purpose: Purpose) -> bool {
        !includes(&self.trust.rejected, purpose)
            && self.trust.trusted.as_ref().is_none_or(|usages| includes(usages, purpose))
    }

    pub(super) fn is_explicitly_trusted_for(&self, purpose: Purpose) -> bool {
        self.trust.trusted.is_some() && self.is_trusted_for(purpose)
    }
}

/// Returns whether a list of trust settings includes `purpose`.
fn includes(usages: &[ObjectIdentifier], purpose: Purpose) -> bool {
    const ANY_PURPOSE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");
    usages.iter().any(|usage| *usage == ANY_PURPOSE || usage.as_bytes() == purpose.id())
}

/// The purposes that OpenSSL stores after the certificate in a `TRUSTED CERTIFICATE` block.
#[derive(Debug, Clone, Default)]
struct TrustSettings {
    /// `None` means every purpose.
    trusted: Option<Vec<ObjectIdentifier>>,
    rejected: Vec<ObjectIdentifier>,
}

/// Splits the content of a PEM block into the certificate and its trust settings.
fn split_block(block: &[u8]) -> der::Result<(CertificateDer<'static>, TrustSettings)> {
    fn elements<'a, T: Decode<'a, Error = der::Error>>(sequence: AnyRef<'a>) -> der::Result<Vec<T>> {
        let mut reader = SliceReader::new(sequence.value())?;
        std::iter::from_fn(|| (!reader.is_finished()).then(|| reader.decode())).collect()
    }
    let mut reader = SliceReader::new(block)?;
    let (certificate, mut settings) = (reader.tlv_bytes()?.to_vec(), TrustSettings::default());
    if !reader.is_finished() {
        for field in elements::<AnyRef<'_>>(reader.decode()?)? {
            match field.tag() {
                Tag::Sequence => settings.trusted = Some(elements(field)?),
                Tag::ContextSpecific { number: TagNumber(0), .. } => settings.rejected = elements(field)?,
                _ => {}
            }
        }
    }
    Ok((certificate.into(), settings))
}

/// Reads a text file and removes all byte order marks. PEM files are often concatenated, so a mark can also
/// occur in the middle.
fn read(path: &Path) -> Result<String, TlsError> {
    let about = std::fs::metadata(path).map_err(|why| TlsError::file(path, why))?;
    if !about.is_file() || about.len() > FILE_BYTES_MAX {
        return Err(TlsError::file(path, format!("not a regular file of at most {FILE_BYTES_MAX} bytes")));
    }
    let bytes = std::fs::read(path).map_err(|why| TlsError::file(path, why))?;
    Ok(String::from_utf8_lossy(&bytes).replace('\u{feff}', ""))
}

/// Returns the certificates in a file, or an error if it has none.
fn certificates(path: &Path) -> Result<Vec<(CertificateDer<'static>, TrustSettings)>, TlsError> {
    let text = read(path)?
        .replace(" TRUSTED CERTIFICATE-", " CERTIFICATE-")
        .replace(" X509 CERTIFICATE-", " CERTIFICATE-");
    // The PEM parser would skip the second block without an error.
    if text.split(['\n', '\r']).any(|line| line.starts_with("-----END ") && line.contains("-----BEGIN ")) {
        return Err(TlsError::file(path, "two PEM blocks share a line: add a line break before -----BEGIN"));
    }
    let blocks = CertificateDer::pem_slice_iter(text.as_bytes()).map(|block| split_block(&block.ok()?).ok());
    match blocks.collect::<Option<Vec<_>>>() {
        Some(found) if found.is_empty() => {
            Err(TlsError::file(path, "it contains no certificate in PEM format"))
        }
        Some(found) => Ok(found),
        None => Err(TlsError::file(path, "its PEM format is damaged or incomplete")),
    }
}

fn ca_file(path: &Path) -> Result<Vec<CaEntry>, TlsError> {
    let found = Vec::from_iter(certificates(path)?.into_iter().filter_map(|(der, trust)| {
        Some(CaEntry { certificate: Certificate::parse(&der)?, file: path.to_owned(), trust })
    }));
    if found.is_empty() {
        return Err(TlsError::file(path, "none of its certificates can be parsed"));
    }
    Ok(found)
}

/// Returns the certificates of a CA file or directory.
///
/// If a directory has the hashed names of `openssl rehash`, only those are trusted, as in OpenSSL. Otherwise
/// only files with one of [`CA_EXTENSIONS`] or no extension are, so that a copy such as `ca.crt.old` is not.
pub(super) fn authorities(path: &Path) -> Result<Vec<CaEntry>, TlsError> {
    if !path.is_dir() {
        return ca_file(path);
    }
    let files = entries(path);
    let (counts, remedy): (fn(&Path) -> bool, _) = if files.iter().any(|file| has_hashed_name(file)) {
        (has_hashed_name, "name it NAME.crt and run `openssl rehash` on the directory")
    } else {
        (has_certificate_name, "name it NAME.crt")
    };
    let (mut found, mut ignored) = (Vec::new(), Vec::new());
    for file in files {
        match (ca_file(&file), counts(&file)) {
            (Ok(listed), true) => found.extend(listed),
            (Ok(listed), false) => ignored.extend(listed),
            (Err(error), true) if file.extension().is_some() => {
                tracing::warn!(target: LOG_TARGET, %error, "this file in the CA directory is ignored");
            }
            (Err(_), _) => {}
        }
    }
    ignored.retain(|it| {
        it.certificate.is_ca() && found.iter().all(|used| used.certificate.der != it.certificate.der)
    });
    ignored.dedup_by(|a, b| a.file == b.file);
    for entry in ignored {
        tracing::warn!(target: LOG_TARGET, path = %entry.file.display(), "this file in the CA directory is ignored: to trust it, {remedy}");
    }
    if found.is_empty() {
        let why =
            format!("no CA file in this directory contains a certificate in PEM format: add one, {remedy}");
        return Err(TlsError::file(path, why));
    }
    Ok(found)
}

/// Returns whether the file has a name like `5ed36f99.0`, as `openssl rehash` creates.
fn has_hashed_name(file: &Path) -> bool {
    let parts = file.file_name().and_then(|name| name.to_str()?.split_once('.'));
    parts.is_some_and(|(hash, number)| {
        hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) && number.parse::<u32>().is_ok()
    })
}

fn has_certificate_name(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    !name.starts_with('.')
        && !name.ends_with('~')
        && file
            .extension()
            .is_none_or(|found| CA_EXTENSIONS.iter().any(|known| found.eq_ignore_ascii_case(known)))
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let listed = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<_> = listed.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Loads a certificate chain and the private key of its first certificate.
pub(super) fn identity(cert: &Path, key: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
    let chain = Vec::from_iter(certificates(cert)?.into_iter().map(|(der, _)| der));
    let text = read(key)?;
    if text.lines().any(|line| line.contains("ENCRYPTED") && line.contains('-')) {
        let why = "encrypted keys are not supported: decrypt it with `openssl pkey`, into a file of mode 600";
        return Err(TlsError::file(key, why));
    }
    let private = PrivateKeyDer::from_pem_slice(text.as_bytes())
        .map_err(|_| TlsError::file(key, "it contains no private key in PEM format"))?;
    let load = |private| provider.key_provider.load_private_key(private).ok();
    let private =
        load(private.clone_key()).or_else(|| load(with_public_point(&private)?)).ok_or_else(|| {
            TlsError::file(
                key,
                "unsupported key: use RSA of 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519",
            )
        })?;
    let leaf = chain.first().and_then(|der| Certificate::parse(der));
    let leaf = leaf.ok_or_else(|| TlsError::file(cert, "the certificate cannot be parsed"))?;
    if private.public_key().is_none_or(|public| public[..] != leaf.key_info[..]) {
        return Err(TlsError::KeyMismatch { cert: cert.to_owned(), key: key.to_owned() });
    }
    Ok(CertifiedKey::new(chain, private))
}

/// Encodes an ECDSA key again with its public point, which ring requires and Java's keytool leaves out.
fn with_public_point(key: &PrivateKeyDer<'_>) -> Option<PrivateKeyDer<'static>> {
    let der = key.secret_der();
    let encoded = match p256::SecretKey::from_pkcs8_der(der).or_else(|_| p256::SecretKey::from_sec1_der(der))
    {
        Ok(key) => key.to_sec1_der(),
        Err(_) => p384::SecretKey::from_pkcs8_der(der)
            .or_else(|_| p384::SecretKey::from_sec1_der(der))
            .ok()?
            .to_sec1_der(),
    };
    Some(PrivateKeyDer::Sec1(encoded.ok()?.to_vec().into()))
}

/// A fingerprint of file metadata. It changes when a file is written or replaced, even behind a symbolic
/// link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stamp(Vec<Option<(u64, u64, i64, i64)>>);

impl Stamp {
    /// Takes a fingerprint of the metadata of `paths`. For a directory, it covers the files inside.
    pub(super) fn of<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Self {
        let files = paths.flat_map(|path| if path.is_dir() { entries(path) } else { vec![path.clone()] });
        let about = files.map(|file| std::fs::metadata(file).ok());
        Self(about.map(|it| it.map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()))).collect())
    }
}
