//! The trusted CAs, and the validation of a chain against them.
//!
//! webpki builds and verifies the chain, but it trusts an anchor without looking at it. This module adds the
//! checks that OpenSSL makes: the anchor must be a CA, be valid now, and allow the purpose and the length of
//! the chain.

use super::adapter::{Adapter, Position};
use super::certificate::{Certificate, Purpose};
use super::errors::{UNSUPPORTED_SIGNATURE, refusal};
use super::files::CaEntry;
use super::signatures::{self, ALGORITHMS, has_signed};
use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use std::cell::Cell;
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

/// Maximum number of certificates in a chain that is completed from the CA file.
const CHAIN_LEN_MAX: usize = 8;

/// Whether a CA in a valid chain has X.509 name constraints. webpki applies them to subject alternative names
/// only, not to the common name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Names {
    Constrained,
    Unconstrained,
}

/// The certificates of the CA file and directory.
#[derive(Debug)]
pub(super) struct Authorities {
    entries: Vec<CaEntry>,
    /// The CAs at which a chain may end: roots, and intermediates whose issuer is not among `entries`.
    anchors: Vec<TrustAnchor<'static>>,
    /// The `CaEntry` of each element of `anchors`, in the same order.
    anchor_entries: Vec<CaEntry>,
    /// The CAs whose issuer is also among `entries`. A chain continues past them, so that the issuer's
    /// validity and restrictions apply.
    intermediates: Vec<CertificateDer<'static>>,
}

impl Authorities {
    pub(super) fn new(entries: Vec<CaEntry>) -> Self {
        let (mut anchors, mut anchor_entries, mut intermediates) = (Vec::new(), Vec::new(), Vec::new());
        for entry in entries.iter().filter(|entry| entry.certificate.is_ca()) {
            let ca = &entry.certificate;
            if !ca.is_self_issued() && entries.iter().any(|issuer| has_signed(&issuer.certificate, ca)) {
                intermediates.push(ca.der.clone());
            } else if let Ok(anchor) = webpki::anchor_from_trusted_cert(&ca.der) {
                anchors.push(anchor.to_owned());
                anchor_entries.push(entry.clone());
            }
        }
        Self { entries, anchors, anchor_entries, intermediates }
    }

