//! Judges a server's own certificates as the other side of a connection would.
//!
//! A reload must not replace a working certificate with one that the other side refuses. If that side refuses
//! the certificate in use too, the new one is taken: this check may be wrong for the deployment, and no working
//! certificate is replaced. A start has no alternative, and takes any certificate.
//!
//! Only the servers of a cluster are assumed to trust the same CAs. Clients may trust a CA that is not in this
//! server's CA file, so without `tls-cluster` or `tls-replication` the issuer is not judged.

use super::chain::{self, Link, Purpose};
use super::errors::{TlsError, describe_certificate_error};
use super::trust::{Verifier, check_alternative_name};
use super::x509::Certificate;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, Error};
use std::path::PathBuf;
use std::sync::Arc;

/// A certificate chain that this server presents on one side of its connections.
#[derive(Debug)]
pub(super) struct OwnChain {
    pub(super) file: PathBuf,
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) purpose: Purpose,
    /// The verifier that the other servers are assumed to use, or `None` if only clients see the chain.
    pub(super) peers: Option<Arc<Verifier>>,
}

impl OwnChain {
    /// Fails if the other side would refuse this chain at the time `now`.
    pub(super) fn check(&self, now: UnixTime) -> Result<(), TlsError> {
        let verdict = self.verify(now);
        verdict.map_err(|why| TlsError::file(&self.file, format!("the certificate {}", self.describe(&why))))
    }

    /// Returns whether the certificate has alternative names, and none of them is among `hosts`.
    pub(super) fn is_for_other_hosts(&self, hosts: &[&str]) -> bool {
        let Some(leaf) = self.chain.first() else { return false };
        let mut names = hosts.iter().filter_map(|host| ServerName::try_from(*host).ok()).peekable();
        names.peek().is_some()
            && Certificate::parse(leaf).is_some_and(|leaf| leaf.names_a_host())
            && names.all(|name| check_alternative_name(leaf, &name).is_err())
    }

    /// Returns the chain as only clients judge it.
    fn without_peers(&self) -> Self {
        Self { file: self.file.clone(), chain: self.chain.clone(), purpose: self.purpose, peers: None }
    }

    /// Returns whether `next` is this chain, except for intermediate CAs that came from the CA file.
    fn is_same_chain(&self, next: &Self) -> bool {
        let mut completed = next.chain.clone();
        if let Some(authorities) = self.peers.as_ref().and_then(|peers| peers.authorities.as_ref()) {
            authorities.complete(&mut completed);
        }
        completed == self.chain
    }

    /// Returns whether the chain is refused because no CA in the CA file has signed it.
    fn lacks_issuer(&self, now: UnixTime) -> bool {
        use CertificateError::{BadSignature, UnknownIssuer};
        matches!(self.verify(now), Err(Error::InvalidCertificate(UnknownIssuer | BadSignature)))
    }

    fn verify(&self, now: UnixTime) -> Result<(), Error> {
        let Some((leaf, intermediates)) = self.chain.split_first() else { return Ok(()) };
        match &self.peers {
            Some(verifier) => verifier.verify_own(leaf, intermediates, self.purpose, now),
            None => check_for_clients(leaf, now).map_err(Error::from),
        }
    }

    /// Completes a sentence that starts with "the certificate".
    fn describe(&self, error: &Error) -> String {
        let Error::InvalidCertificate(error) = error else { return format!("is invalid: {error}") };
        match (error, self.purpose) {
            (CertificateError::UnknownIssuer | CertificateError::BadSignature, _) => {
                "is not signed by a CA in the CA file, so other servers would refuse it: first add its CA to \
                 the CA file of every server, or use a certificate from a CA that is listed there"
                    .into()
            }
            (CertificateError::NotValidYet, _) => "is not valid yet: wait, or check the clock".into(),
            (CertificateError::InvalidPurpose, Purpose::Server) => {
                "lacks the extended key usage serverAuth: issue it again with that usage".into()
            }
            (CertificateError::InvalidPurpose, Purpose::Client) => {
                "lacks the extended key usage clientAuth, which connections to other servers need: issue it \
                 again with that usage, or set tls-client-cert-file to a certificate that has it"
                    .into()
            }
            (other, _) => describe_certificate_error(other),
        }
    }
}

/// Checks what every client checks, whichever CAs it trusts: the validity period and the extended key usage.
fn check_for_clients(leaf: &CertificateDer<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let Some(leaf) = Certificate::parse(leaf) else { return Ok(()) };
    leaf.check_validity(now)?;
    match chain::check(Link::sent(&leaf), &[], Purpose::Server, now) {
        Err(CertificateError::InvalidPurpose) => Err(CertificateError::InvalidPurpose),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Fails if a chain of `next` would be refused by those who accept the chain of `current` for the same purpose. The issuer
/// of an unchanged chain is not judged, because a CA must be removable at once.
pub(super) fn check_replacement(
    current: &[OwnChain],
    next: &[OwnChain],
    now: UnixTime,
) -> Result<(), TlsError> {
    for new in next {
        let Some(old) = current.iter().find(|old| old.purpose == new.purpose) else { continue };
        if old.check(now).is_ok() && !(old.is_same_chain(new) && new.lacks_issuer(now)) {
            new.check(now)?;
        } else if old.purpose == Purpose::Server && old.without_peers().check(now).is_ok() {
            new.without_peers().check(now)?;
        }
    }
    Ok(())
}
