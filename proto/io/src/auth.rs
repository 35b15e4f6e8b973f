//! The handshake that starts every connection between servers, in which both sides prove that they have the
//! cluster secret.
//!
//! Both sides send a nonce and then an HMAC-SHA-256 over both nonces. Each side uses its own label, so a
//! proof cannot be reflected. The dialer sends its proof first, so an attacker who connects receives nothing
//! from which to guess the secret. The label also names the service, so an attacker whom a server dials
//! cannot relay the proof to another kind of port.
//!
//! Without a secret, both sides declare that they have none, and servers listen only on loopback. The
//! handshake provides no encryption: with `tls-cluster` it runs inside mutual TLS (docs/operate/tls.md).
//!
//! A proof does not name the dialled address, because a server does not know all its own addresses. So a host
//! that is dialled by mistake can relay the connection to another port of the same kind, and sees one proof
//! from which to guess a short secret. TLS is not required, because certificates need an authority, names and
//! rotation before the first cluster runs, while a secret needs one file.

use crate::admission;
use crate::env::{Random, Stream};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The first bytes of every connection between servers: a name and the version of this handshake.
pub const MAGIC: [u8; 8] = *b"capstan\x01";
/// What a server that requires TLS sends in place of [`MAGIC`] to a peer that speaks plain text.
pub const NEEDS_TLS: [u8; 8] = *b"use tls\x01";
const NONCE_BYTES: usize = 32;
const PROOF_BYTES: usize = 32;
/// The prefix of a handshake nonce by which a server announces that its proof of the secret can also cover
/// the kind of port (`Service`). The first release cannot do that, so the proofs cover the service only if
/// both nonces have the prefix. An attacker cannot strip the prefix, because the proofs also cover the
/// nonces.
const SERVICE_MARKER: [u8; 8] = *b"service\x01";
/// Sent by the listener instead of a proof if the dialer's proof was invalid.
const NO_PROOF: [u8; PROOF_BYTES] = [0; PROOF_BYTES];
/// The shortest cluster secret that counts as safe. An attacker who has recorded a single handshake can
/// brute-force a shorter one.
const SAFE_SECRET_BYTES_MIN: usize = 16;
/// How long a handshake waits for the other side.
pub const HANDSHAKE_LIMIT: Duration = Duration::from_secs(5);

/// The secret that all servers of a cluster share. Never printed.
#[derive(Clone, Default)]
pub struct Secret(Option<Arc<[u8]>>);

impl Secret {
    /// No secret. Servers then listen only on loopback.
    pub const NONE: Self = Self(None);

    /// Parses the contents of a secret file, ignoring surrounding whitespace. Rejects an empty secret.
    pub fn from_text(text: &str) -> Result<Self, AuthError> {
        match text.trim() {
            "" => Err(AuthError::EmptySecret),
            text => Ok(Self(Some(text.as_bytes().into()))),
        }
    }

    #[must_use]
    pub const fn is_set(&self) -> bool {
        self.0.is_some()
    }

