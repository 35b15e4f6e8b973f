//! Judges a complete certificate chain by the rules of OpenSSL. The signatures have been verified already.
//!
//! The validity, path length, name constraints, extended key usages and critical extensions of every CA
//! apply, up to the root. Unlike in OpenSSL, a certificate that the other side sends may have only these
//! critical extensions: key usages, basic and name constraints, alternative names, CRL distribution points
//! and `certificatePolicies`. A certificate in the CA file may have every one that OpenSSL knows.

use super::constraints::{self, Violation};
use super::errors::refusal;
use super::files::CaEntry;
use super::x509::Certificate;
use super::x509::extensions::{
    DIGITAL_SIGNATURE, Defect, KEY_AGREEMENT, KEY_ENCIPHERMENT, NETSCAPE_CLIENT, NETSCAPE_SERVER,
};
use rustls::CertificateError;
use rustls::pki_types::UnixTime;

pub(super) const WRONG_SIDE: &str =
    "is not meant for this side of a connection: check its key usages and trust settings";

/// The side of a connection that a certificate identifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Server,
    Client,
}

impl Purpose {
    /// Returns the object identifier of the extended key usage `serverAuth` or `clientAuth`.
    pub(super) const fn id(self) -> &'static [u8] {
        match self {
            Self::Server => &[0x2b, 6, 1, 5, 5, 7, 3, 1],
            Self::Client => &[0x2b, 6, 1, 5, 5, 7, 3, 2],
        }
    }
}

/// Whether a CA in a valid chain has name constraints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Names {
    Constrained,
    Unconstrained,
}

/// One certificate of a chain.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link<'a> {
    pub(super) certificate: &'a Certificate,
    /// Its entry in the CA file or directory, or `None` if the other side has sent it.
    pub(super) entry: Option<&'a CaEntry>,
}

impl<'a> Link<'a> {
    pub(super) const fn sent(certificate: &'a Certificate) -> Self {
        Self { certificate, entry: None }
    }

    pub(super) const fn listed(entry: &'a CaEntry) -> Self {
        Self { certificate: &entry.certificate, entry: Some(entry) }
    }

    /// Refuses a chain because of this CA. `why` completes a sentence that starts with "the CA".
    pub(super) fn refusal(self, why: &str) -> CertificateError {
        match self.entry {
            Some(entry) => refusal(format!("is signed by a CA in {} that {why}", entry.file.display())),
            None => refusal(format!("has an intermediate CA that {why}")),
        }
    }

    /// Returns whether trust settings in the CA file name `purpose`. They override the certificate's usages.
    pub(super) fn is_explicitly_trusted(self, purpose: Purpose) -> bool {
        self.entry.is_some_and(|entry| entry.is_explicitly_trusted_for(purpose))
    }

    /// Checks the extended key usages. As in OpenSSL, `anyExtendedKeyUsage` allows nothing.
    fn allows(self, purpose: Purpose) -> bool {
        let usages = self.certificate.extensions.extended_key_usage.as_ref();
        usages.is_none_or(|usages| usages.iter().any(|usage| usage == purpose.id()))
    }
}

