//! The trusted CAs, and the search for a chain that leads to them.
//!
//! webpki verifies the signatures from the leaf up to the first CA that is listed in the CA file or
//! directory. This module continues the chain through the listed issuers of that CA, so that their limits
//! apply too, and `chain` judges the whole.

use super::adapter::{Adapter, Position};
use super::chain::{self, Link, Names, Purpose, WRONG_SIDE};
use super::errors::{UNSUPPORTED_SIGNATURE, refusal};
use super::files::CaEntry;
use super::signatures::{self, ALGORITHMS, has_signed};
use super::x509::Certificate;
use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use std::cell::RefCell;
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

/// Maximum number of certificates in a chain that is completed from the CA file.
const CHAIN_LEN_MAX: usize = 8;
/// Maximum number of listed CAs that are tried above one anchor. CAs that sign each other form many chains.
const ISSUERS_TRIED_MAX: usize = 256;

/// The certificates of the CA file and directory.
#[derive(Debug)]
pub(super) struct Authorities {
    entries: Vec<CaEntry>,
    /// For each entry, the indices of the entries that may have signed it. Empty for a root.
    entry_issuers: Vec<Vec<usize>>,
    /// The entries that are CAs, without their name constraints, which `chain` applies.
    anchors: Vec<TrustAnchor<'static>>,
    /// The index in `entries` of each anchor.
    anchor_entries: Vec<usize>,
}

/// The validation of one leaf certificate.
#[derive(Clone, Copy)]
struct Request<'a> {
    leaf: &'a Certificate,
    purpose: Purpose,
    now: UnixTime,
}

impl Authorities {
    pub(super) fn new(entries: Vec<CaEntry>) -> Self {
        let (mut entry_issuers, mut anchors, mut anchor_entries) = (Vec::new(), Vec::new(), Vec::new());
        for (index, CaEntry { certificate, .. }) in entries.iter().enumerate() {
            let is_root = certificate.is_self_signed();
            let is_issuer = |other: &usize| {
                let other = &entries[*other].certificate;
                !is_root && other.der != certificate.der && may_have_signed(other, certificate)
            };
            entry_issuers.push(Vec::from_iter((0..entries.len()).filter(is_issuer)));
            if certificate.is_ca()
                && let Ok(anchor) = webpki::anchor_from_trusted_cert(&certificate.der)
            {
                anchors.push(TrustAnchor { name_constraints: None, ..anchor.to_owned() });
                anchor_entries.push(index);
            }
        }
        Self { entries, entry_issuers, anchors, anchor_entries }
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
        let parsed = Certificate::parse(leaf).ok_or(CertificateError::BadEncoding)?;
        let request = Request { leaf: &parsed, purpose, now };
        // A self-signed certificate that is itself in the CA file is accepted directly, whether or not it is
        // a CA.
        if let Some(index) = self.entries.iter().position(|entry| entry.certificate.der[..] == leaf[..])
            && parsed.is_self_signed()
        {
            if self.is_rejected(index, request) {
                return Err(refusal(WRONG_SIDE));
            }
            return chain::check(Link::listed(&self.entries[index]), &[], purpose, now);
        }
        let mut adapter = Adapter::default();
        let adapted = adapter.adapt(leaf, Position::Leaf);
        let intermediates = Vec::from_iter(sent.iter().map(|it| adapter.adapt(it, Position::Intermediate)));
        let wrapped = Vec::from_iter(ALGORITHMS.all.iter().map(|algorithm| adapter.wrap(*algorithm)));
        let algorithms = Vec::from_iter(wrapped.iter().map(|it| it as &dyn SignatureVerificationAlgorithm));
        let usage = match purpose {
            Purpose::Server => KeyUsage::server_auth(),
            Purpose::Client => KeyUsage::client_auth(),
        };
        // webpki tries other paths after `check` rejects one. This holds the result for the path that was
        // accepted, or else for the first one.
        let checked = RefCell::new(None);
        let check = |path: &VerifiedPath<'_>| {
            let result = self.check_path(path, &adapter, request);
            let verdict = if result.is_ok() { Ok(()) } else { Err(webpki::Error::UnknownIssuer) };
            if result.is_ok() || checked.borrow().is_none() {
                checked.replace(Some(result));
            }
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
        match (found, checked.take()) {
            (Ok(_), Some(Ok(names))) => Ok(names),
            (_, Some(Err(error))) => Err(error),
            (Err(webpki::Error::UnknownIssuer) | Ok(_), _) => Err(self.unknown_issuer(&parsed, sent)),
            (Err(error), _) => Err(translate(error)),
        }
    }