    /// Validates the certificate chain that the other side has sent. It does not check which host or name the
    /// certificate is for.
    pub(super) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<Names, CertificateError> {
        let parsed = Certificate::parse(leaf);
        if purpose == Purpose::Client && parsed.as_ref().is_some_and(|it| !it.may_authenticate()) {
            return Err(refusal("has key usages without digitalSignature: issue it again with that usage"));
        }
        // A self-signed certificate that is itself in the CA file is accepted directly, whether or not it is
        // a CA.
        let listed = self.entry_of(leaf).filter(|it| it.certificate.is_self_issued());
        if let Some(entry) = listed.filter(|entry| entry.is_trusted_for(purpose)) {
            if !entry.certificate.allows(purpose) {
                return Err(CertificateError::InvalidPurpose);
            }
            return entry.certificate.check_validity(now).map(|()| Names::Unconstrained);
        }
        let mut adapter = Adapter::default();
        let adapted = adapter.adapt(leaf, Position::Leaf);
        let mut intermediates =
            Vec::from_iter(sent.iter().map(|it| adapter.adapt(it, Position::Intermediate)));
        intermediates.extend(self.intermediates.iter().map(|it| adapter.adapt(it, Position::Intermediate)));
        let wrapped = Vec::from_iter(ALGORITHMS.all.iter().map(|algorithm| adapter.wrap(*algorithm)));
        let algorithms = Vec::from_iter(wrapped.iter().map(|it| it as &dyn SignatureVerificationAlgorithm));
        let usage = match purpose {
            Purpose::Server => KeyUsage::server_auth(),
            Purpose::Client => KeyUsage::client_auth(),
        };
        // webpki tries other certification paths after `check` rejects one, so this holds the result for the
        // last path that it tried.
        let checked = Cell::new(None);
        let check = |path: &VerifiedPath<'_>| {
            let result = self.check_path(path, purpose, now);
            let verdict = if result.is_ok() { Ok(()) } else { Err(webpki::Error::UnknownIssuer) };
            checked.set(Some(result));
            verdict
        };
        let end_entity = EndEntityCert::try_from(&adapted).map_err(translate)?;
        let found = end_entity.verify_for_usage(
            &algorithms,
            &self.anchors,
            &intermediates,
            now,
            usage,
            None,
            Some(&check),
        );
        let names = match (found, checked.take()) {
            (Ok(_), Some(Ok(names))) => names,
            (_, Some(Err(error))) => return Err(error),
            (Err(webpki::Error::UnknownIssuer) | Ok(_), _) => return Err(self.unknown_issuer(leaf)),
            (Err(error), _) => return Err(translate(error)),
        };
        // A client's common name can select an ACL user, but webpki does not apply a CA's name constraints to
        // the common name. Reject certificates that would escape the constraints in this way.
        let escapes_constraints =
            |it: Certificate| it.is_version_1() || (purpose == Purpose::Client && it.has_host_as_only_name());
        if names == Names::Constrained && parsed.is_none_or(escapes_constraints) {
            return Err(refusal(
                "has no alternative DNS names, and its CA is restricted to certain names: add them",
            ));
        }
        Ok(names)
    }

    fn entry_of(&self, der: &[u8]) -> Option<&CaEntry> {
        self.entries.iter().find(|entry| entry.certificate.der[..] == *der)
    }

    /// Performs the checks that webpki omits, on a path whose signatures are valid.
    fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<Names, CertificateError> {
        let mut anchors = self.anchors.iter().zip(&self.anchor_entries);
        let (_, entry) = anchors
            .find(|(anchor, _)| std::ptr::eq(*anchor, path.anchor()))
            .ok_or(CertificateError::UnknownIssuer)?;
        let refuse =
            |why: &str| Err(refusal(format!("is signed by a CA in {} that {why}", entry.file.display())));
        let anchor = &entry.certificate;
        match anchor.check_validity(now) {
            Ok(()) => {}
            Err(CertificateError::Expired) => return refuse("has expired: renew the CA"),
            Err(_) => return refuse("is not valid yet: check the clock"),
        }
        if !anchor.allows(purpose) || !entry.is_trusted_for(purpose) {
            return refuse(
                "is not meant for this side of a connection: check its key usages and trust settings",
            );
        }
        let (mut count, mut is_constrained) = (0, anchor.constrains_names());
        for intermediate in path.intermediate_certificates() {
            let ca = Certificate::parse(&intermediate.der()).ok_or(CertificateError::BadEncoding)?;
            let key = &ca.fields().subject_public_key_info;
            let mut listed =
                self.entries.iter().filter(|it| it.certificate.fields().subject_public_key_info == *key);
            if !ca.is_ca() || listed.any(|entry| !entry.is_trusted_for(purpose)) {
                return Err(refusal(
                    "has an intermediate CA that may not sign it: check that CA's key usage",
                ));
            }
            count += usize::from(!ca.is_self_issued());
            is_constrained |= ca.constrains_names();
        }
        if count > anchor.intermediates_max() {
            return refuse("allows fewer intermediate CAs (pathlen): have that CA sign the certificate");
        }
        Ok(if is_constrained { Names::Constrained } else { Names::Unconstrained })
    }

    /// Returns the most helpful error for a `leaf` certificate whose chain does not lead to a trusted CA.
    fn unknown_issuer(&self, leaf: &[u8]) -> CertificateError {
        let leaf = Certificate::parse(leaf);
        let mut others = self.entries.iter().filter(|entry| !entry.certificate.is_ca());
        match leaf.and_then(|leaf| others.find(|entry| has_signed(&entry.certificate, &leaf))) {
            Some(entry) => refusal(format!(
                "is signed by a certificate in {} that is not a CA: a CA needs CA:TRUE, and keyCertSign if it has key usages",
                entry.file.display()
            )),
            None => CertificateError::UnknownIssuer,
        }
    }

    /// Returns the configured CAs whose subject is the issuer named in `certificate`.
    fn issuers<'a>(&'a self, certificate: &Certificate) -> Vec<&'a Certificate> {
        let listed = self.entries.iter().map(|entry| &entry.certificate);
        listed.filter(|ca| ca.is_ca() && certificate.names_as_issuer(ca)).collect()
    }

    /// Returns the configured CA that signed `certificate`; a signature with an unsupported algorithm is
    /// assumed to be valid. If there are several such CAs, returns the one that expires last.
    fn signer(&self, certificate: &Certificate) -> Option<&Certificate> {
        let may_have_signed = |ca: &&Certificate| {
            has_signed(ca, certificate) || signatures::algorithm(ca, certificate).is_none()
        };
        self.issuers(certificate).into_iter().filter(may_have_signed).max_by_key(|ca| ca.not_after())
    }

    /// Appends the intermediate CAs that this side's own `chain` lacks, taking them from the configured CAs
    /// as OpenSSL does.
    pub(super) fn complete(&self, chain: &mut Vec<CertificateDer<'static>>) {
        while chain.len() < CHAIN_LEN_MAX
            && let Some(last) = chain.last().and_then(|der| Certificate::parse(der))
            && let Some(ca) = self.signer(&last).filter(|ca| !ca.is_self_issued() && !chain.contains(&ca.der))
        {
            chain.push(ca.der.clone());
        }
    }

    /// Returns the earliest expiry time among the certificates of a completed `chain` and its root, in Unix
    /// milliseconds.
    pub(super) fn expiry(&self, chain: &[CertificateDer<'_>]) -> Option<u64> {
        let chain = Vec::from_iter(chain.iter().filter_map(|der| Certificate::parse(der)));
        let root = self.signer(chain.last()?);
        chain.iter().chain(root).map(|certificate| certificate.not_after() * 1000).min()
    }

    /// Returns whether a configured CA has signed a certificate of `chain` with an unsupported algorithm or
    /// key.
    pub(super) fn cannot_verify(&self, chain: &[CertificateDer<'_>]) -> bool {
        let chain = chain.iter().filter_map(|der| Certificate::parse(der));
        chain.filter(|certificate| !certificate.is_self_issued()).any(|certificate| {
            let issuers = self.issuers(&certificate);
            let is_anchor = self.anchor_entries.iter().any(|entry| entry.certificate.der == certificate.der);
            !is_anchor
                && !issuers.is_empty()
                && issuers.iter().all(|ca| signatures::algorithm(ca, &certificate).is_none())
        })
    }
}

fn translate(error: webpki::Error) -> CertificateError {
    use webpki::Error as E;
    match error {
        E::CertExpired { .. } | E::InvalidCertValidity => CertificateError::Expired,
        E::CertNotValidYet { .. } => CertificateError::NotValidYet,
        E::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        E::RequiredEkuNotFoundContext(_) | E::EmptyEkuExtension => CertificateError::InvalidPurpose,
        E::BadDer | E::BadDerTime | E::TrailingData(_) => CertificateError::BadEncoding,
        E::UnsupportedSignatureAlgorithmContext(_)
        | E::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => refusal(UNSUPPORTED_SIGNATURE),
        E::UnsupportedCriticalExtension => refusal(
            "or its chain has an unsupported critical extension: issue it again without `critical` there",
        ),
        E::EndEntityUsedAsCa => refusal("is signed by a certificate that is not a CA: have a CA sign it"),
        E::PathLenConstraintViolated => {
            refusal("has more intermediate CAs than one of its CAs allows (pathlen)")
        }
        E::NameConstraintViolation => {
            refusal("has a name that its CA may not sign: check the CA's name constraints")
        }
        other => refusal(format!(
            "cannot be verified ({other}): examine its chain with `openssl verify -x509_strict`"
        )),
    }
}