/// Checks `leaf` and its `issuers`, which are ordered from the leaf's issuer to the root.
pub(super) fn check(
    leaf: Link<'_>,
    issuers: &[Link<'_>],
    purpose: Purpose,
    now: UnixTime,
) -> Result<Names, CertificateError> {
    check_leaf(leaf, purpose, now)?;
    if !issuers.is_empty() && leaf.certificate.extensions.claims_resources {
        return Err(refusal(
            "claims IP address blocks or AS numbers (RFC 3779), which cannot be checked: issue it without them",
        ));
    }
    let (mut below, mut names) = (vec![leaf.certificate], Names::Unconstrained);
    for ca in issuers {
        check_ca(*ca, &below, purpose, now).map_err(|why| ca.refusal(why))?;
        if let Some(constraints) = &ca.certificate.extensions.name_constraints {
            names = Names::Constrained;
            let intermediates = below[1..].iter().copied().filter(|it| !it.is_self_issued());
            let mut constrained = intermediates.chain([leaf.certificate]);
            constrained
                .try_for_each(|certificate| constraints::check_names(certificate, constraints))
                .and_then(|()| constraints::check_common_names(leaf.certificate, constraints))
                .map_err(describe_violation)?;
        }
        below.push(ca.certificate);
    }
    Ok(names)
}

fn check_leaf(leaf: Link<'_>, purpose: Purpose, now: UnixTime) -> Result<(), CertificateError> {
    let extensions = &leaf.certificate.extensions;
    if let Some(defect) = extensions.defect {
        return Err(refusal(describe_defect(defect)));
    }
    leaf.certificate.check_validity(now)?;
    if leaf.is_explicitly_trusted(purpose) {
        return Ok(());
    }
    let (key_usages, netscape_type, side) = match purpose {
        Purpose::Server => (DIGITAL_SIGNATURE | KEY_AGREEMENT | KEY_ENCIPHERMENT, NETSCAPE_SERVER, "server"),
        Purpose::Client => (DIGITAL_SIGNATURE | KEY_AGREEMENT, NETSCAPE_CLIENT, "client"),
    };
    if extensions.key_usage.is_some_and(|bits| bits & key_usages == 0) {
        return Err(refusal("has key usages without digitalSignature: issue it again with that usage"));
    }
    if extensions.netscape_type.is_some_and(|bits| bits & netscape_type == 0) {
        return Err(refusal(format!("has an nsCertType without `{side}`: issue it again with that type")));
    }
    if leaf.allows(purpose) { Ok(()) } else { Err(CertificateError::InvalidPurpose) }
}

/// Checks a CA. `below` holds the certificates from the leaf up to the one that the CA has signed.
fn check_ca(
    ca: Link<'_>,
    below: &[&Certificate],
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), &'static str> {
    let certificate = ca.certificate;
    let [.., signed] = below else { return Ok(()) };
    if let Some(defect) = certificate.extensions.defect {
        return Err(describe_defect(defect));
    }
    match certificate.check_validity(now) {
        Ok(()) => {}
        Err(CertificateError::Expired) => return Err("has expired: renew the CA"),
        Err(_) => return Err("is not valid yet: check the clock"),
    }
    // Only the last CA of a chain may lack basic constraints.
    if !certificate.is_ca() || (below.len() > 1 && signed.extensions.ca_flag.is_none()) {
        return Err("may not sign it: every CA needs CA:TRUE, and keyCertSign if it has key usages");
    }
    if !ca.allows(purpose) && !ca.is_explicitly_trusted(purpose) {
        return Err(WRONG_SIDE);
    }
    if certificate.has_unnamed_curve() {
        return Err("has a key with explicit curve parameters: issue the CA again with a named curve");
    }
    if signed.is_self_signed() {
        return Err(
            "has signed a certificate with its own name, which looks self-signed: use another subject",
        );
    }
    if !signed.identifies_as_issuer(certificate) {
        return Err("does not match the authority key identifier of the certificate that it has signed: \
                    issue that certificate again");
    }
    let intermediates = below[1..].iter().filter(|it| !it.is_self_issued()).count();
    if certificate.extensions.path_len.is_some_and(|most| intermediates > most) {
        return Err("allows fewer intermediate CAs (pathlen): have that CA sign the certificate");
    }
    Ok(())
}

const fn describe_defect(defect: Defect) -> &'static str {
    match defect {
        Defect::Malformed => "has a malformed or repeated extension: issue it again",
        Defect::UnknownCritical => {
            "has an unsupported critical extension: issue it again without `critical` there"
        }
        Defect::Proxy => "is a proxy certificate: issue it again without proxyCertInfo",
    }
}

fn describe_violation(violation: Violation) -> CertificateError {
    refusal(match violation {
        Violation::Outside => "has a name that its CA may not sign: check the CA's name constraints",
        Violation::Incomparable => {
            "has a name that cannot be compared with its CA's name constraints: issue it with well-formed \
             DNS names, IP addresses, mail addresses or URIs only"
        }
    })
}
