//! How two servers convince each other that they know the same cluster secret, before the first byte of anything else.
//!
//! Both sides send a nonce and then an HMAC-SHA-256 over both nonces, each under its own label, so that neither
//! answer can be reflected. Who opened the connection proves first: a stranger who knocks learns nothing that he could
//! guess the secret from. And the label names the service: a server that dials a stranger proves itself to one kind of
//! port only, so he cannot pass that on to another. Without a secret both sides say so, and servers listen on loopback
//! only. This encrypts nothing: with `tls-cluster` it runs inside mutual TLS (docs/operations/tls.md).

use crate::env::{Random, Stream};
use hmac::{Hmac, Mac};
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
const NONCE: usize = 32;
const PROOF: usize = 32;
/// The beginning of a nonce of whoever names the service in his proof. The first release does not, and neither does who
/// speaks to it. Nobody can take the mark off on the way: the proofs are over the nonces.
const NAMES_SERVICE: [u8; 8] = *b"service\x01";
/// What a listener sends instead of a proof to somebody who has proved nothing.
const NO_PROOF: [u8; PROOF] = [0; PROOF];
/// A shorter secret can be found by trying, once somebody has seen a single proof.
const SHORT: usize = 16;
/// A handshake that takes longer is cut off.
pub const HANDSHAKE_LIMIT: Duration = Duration::from_secs(5);

/// The secret that all servers of a cluster share. Never printed.
#[derive(Clone, Default)]
pub struct Secret(Option<Arc<[u8]>>);

impl Secret {
    /// A cluster without a secret: loopback only.
    pub const NONE: Self = Self(None);

    /// The content of a secret file, without white space around it. An empty one is refused.
    pub fn from_text(text: &str) -> Result<Self, AuthError> {
        match text.trim() {
            "" => Err(AuthError::EmptySecret),
            text => Ok(Self(Some(text.as_bytes().into()))),
        }
    }

    /// Whether there is one.
    #[must_use]
    pub const fn is_set(&self) -> bool {
        self.0.is_some()
    }

    /// Whether there is one that can be guessed.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.0.as_ref().is_some_and(|secret| secret.len() < SHORT)
    }

    /// A tag by which holders of the secret compare a password. Without the secret it tells nothing. Never 0.
    #[must_use]
    pub fn tag_of(&self, password: &[u8]) -> u32 {
        let mac = self.prove([b"password tag ", password], [&[0; NONCE]; 2]).finalize().into_bytes();
        u32::from_le_bytes([mac[0], mac[1], mac[2], mac[3]]).max(1)
    }

    fn prove(&self, label: [&[u8]; 2], nonces: [&[u8; NONCE]; 2]) -> Hmac<Sha256> {
        let key: &[u8] = self.0.as_deref().unwrap_or_default();
        // HMAC takes keys of any length; the error type exists for other MACs.
        let mut mac = <Hmac<Sha256> as Mac>::new_from_slice(key)
            .unwrap_or_else(|_| <Hmac<Sha256> as Mac>::new(&Default::default()));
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

/// Why two servers did not agree.
#[derive(Debug, thiserror::Error)]
pub enum AuthError {
    /// A secret file with nothing in it.
    #[error("the cluster secret is empty: put at least one character into its file")]
    EmptySecret,
    /// The other end is no Capstan server, or speaks another version of the handshake.
    #[error("the other side does not speak this version's Capstan handshake")]
    Foreign,
    /// The other end accepts only TLS.
    #[error(
        "the other side requires TLS: set --tls-cluster, --tls-cert-file, --tls-key-file and --tls-ca-cert-file"
    )]
    NeedsTls,
    /// The other end has tried TLS.
    #[error("the other side tried TLS, but tls-cluster is off here")]
    TriedTls,
    /// The TLS handshake failed, for this reason.
    #[error("{0}")]
    Tls(io::Error),
    /// One side has a secret, the other has none.
    #[error("one side has a cluster secret and the other has none: give both the same --secret-file")]
    OneSided,
    /// The secrets differ.
    #[error("the cluster secrets differ: give both servers the same --secret-file")]
    Mismatch,
    /// No answer in time.
    #[error("no complete handshake within {} s", HANDSHAKE_LIMIT.as_secs())]
    Slow,
    /// No answer before its place was needed.
    #[error("too many handshakes are pending, and this one was the oldest")]
    Crowded,
    /// The connection broke.
    #[error("connection broken during the handshake: {0}")]
    Io(#[from] io::Error),
}

impl AuthError {
    /// Tells a refusal in a TLS handshake from a connection that broke.
    #[must_use]
    pub fn of_tls(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidData => Self::Tls(error),
            _ => Self::Io(error),
        }
    }
}

