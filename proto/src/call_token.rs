//! The token with which a cluster proves to the other cluster of its pair that a call is its own. It exists from
//! feature level 11 on.
//!
//! A call carries the token, and a reply only its digest. So the password of the link's user lets a client read the
//! digest, but not speak for either cluster.

use bytes::Bytes;
use sha2::{Digest, Sha256};

/// A cluster's random token. It is a secret, so `Debug` omits it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct CallToken(pub [u8; 32]);

/// The SHA-256 digest of a [`CallToken`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenDigest(pub [u8; 32]);

impl std::fmt::Debug for CallToken {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("CallToken(..)")
    }
}

impl CallToken {
    /// Returns `None` if the field `bytes` of a message has no token.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the field of a message, which is empty for `None`.
    #[must_use]
    pub fn write(token: Option<Self>) -> Bytes {
        token.map(|token| Bytes::copy_from_slice(&token.0)).unwrap_or_default()
    }

    #[must_use]
    pub fn digest(&self) -> TokenDigest {
        TokenDigest(Sha256::digest(self.0).into())
    }
}

impl TokenDigest {
    /// Returns `None` if the field `bytes` of a message has no digest.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the field of a message, which is empty for `None`.
    #[must_use]
    pub fn write(digest: Option<Self>) -> Bytes {
        digest.map(|digest| Bytes::copy_from_slice(&digest.0)).unwrap_or_default()
    }
}

/// What a pairing records of both clusters' tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CallTokens {
    pub own: Option<CallToken>,
    /// From the other cluster's reply to a call of this one.
    pub peer_digest: Option<TokenDigest>,
}