    /// Returns whether a secret is set and is short enough to be guessed.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.0.as_ref().is_some_and(|secret| secret.len() < SAFE_SECRET_BYTES_MIN)
    }

    /// Returns a non-zero keyed hash of `password`, with which servers that share the secret can check
    /// whether they have the same password. Without the secret, the hash reveals nothing about the password.
    #[must_use]
    pub fn tag_of(&self, password: &[u8]) -> u32 {
        let mac = self.prove([b"password tag ", password], [&[0; NONCE_BYTES]; 2]).finalize().into_bytes();
        u32::from_le_bytes([mac[0], mac[1], mac[2], mac[3]]).max(1)
    }

    /// Returns a signature of `message` for the console's sessions. It is valid for no other purpose.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> [u8; PROOF_BYTES] {
        self.signer(message).finalize().into_bytes().into()
    }

    /// Returns whether `signature` is what [`Self::sign`] returns for `message`. Takes constant time.
    #[must_use]
    pub fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        self.signer(message).verify_slice(signature).is_ok()
    }

    fn signer(&self, message: &[u8]) -> Hmac<Sha256> {
        self.prove([b"console session ", message], [&[0; NONCE_BYTES]; 2])
    }

    fn prove(&self, label: [&[u8]; 2], nonces: [&[u8; NONCE_BYTES]; 2]) -> Hmac<Sha256> {
        let key: &[u8] = self.0.as_deref().unwrap_or_default();
        // HMAC takes keys of any length; the error type exists for other MACs.
        let mut mac =
            Hmac::<Sha256>::new_from_slice(key).unwrap_or_else(|_| Hmac::<Sha256>::new(&Default::default()));
        label.into_iter().for_each(|part| mac.update(part));
        nonces.into_iter().for_each(|nonce| mac.update(nonce));
        mac
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_set() { "Secret(set)" } else { "Secret(none)" })
    }
}

/// Why a handshake failed, or a secret was rejected.
#[derive(Debug, thiserror::Error)]
pub enum AuthError {
    #[error("the cluster secret is empty: put at least one character into its file")]
    EmptySecret,
    /// The other side is not a Capstan server, or uses another version of the handshake.
    #[error("the other side does not speak this version's Capstan handshake")]
    Foreign,
    #[error(
        "the other side requires TLS: set --tls-cluster, --tls-cert-file, --tls-key-file and --tls-ca-cert-file"
    )]
    NeedsTls,
    #[error("the other side tried TLS, but tls-cluster is off here")]
    TriedTls,
    /// The TLS handshake failed.
    #[error("{0}")]
    Tls(io::Error),
    #[error("one side has a cluster secret and the other has none: give both the same --secret-file")]
    OneSided,
    #[error("the cluster secrets differ: give both servers the same --secret-file")]
    Mismatch,
    /// The handshake timed out.
    #[error("no complete handshake within {} s", HANDSHAKE_LIMIT.as_secs())]
    Slow,
    /// The handshake was cancelled to make room for a newer one.
    #[error("too many handshakes are pending, and this one had waited longest for the other side")]
    Crowded,
    #[error("connection broken during the handshake: {0}")]
    Io(#[from] io::Error),
}

impl AuthError {
    /// Classifies an error from a TLS handshake as a rejection (`Tls`) or a broken connection (`Io`).
    #[must_use]
    pub fn of_tls(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidData => Self::Tls(error),
            _ => Self::Io(error),
        }
    }
}

/// Returns the greeting that makes the other side's handshake fail with [`AuthError::NeedsTls`].
pub(crate) fn tls_required() -> Vec<u8> {
    [&NEEDS_TLS[..], &[0; 1 + NONCE_BYTES]].concat()
}

impl From<AuthError> for io::Error {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::Io(error) => error,
            other => Self::new(io::ErrorKind::PermissionDenied, other),
        }
    }
}

/// One end of a connection. Each end hashes a different label into its proof of the secret, so that a proof
/// cannot be reflected back to its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The end that opened the connection.
    Dialer,
    /// The end that accepted the connection.
    Listener,
}

impl Side {
    const fn label(self) -> &'static [u8] {
        match self {
            Self::Dialer => b"capstan dialer",
            Self::Listener => b"capstan listener",
        }
    }

    const fn other(self) -> Self {
        match self {
            Self::Dialer => Self::Listener,
            Self::Listener => Self::Dialer,
        }
    }
}

/// The kind of port that a connection goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    /// A meta server's port, used by other meta servers, data nodes and administrators.
    Meta,
    /// A data node's peer port.
    Peer,
}

impl Service {
    const fn label(self) -> &'static [u8] {
        match self {
            Self::Meta => b" to meta",
            Self::Peer => b" to peer",
        }
    }
}

