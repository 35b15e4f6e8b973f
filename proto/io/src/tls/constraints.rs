//! Applies a CA's name constraints to a certificate below it, as RFC 5280 and OpenSSL do.
//!
//! webpki cannot do this: it refuses constraints on directory names, URIs and mail addresses, and it ignores
//! the names in the subject, although the common name can select an ACL user.
//!
//! Unlike in OpenSSL, a server's host name under a constrained CA must be an alternative name, and a wildcard
//! that covers an excluded host is refused. Under mail constraints, a mailbox with a host name outside ASCII
//! is refused.

use super::x509::Certificate;
use super::x509::extensions::{NameConstraints, Subtree};
use super::x509::names::{COMMON_NAME, EMAIL_ADDRESS, GeneralName, IA5_STRING};

/// Maximum number of names times constraints, for one certificate and one CA.
const COMPARISONS_MAX: usize = 1 << 18;

/// Why the names of a certificate are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Violation {
    /// A name is not permitted, or is excluded.
    Outside,
    /// A name cannot be compared with a constraint of its form.
    Incomparable,
}

/// Checks the subject, the mail addresses in it, and the alternative names.
pub(super) fn check_names(certificate: &Certificate, constraints: &NameConstraints) -> Result<(), Violation> {
    let subject = &certificate.subject;
    let mut names = certificate.extensions.alternative_names.clone();
    names.extend((!subject.is_empty()).then(|| GeneralName::Directory(subject.clone())));
    for address in subject.all(EMAIL_ADDRESS) {
        if address.tag != IA5_STRING {
            return Err(Violation::Incomparable);
        }
        names.push(GeneralName::Email(address.value.clone()));
    }
    check(&names, constraints)
}

/// Checks each common name that looks like a host name, unless `leaf` has an alternative DNS name.
pub(super) fn check_common_names(leaf: &Certificate, constraints: &NameConstraints) -> Result<(), Violation> {
    if leaf.extensions.alternative_names.iter().any(|name| matches!(name, GeneralName::Dns(_))) {
        return Ok(());
    }
    let mut hosts = Vec::new();
    for name in leaf.subject.all(COMMON_NAME) {
        let text = name.text().ok_or(Violation::Incomparable)?;
        let text = text.trim_end_matches('\0');
        if text.contains('\0') {
            return Err(Violation::Incomparable);
        }
        hosts.extend(is_host_name(text).then(|| GeneralName::Dns(text.into())));
    }
    check(&hosts, constraints)
}

fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    text.contains('.') && text.split('.').all(is_label)
}

fn check(names: &[GeneralName], constraints: &NameConstraints) -> Result<(), Violation> {
    let NameConstraints { permitted, excluded } = constraints;
    if names.len().saturating_mul(permitted.len() + excluded.len()) > COMPARISONS_MAX {
        return Err(Violation::Incomparable);
    }
    for name in names {
        if is_within_any(name, permitted)? == Some(false)
            || is_within_any(name, excluded)? == Some(true)
            || excluded.iter().any(|subtree| wildcard_covers(name, &subtree.base))
        {
            return Err(Violation::Outside);
        }
    }
    Ok(())
}

/// Returns whether `name` is within one of the subtrees of its form, or `None` if there is no such subtree.
fn is_within_any(name: &GeneralName, subtrees: &[Subtree]) -> Result<Option<bool>, Violation> {
    use GeneralName as N;
    let mut found = None;
    for subtree in subtrees {
        let is_within = match (name, &subtree.base) {
            (N::Dns(name), N::Dns(base)) => Some(is_in_domain(name, base)),
            (N::Directory(name), N::Directory(base)) => Some(name.starts_with(base)),
            (N::Email(name), N::Email(base)) => is_mailbox_within(name, base),
            (N::Uri(name), N::Uri(base)) => host_of_uri(name).map(|host| is_host_within(host, base)),
            (N::Ip(name), N::Ip(base)) => is_in_network(name, base),
            (N::Other(tag, id), N::Other(base_tag, base_id)) if (tag, id) == (base_tag, base_id) => None,
            (N::Dns(_) | N::Directory(_) | N::Email(_) | N::Uri(_) | N::Ip(_) | N::Other(..), _) => continue,
        };
        let is_within = is_within.filter(|_| !subtree.has_distances).ok_or(Violation::Incomparable)?;
        found = Some(is_within || found == Some(true));
    }
    Ok(found)
}

/// Returns whether `name` is a wildcard such as `*.example.com` that also stands for the host `base`.
fn wildcard_covers(name: &GeneralName, base: &GeneralName) -> bool {
    let (GeneralName::Dns(name), GeneralName::Dns(base)) = (name, base) else { return false };
    let label = name.strip_prefix(b"*").and_then(|domain| strip_domain(base, domain));
    label.is_some_and(|label| !label.is_empty() && !label.contains(&b'.'))
}

/// Returns the part of `name` before the suffix `domain`, ignoring case.
fn strip_domain<'a>(name: &'a [u8], domain: &[u8]) -> Option<&'a [u8]> {
    let (prefix, suffix) = name.split_at(name.len().checked_sub(domain.len())?);
    suffix.eq_ignore_ascii_case(domain).then_some(prefix)
}

fn is_in_domain(name: &[u8], base: &[u8]) -> bool {
    let ends_at_label = |prefix: &[u8]| prefix.is_empty() || prefix.ends_with(b".") || base.starts_with(b".");
    base.is_empty() || strip_domain(name, base).is_some_and(ends_at_label)
}

/// Compares the host of a URI or a mail address. A `base` with a leading dot stands for every host below it,
/// and any other for one host.
fn is_host_within(host: &[u8], base: &[u8]) -> bool {
    strip_domain(host, base).is_some_and(|prefix| prefix.is_empty() != base.starts_with(b"."))
}

fn is_mailbox_within(address: &[u8], base: &[u8]) -> Option<bool> {
    fn split(address: &[u8]) -> Option<(&[u8], &[u8])> {
        address.iter().rposition(|byte| *byte == b'@').map(|at| (&address[..at], &address[at + 1..]))
    }
    let (user, host) = split(address).filter(|(_, host)| host.is_ascii())?;
    Some(match split(base) {
        Some((base_user, base_host)) => {
            (base_user.is_empty() || base_user == user) && host.eq_ignore_ascii_case(base_host)
        }
        None => is_host_within(host, base),
    })
}

/// Returns the host name of a URI. Versions of OpenSSL disagree about URIs with a user or an IPv6 address, so
/// those have none.
fn host_of_uri(uri: &[u8]) -> Option<&[u8]> {
    let (_, rest) = str::from_utf8(uri).ok()?.split_once(':')?;
    let authority = rest.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    let host = authority.split(':').next()?;
    (!host.is_empty() && !authority.contains(['@', '['])).then_some(host.as_bytes())
}

fn is_in_network(address: &[u8], base: &[u8]) -> Option<bool> {
    let (network, mask) = base.split_at(base.len() / 2);
    let agrees = |at: usize| (address[at] ^ network[at]) & mask[at] == 0;
    (matches!(address.len(), 4 | 16) && matches!(base.len(), 8 | 32))
        .then(|| address.len() == network.len() && (0..address.len()).all(agrees))
}
