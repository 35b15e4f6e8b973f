//! Protocol versions and cipher suites, selected by the names that Redis takes from OpenSSL.

use super::errors::TlsError;
use rustls::crypto::{CryptoProvider, ring};
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, SupportedCipherSuite, SupportedProtocolVersion};

type Named = (&'static str, CipherSuite);

/// The TLS 1.3 cipher suites, in order of preference: AES-128 is the cheapest.
const TLS13_SUITES: &[Named] = &[
    ("TLS_AES_128_GCM_SHA256", CipherSuite::TLS13_AES_128_GCM_SHA256),
    ("TLS_AES_256_GCM_SHA384", CipherSuite::TLS13_AES_256_GCM_SHA384),
    ("TLS_CHACHA20_POLY1305_SHA256", CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
];
const TLS12_SUITES: &[Named] = &[
    ("ECDHE-ECDSA-AES128-GCM-SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-RSA-AES128-GCM-SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-ECDSA-AES256-GCM-SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-RSA-AES256-GCM-SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-ECDSA-CHACHA20-POLY1305", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("ECDHE-RSA-CHACHA20-POLY1305", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];
/// The OpenSSL cipher groups that contain every supported cipher suite.
const GROUPS_OF_ALL: &[&str] = &["DEFAULT", "ALL", "HIGH", "EECDH", "kEECDH", "kECDHE", "TLSv1.2"];

/// Returns the versions that `tls-protocols` allows. Versions before 1.2 may be listed, but are ignored.
pub(super) fn versions(list: &str) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
    let mut versions = Vec::new();
    for word in list.split_whitespace() {
        match word.to_ascii_lowercase().as_str() {
            "tlsv1" | "tlsv1.1" => {}
            "tlsv1.2" => versions.push(&TLS12),
            "tlsv1.3" => versions.push(&TLS13),
            _ => {
                return Err(TlsError::settings(format!("tls-protocols: '{word}' is not TLSv1.2 or TLSv1.3")));
            }
        }
    }
    match (versions.is_empty(), list.trim().is_empty()) {
        (true, true) => Ok(vec![&TLS13, &TLS12]),
        (true, false) => Err(TlsError::settings("tls-protocols: only TLSv1.2 and TLSv1.3 are supported")),
        (false, _) => Ok(versions),
    }
}

/// Returns a crypto provider with the suites that `tls-ciphers` allows for TLS 1.2 and `tls-ciphersuites` for
/// TLS 1.3.
pub(super) fn provider(ciphers: &str, ciphersuites: &str) -> Result<CryptoProvider, TlsError> {
    // The ring provider is deprecated because it lacks post-quantum key exchange. It is used anyway, because
    // the provider that has it takes much longer to build.
    #[allow(deprecated)]
    let all = ring::default_provider();
    let chosen = [
        select("tls-ciphersuites", ciphersuites, TLS13_SUITES)?,
        select("tls-ciphers", ciphers, TLS12_SUITES)?,
    ]
    .concat();
    let find = |(_, id): &Named| all.cipher_suites.iter().copied().find(|suite| suite.suite() == *id);
    let cipher_suites: Vec<SupportedCipherSuite> = chosen.iter().filter_map(find).collect();
    Ok(CryptoProvider { cipher_suites, ..all })
}

fn select(setting: &str, list: &str, known: &[Named]) -> Result<Vec<Named>, TlsError> {
    if list.trim().is_empty() {
        return Ok(known.to_vec());
    }
    let words = || list.split([':', ',', ' ']).filter(|word| !word.is_empty());
    let is_excluded = |name| words().filter_map(|it| it.strip_prefix(['!', '-'])).any(|it| covers(it, name));
    let mut chosen = Vec::new();
    for word in words() {
        for suite in known {
            if covers(word, suite.0) && !is_excluded(suite.0) && !chosen.contains(suite) {
                chosen.push(*suite);
            }
        }
    }
    if chosen.is_empty() {
        let names: Vec<_> = known.iter().map(|(name, _)| *name).collect();
        return Err(TlsError::settings(format!("{setting} allows none of {}", names.join(", "))));
    }
    Ok(chosen)
}

/// Returns whether `word` from a cipher list matches `suite`. A word is a suite name, a group, or groups
/// joined by `+`.
fn covers(word: &str, suite: &str) -> bool {
    let in_group = |group: &str| match group {
        "AES" | "AESGCM" => suite.contains("-GCM-"),
        "ECDHE" | "ECDSA" | "AES128" | "AES256" | "CHACHA20" => suite.split('-').any(|part| part == group),
        "aRSA" => suite.contains("-RSA-"),
        "aECDSA" => suite.contains("-ECDSA-"),
        _ => GROUPS_OF_ALL.contains(&group),
    };
    word == suite || word.split('+').all(in_group)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cipher_lists_select_by_name_and_by_group() {
        let count = |list| select("tls-ciphers", list, TLS12_SUITES).map(|chosen| chosen.len()).ok();
        assert_eq!(count("DEFAULT:!MEDIUM"), Some(6));
        assert_eq!(count("HIGH:!aNULL:!CHACHA20"), Some(4));
        assert_eq!(count("ECDHE+AES256:DHE-RSA-AES256-SHA"), Some(2));
        assert_eq!(count("ECDHE-RSA-AES128-GCM-SHA256"), Some(1));
        assert_eq!(count("RC4-MD5"), None);
    }

    #[test]
    fn versions_before_tls_1_2_are_never_enabled() {
        let count = |list| versions(list).map(|chosen| chosen.len()).ok();
        assert_eq!(["", "TLSv1.1 tlsv1.2", "TLSv1", "SSLv3"].map(count), [Some(2), Some(1), None, None]);
    }
}