/// Runs the handshake on a new connection. On success, either both ends have the same secret and expect the
/// same service, or neither has a secret.
pub async fn handshake(
    stream: &mut Stream,
    side: Side,
    service: Service,
    secret: &Secret,
    random: &dyn Random,
) -> Result<(), AuthError> {
    let mut mine = [0; NONCE_BYTES];
    random.fill(&mut mine);
    mine[..SERVICE_MARKER.len()].copy_from_slice(&SERVICE_MARKER);
    let exchanged = exchange(stream, side, service, secret, &mine);
    admission::timeout_while_running(HANDSHAKE_LIMIT, exchanged).await.unwrap_or(Err(AuthError::Slow))
}

async fn exchange(
    stream: &mut Stream,
    side: Side,
    service: Service,
    secret: &Secret,
    mine: &[u8; NONCE_BYTES],
) -> Result<(), AuthError> {
    let mut hello = [0; MAGIC.len() + 1 + NONCE_BYTES];
    hello[..8].copy_from_slice(&MAGIC);
    hello[8] = u8::from(secret.is_set());
    hello[9..].copy_from_slice(mine);
    send(stream, &hello).await?;
    let mut theirs = [0; MAGIC.len() + 1 + NONCE_BYTES];
    stream.read_exact(&mut theirs).await?;
    if theirs[..8] != MAGIC {
        return Err(match theirs {
            [crate::tls::FIRST_BYTE, ..] => AuthError::TriedTls,
            _ if theirs[..8] == NEEDS_TLS => AuthError::NeedsTls,
            _ => AuthError::Foreign,
        });
    }
    if theirs[8] != hello[8] {
        return Err(AuthError::OneSided);
    }
    if !secret.is_set() {
        return Ok(());
    }
    let mut nonce = [0; NONCE_BYTES];
    nonce.copy_from_slice(&theirs[9..]);
    if nonce == *mine {
        return Err(AuthError::Mismatch);
    }
    let nonces = match side {
        Side::Dialer => [mine, &nonce],
        Side::Listener => [&nonce, mine],
    };
    let named = nonces.iter().all(|nonce| nonce.starts_with(&SERVICE_MARKER));
    let service = if named { service.label() } else { b"" };
    let proof = secret.prove([side.label(), service], nonces).finalize().into_bytes();
    let expected = secret.prove([side.other().label(), service], nonces);
    match side {
        Side::Dialer => {
            send(stream, &proof).await?;
            check(stream, expected).await
        }
        Side::Listener => {
            let checked = check(stream, expected).await;
            let answer = if checked.is_ok() { &proof[..] } else { &NO_PROOF };
            send(stream, answer).await?;
            checked
        }
    }
}

async fn send(stream: &mut Stream, bytes: &[u8]) -> Result<(), AuthError> {
    stream.write_all(bytes).await?;
    Ok(stream.flush().await?)
}