/// The greeting that makes the other side's handshake fail with [`AuthError::NeedsTls`].
pub(crate) fn tls_required() -> Vec<u8> {
    [&NEEDS_TLS[..], &[0; 1 + NONCE]].concat()
}

impl From<AuthError> for io::Error {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::Io(error) => error,
            other => Self::new(io::ErrorKind::PermissionDenied, other.to_string()),
        }
    }
}

/// Which end of the connection this is; the proofs of the two ends differ by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// It opened the connection.
    Dialer,
    /// It accepted the connection.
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

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    /// A meta server's port: its peers, data nodes, admins.
    Meta,
    /// A data node's port for other nodes.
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

/// Runs the handshake on a fresh connection. On success both ends hold the same secret, or both have none, and mean the
/// same service.
pub async fn handshake(
    stream: &mut Stream,
    side: Side,
    service: Service,
    secret: &Secret,
    random: &dyn Random,
) -> Result<(), AuthError> {
    let mut mine = [0; NONCE];
    random.fill(&mut mine);
    mine[..NAMES_SERVICE.len()].copy_from_slice(&NAMES_SERVICE);
    match tokio::time::timeout(HANDSHAKE_LIMIT, exchange(stream, (side, service), secret, &mine)).await {
        Ok(result) => result,
        Err(_) => Err(AuthError::Slow),
    }
}

async fn exchange(
    stream: &mut Stream,
    (side, service): (Side, Service),
    secret: &Secret,
    mine: &[u8; NONCE],
) -> Result<(), AuthError> {
    let mut hello = [0; MAGIC.len() + 1 + NONCE];
    hello[..8].copy_from_slice(&MAGIC);
    hello[8] = u8::from(secret.is_set());
    hello[9..].copy_from_slice(mine);
    send(stream, &hello).await?;
    let mut theirs = [0; MAGIC.len() + 1 + NONCE];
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
    let mut nonce = [0; NONCE];
    nonce.copy_from_slice(&theirs[9..]);
    if nonce == *mine {
        return Err(AuthError::Mismatch);
    }
    let nonces = match side {
        Side::Dialer => [mine, &nonce],
        Side::Listener => [&nonce, mine],
    };
    let named = nonces.iter().all(|nonce| nonce.starts_with(&NAMES_SERVICE));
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
    let mut proof = [0; PROOF];
    stream.read_exact(&mut proof).await?;
    expected.verify_slice(&proof).map_err(|_| AuthError::Mismatch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::RealRandom;

    /// One end of a connection: the service that it means, its secret, its nonce.
    type End = (Service, Secret, [u8; NONCE]);

    fn end(service: Service, secret: Secret) -> End {
        let mut nonce = first_release(secret.clone()).2;
        nonce[..NAMES_SERVICE.len()].copy_from_slice(&NAMES_SERVICE);
        (service, secret, nonce)
    }

    /// It names no service, whichever it means.
    fn first_release(secret: Secret) -> End {
        let mut nonce = [0; NONCE];
        RealRandom.fill(&mut nonce);
        (Service::Peer, secret, nonce)
    }

    async fn join(dialer: End, listener: End) -> (Result<(), AuthError>, Result<(), AuthError>) {
        let (a, b) = tokio::io::duplex(256);
        let run = |stream, side, (service, secret, nonce): End| async move {
            let mut stream: Stream = Box::new(stream);
            exchange(&mut stream, (side, service), &secret, &nonce).await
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
    async fn an_echoing_stranger_proves_nothing() {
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
    async fn a_stranger_who_knocks_is_shown_nothing_that_depends_on_the_secret() {
        let (mut stranger, b) = tokio::io::duplex(256);
        let listening = tokio::spawn(async move {
            let mut b: Stream = Box::new(b);
            handshake(&mut b, Side::Listener, Service::Meta, &secret("s"), &RealRandom).await
        });
        let hello = [&MAGIC[..], &[1], &[7; NONCE], &[9; PROOF]].concat();
        stranger.write_all(&hello).await.expect("sent");
        let mut answer = Vec::new();
        stranger.read_to_end(&mut answer).await.expect("an answer");
        assert_eq!(answer[hello.len() - PROOF..], NO_PROOF, "a proof could be compared with guesses");
        assert!(matches!(listening.await.expect("no panic"), Err(AuthError::Mismatch)));
    }

    /// A server dials an address that is a stranger's now, who carries every byte to another port and back.
    #[tokio::test]
    async fn a_proof_for_one_service_opens_no_other() {
        let ends = [Service::Meta, Service::Peer].map(|service| end(service, secret("s")));
        let [meta, peer] = ends;
        let (a, b) = join(peer, meta).await;
        assert!(matches!((&a, &b), (Err(AuthError::Mismatch), Err(AuthError::Mismatch))), "{a:?} {b:?}");
    }

    #[tokio::test]
    async fn servers_of_the_first_release_are_understood_and_understand() {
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