    /// Judges a path whose signatures are valid.
    fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        adapter: &Adapter,
        request: Request<'_>,
    ) -> Result<Names, CertificateError> {
        let anchor = self.anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()));
        let anchor = anchor.ok_or(CertificateError::UnknownIssuer)?;
        let sent = path.intermediate_certificates().map(|it| adapter.original(&it.der()));
        let sent: Vec<_> = sent.collect::<Option<_>>().ok_or(CertificateError::BadEncoding)?;
        for (signed, ca) in std::iter::once(request.leaf).chain(&sent).zip(&sent) {
            // The other side cannot avoid the limits of a listed CA by sending another certificate for it.
            let takes_precedence = |(entry, issuers): (&CaEntry, &Vec<usize>)| {
                let listed = &entry.certificate;
                let has_root = listed.is_self_signed() || !issuers.is_empty();
                listed.has_name_and_key_of(ca)
                    && signed.identifies_as_issuer(listed)
                    && (has_root || !entry.is_trusted_for(request.purpose))
            };
            if self.entries.iter().zip(&self.entry_issuers).any(takes_precedence) {
                return Err(Link::sent(ca).refusal("differs from its certificate in the CA file: renew that"));
            }
        }
        let mut tries_left = ISSUERS_TRIED_MAX;
        let below = Vec::from_iter(sent.iter().map(Link::sent));
        self.check_through(self.anchor_entries[anchor], &below, request, &mut tries_left)
    }

    /// Judges the chains that lead from the CAs `below` through the entry `index` to a root. Succeeds if one
    /// of them is valid.
    fn check_through(
        &self,
        index: usize,
        below: &[Link<'_>],
        request: Request<'_>,
        tries_left: &mut usize,
    ) -> Result<Names, CertificateError> {
        let link = Link::listed(&self.entries[index]);
        if self.is_rejected(index, request) {
            return Err(link.refusal(WRONG_SIDE));
        }
        let issuers = [below, &[link]].concat();
        if self.entry_issuers[index].is_empty() || link.is_explicitly_trusted(request.purpose) {
            return chain::check(Link::sent(request.leaf), &issuers, request.purpose, request.now);
        }
        let mut first_error = None;
        for &next in &self.entry_issuers[index] {
            let is_loop = issuers.iter().any(|it| it.certificate.der == self.entries[next].certificate.der);
            if !is_loop && *tries_left > 0 {
                *tries_left -= 1;
                match self.check_through(next, &issuers, request, tries_left) {
                    Ok(names) => return Ok(names),
                    Err(error) => first_error = first_error.or(Some(error)),
                }
            }
        }
        Err(first_error.unwrap_or(CertificateError::UnknownIssuer))
    }

    /// Returns whether trust settings forbid the use of an entry. If a CA is listed repeatedly, its earlier
    /// valid entries count too, because OpenSSL uses the first.
    fn is_rejected(&self, index: usize, request: Request<'_>) -> bool {
        let entry = &self.entries[index];
        let earlier = self.entries[..index].iter().filter(|other| {
            other.certificate.has_name_and_key_of(&entry.certificate)
                && other.certificate.check_validity(request.now).is_ok()
        });
        earlier.chain([entry]).any(|it| !it.is_trusted_for(request.purpose))
    }

    /// Returns the most helpful error for a `leaf` certificate whose chain does not lead to a trusted CA.
    fn unknown_issuer(&self, leaf: &Certificate, sent: &[CertificateDer<'_>]) -> CertificateError {
        let sent = Vec::from_iter(sent.iter().take(CHAIN_LEN_MAX).filter_map(|der| Certificate::parse(der)));
        for entry in &self.entries {
            let listed = &entry.certificate;
            if !listed.is_ca() && has_signed(listed, leaf) {
                return refusal(format!(
                    "is signed by a certificate in {} that is not a CA: a CA needs CA:TRUE, and keyCertSign if it has key usages",
                    entry.file.display()
                ));
            }
            let spells_issuer_differently =
                |it: &Certificate| it.issuer.encoded != listed.subject.encoded && has_signed(listed, it);
            if sent.iter().chain([leaf]).any(spells_issuer_differently) {
                return Link::listed(entry).refusal(
                    "has its name in another string type, case or spacing than the certificates that it has \
                     signed: add the CA's original certificate to that file",
                );
            }
        }
        CertificateError::UnknownIssuer
    }

    /// Returns the configured CAs whose subject is the issuer named in `certificate`.
    fn issuers<'a>(&'a self, certificate: &Certificate) -> Vec<&'a Certificate> {
        let listed = self.entries.iter().map(|entry| &entry.certificate);
        listed.filter(|ca| ca.is_ca() && certificate.issuer == ca.subject).collect()
    }

    /// Returns the configured CA that signed `certificate`. If there are several, returns the one that
    /// expires last.
    fn signer(&self, certificate: &Certificate) -> Option<&Certificate> {
        let signers = self.issuers(certificate).into_iter().filter(|ca| may_have_signed(ca, certificate));
        signers.max_by_key(|ca| ca.not_after)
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
        chain.iter().chain(root).map(|certificate| certificate.not_after * 1000).min()
    }

    /// Returns whether a configured CA has signed a certificate of `chain` with an unsupported algorithm or
    /// key.
    pub(super) fn cannot_verify(&self, chain: &[CertificateDer<'_>]) -> bool {
        let chain = chain.iter().filter_map(|der| Certificate::parse(der));
        chain.filter(|certificate| !certificate.is_self_issued()).any(|certificate| {
            let issuers = self.issuers(&certificate);
            let is_anchor =
                certificate.is_ca() && self.entries.iter().any(|it| it.certificate.der == certificate.der);
            !is_anchor
                && !issuers.is_empty()
                && issuers.iter().all(|ca| signatures::algorithm(ca, &certificate).is_none())
        })
    }
}

/// Returns whether `issuer` has signed `certificate`. A signature of an unsupported kind is assumed to be
/// valid, so this must not be a reason to trust `certificate`.
fn may_have_signed(issuer: &Certificate, certificate: &Certificate) -> bool {
    has_signed(issuer, certificate)
        || (certificate.names_key_of(issuer) && signatures::algorithm(issuer, certificate).is_none())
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
        E::MaximumPathDepthExceeded => {
            refusal("has more than six intermediate CAs: add the upper ones to the CA file here")
        }
        other => refusal(format!(
            "cannot be verified ({other}): examine its chain with `openssl verify -x509_strict`"
        )),
    }
}
