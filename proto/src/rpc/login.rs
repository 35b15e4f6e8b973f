//! Channels to a meta server for an administrator who has a token or a certificate instead of the cluster
//! secret.
//!
//! Anyone who sees a token can use it, so it is sent only over TLS to a server with a verified name, or over
//! loopback.

use super::transport::{self, BadAddress};
use crate::auth::{self, Secret, Service, Side};
use crate::env::{Env, Stream};
use capstan_io::tls::MetaProtocol;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::Channel;

pub use capstan_io::tls::{ClientOptions, Connector, TlsError};

/// The first byte of HTTP/2 in plain text.
pub(super) const HTTP2_FIRST_BYTE: u8 = b'P';

/// The transports over which a token may be sent.
#[derive(Debug, Clone)]
pub enum TokenTransport {
    /// Inside TLS.
    Tls(Connector),
    /// TLS if the server supports it, and otherwise like [`TokenTransport::Loopback`].
    TlsOrLoopback(Connector),
    /// In plain text, to a loopback address only.
    Loopback,
}

/// Creates a channel over which a token can be sent safely.
pub fn for_token(env: &Env, way: &TokenTransport, address: &str) -> Result<Channel, BadAddress> {
    let (env, way) = (env.clone(), way.clone());
    transport::channel_over(address, move |address| {
        let (env, way) = (env.clone(), way.clone());
        Box::pin(async move {
            match &way {
                TokenTransport::Tls(tls) => encrypted(&env, tls, &address).await,
                TokenTransport::TlsOrLoopback(tls) => match encrypted(&env, tls, &address).await {
                    Err(_) if transport::is_loopback(&address) => plain(&env, &address).await,
                    opened => opened,
                },
                TokenTransport::Loopback => plain(&env, &address).await,
            }
        })
    })
}

/// Creates a channel that logs in with the client certificate of `tls`. If the server has no cluster secret,
/// it admits the channel like any other client.
pub fn for_certificate(env: &Env, tls: &Connector, address: &str) -> Result<Channel, BadAddress> {
    let (env, tls) = (env.clone(), tls.clone());
    transport::channel_over(address, move |address| {
        let (env, tls) = (env.clone(), tls.clone());
        Box::pin(async move {
            let offered = [MetaProtocol::Handshake, MetaProtocol::Grpc];
            match tls.negotiate(&address, env.net.connect_plain(&address).await?, &offered).await {
                Ok((stream, MetaProtocol::Grpc)) => Ok(stream),
                Ok((mut stream, MetaProtocol::Handshake)) => {
                    auth::handshake(&mut stream, Side::Dialer, Service::Meta, &Secret::NONE, &*env.random)
                        .await?;
                    Ok(stream)
                }
                // The TLS handshake failed. Try an ordinary connection without a secret, which falls back to
                // plain text under `tls-cluster optional`.
                Err(error) => {
                    transport::dial(&env, Service::Meta, &Secret::NONE, &address).await.or(Err(error))
                }
            }
        })
    })
}

fn refused(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why.to_owned())
}

async fn encrypted(env: &Env, tls: &Connector, address: &str) -> io::Result<Stream> {
    match tls.negotiate(address, env.net.connect_plain(address).await?, &[MetaProtocol::Grpc]).await? {
        (stream, MetaProtocol::Grpc) => Ok(stream),
        (_, MetaProtocol::Handshake) => Err(refused("this port takes no tokens")),
    }
}

async fn plain(env: &Env, address: &str) -> io::Result<Stream> {
    if !transport::is_loopback(address) {
        return Err(refused(
            "a token is sent beyond loopback only over TLS: pass --tls-ca-cert-file, and turn on tls-cluster on the meta servers",
        ));
    }
    // Probe with a separate connection to find out whether the server expects another protocol. HTTP/2 would
    // only report a broken frame.
    let (mut trial, mut first) = (env.net.connect_plain(address).await?, [0; 8]);
    trial.write_all(&[HTTP2_FIRST_BYTE]).await?;
    trial.read_exact(&mut first).await?;
    match first {
        auth::NEEDS_TLS => Err(refused("the other side requires TLS: pass --tls-ca-cert-file")),
        auth::MAGIC => Err(refused("this port takes no tokens, or runs an earlier release")),
        _ => env.net.connect_plain(address).await,
    }
}

/// The former name of [`TokenTransport`].
#[deprecated(since = "0.3.0", note = "renamed to `TokenTransport`")]
pub use self::TokenTransport as TokenWay;