async fn check(stream: &mut Stream, expected: Hmac<Sha256>) -> Result<(), AuthError> {
    let mut proof = [0; PROOF_BYTES];
    stream.read_exact(&mut proof).await?;
    expected.verify_slice(&proof).map_err(|_| AuthError::Mismatch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::RealRandom;

    /// One end of a connection: the service that it expects, its secret and its nonce.
    type End = (Service, Secret, [u8; NONCE_BYTES]);

    fn end(service: Service, secret: Secret) -> End {
        let mut nonce = first_release(secret.clone()).2;
        nonce[..SERVICE_MARKER.len()].copy_from_slice(&SERVICE_MARKER);
        (service, secret, nonce)
    }

    /// Returns an end that behaves like the first release, whose proof does not include the service.
    fn first_release(secret: Secret) -> End {
        let mut nonce = [0; NONCE_BYTES];
        RealRandom.fill(&mut nonce);
        (Service::Peer, secret, nonce)
    }

    async fn join(dialer: End, listener: End) -> (Result<(), AuthError>, Result<(), AuthError>) {
        let (a, b) = tokio::io::duplex(256);
        let run = |stream, side, (service, secret, nonce): End| async move {
            let mut stream: Stream = Box::new(stream);
            exchange(&mut stream, side, service, &secret, &nonce).await
        };
        tokio::join!(run(a, Side::Dialer, dialer), run(b, Side::Listener, listener))
    }

    async fn meet(dialer: Secret, listener: Secret) -> (Result<(), AuthError>, Result<(), AuthError>) {
        join(end(Service::Meta, dialer), end(Service::Meta, listener)).await
    }

    fn secret(text: &str) -> Secret {
        Secret::from_text(text).expect("not empty")
    }

    #[tokio::test]
    async fn the_same_secret_or_none_on_both_sides_is_accepted() {
        for (a, b) in [(Secret::NONE, Secret::NONE), (secret("s\n"), secret("s"))] {
            let (a, b) = meet(a, b).await;
            assert!(a.is_ok() && b.is_ok(), "{a:?} {b:?}");
        }
    }

    #[tokio::test]
    async fn different_secrets_or_one_side_without_are_refused_by_both() {
        for (a, b) in [(secret("s"), secret("t")), (secret("s"), Secret::NONE), (Secret::NONE, secret("s"))] {
            let (a, b) = meet(a, b).await;
            assert!(a.is_err() && b.is_err(), "{a:?} {b:?}");
        }
    }

    #[tokio::test]
    async fn echoing_the_handshake_does_not_authenticate() {
        let (a, mut b) = tokio::io::duplex(256);
        let echo = tokio::spawn(async move {
            let (mut from, mut to) = tokio::io::split(&mut b);
            let _ = tokio::io::copy(&mut from, &mut to).await;
        });
        let mut a: Stream = Box::new(a);
        let result = handshake(&mut a, Side::Dialer, Service::Peer, &secret("s"), &RealRandom).await;
        assert!(matches!(result, Err(AuthError::Mismatch)), "{result:?}");
        drop(a);
        echo.await.expect("the echo ends with its stream");
    }

    #[tokio::test]
    async fn unauthenticated_dialer_receives_no_proof() {
        let (mut stranger, b) = tokio::io::duplex(256);
        let listening = tokio::spawn(async move {
            let mut b: Stream = Box::new(b);
            handshake(&mut b, Side::Listener, Service::Meta, &secret("s"), &RealRandom).await
        });
        let hello = [&MAGIC[..], &[1], &[7; NONCE_BYTES], &[9; PROOF_BYTES]].concat();
        stranger.write_all(&hello).await.expect("sent");
        let mut answer = Vec::new();
        stranger.read_to_end(&mut answer).await.expect("an answer");
        assert_eq!(answer[hello.len() - PROOF_BYTES..], NO_PROOF, "a proof could be compared with guesses");
        assert!(matches!(listening.await.expect("no panic"), Err(AuthError::Mismatch)));
    }

    /// A server dials an address that an attacker has taken over, and the attacker relays all bytes to
    /// another port.
    #[tokio::test]
    async fn proof_for_one_service_is_rejected_by_another() {
        let ends = [Service::Meta, Service::Peer].map(|service| end(service, secret("s")));
        let [meta, peer] = ends;
        let (a, b) = join(peer, meta).await;
        assert!(matches!((&a, &b), (Err(AuthError::Mismatch), Err(AuthError::Mismatch))), "{a:?} {b:?}");
    }

    #[tokio::test]
    async fn handshake_is_compatible_with_the_first_release() {
        for service in [Service::Meta, Service::Peer] {
            let (new, old) = (|| end(service, secret("s")), || first_release(secret("s")));
            for (dialer, listener) in [(new(), old()), (old(), new())] {
                let (a, b) = join(dialer, listener).await;
                assert!(a.is_ok() && b.is_ok(), "{service:?}: {a:?} {b:?}");
            }
        }
    }

    #[test]
    fn a_secret_is_never_printed() {
        assert!(!format!("{:?}", secret("hunter2")).contains("hunter2"));
    }
}
