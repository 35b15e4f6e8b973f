//! How an admin subcommand logs in to the meta group: with a token, else with the cluster secret, else with
//! its certificate.

use crate::args::options::AdminOptions;
use crate::output::Ended;
use crate::{secret, tls};
use capstan_io::tls::Connector;
use capstan_proto::access::{Identity, ON_BEHALF_HEADER, Token};
use capstan_proto::auth::Secret;
use capstan_proto::env::Env;
use capstan_proto::rpc::login::{self, TokenTransport};
use capstan_proto::rpc::transport::{self, BadAddress};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// The environment variable that holds the admin token. There is no flag for it, because flags are visible in
/// the process list.
const TOKEN_VARIABLE: &str = "CAPSTAN_TOKEN";
const TOKEN_FILE_BYTES_MAX: u64 = 4096;

/// The credential presented to a meta server.
#[derive(Clone)]
pub(super) enum Login {
    /// The cluster secret. It may be unset, for servers that run without one.
    Secret(Secret),
    Token(Token, TokenTransport),
    Certificate(Connector),
    /// The cluster secret, limited to the role of the console's user if that user has a token.
    Console(Secret, Option<Identity>),
}

/// A gRPC interceptor that adds the header which names the caller, if there is one, to each request.
#[derive(Clone)]
pub(super) struct CallerHeader(Option<(&'static str, AsciiMetadataValue)>);

impl Interceptor for CallerHeader {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some((name, value)) = &self.0 {
            request.metadata_mut().insert(*name, value.clone());
        }
        Ok(request)
    }
}

impl Login {
    /// Returns the `Env` with its TLS credentials, and the login selected by flags and environment variables.
    pub(super) fn of(options: &AdminOptions) -> Result<(Env, Self), Ended> {
        if let Some(token) = token(options)? {
            let (env, way) = tls::for_token(options)?;
            return Ok((env, Self::Token(token, way)));
        }
        let (secret, env) = (secret::read_or_dev(options.secret_file.as_deref())?, tls::for_admin(options)?);
        let is_wanted = !secret.is_set() && options.tls.tls_cluster.as_deref() != Some("no");
        let certificate = env.net.tls().filter(|_| is_wanted).map(|tls| tls.connector());
        Ok((env, certificate.map_or(Self::Secret(secret), Self::Certificate)))
    }

    /// Returns the login for a subcommand that uses peer ports, which accept only the cluster secret. The
    /// secret is then used for the meta group too: a token's role might not allow reading the ACL users, and a
    /// backup would lack them.
    pub(super) fn for_peer_ports(options: &AdminOptions) -> Result<(Env, Self), Ended> {
        let secret = secret::read_or_dev(options.secret_file.as_deref())?;
        if !secret.is_set() && token(options)?.is_some() {
            return Err(needs_secret());
        }
        if options.token_file.is_some() || std::env::var_os(TOKEN_VARIABLE).is_some_and(|it| !it.is_empty()) {
            tracing::warn!("this subcommand needs the cluster secret, so it ignores the admin token");
        }
        Ok((tls::for_admin(options)?, Self::Secret(secret)))
    }

    pub(super) fn channel(&self, env: &Env, address: &str) -> Result<Channel, BadAddress> {
        match self {
            Self::Secret(secret) | Self::Console(secret, _) => transport::channel(env, secret, address),
            Self::Token(_, way) => login::for_token(env, way, address),
            Self::Certificate(tls) => login::for_certificate(env, tls, address),
        }
    }

    pub(super) fn caller_header(&self) -> CallerHeader {
        let (name, text) = match self {
            Self::Token(token, _) => ("authorization", format!("Bearer {}", token.reveal())),
            Self::Console(_, Some(identity)) => (ON_BEHALF_HEADER, identity.to_string()),
            Self::Secret(_) | Self::Certificate(_) | Self::Console(_, None) => return CallerHeader(None),
        };
        // An empty header is refused, whereas none at all could give the rights of the secret.
        let mut value = text.parse().unwrap_or_else(|_| AsciiMetadataValue::from_static(""));
        value.set_sensitive(true);
        CallerHeader(Some((name, value)))
    }

    /// Returns the author that a change should claim, given that of the subcommand.
    pub(super) fn author(&self, of_subcommand: &str) -> String {
        match self {
            Self::Console(_, Some(identity)) => identity.to_string(),
            Self::Console(_, None) => "console".to_owned(),
            Self::Secret(_) | Self::Token(..) | Self::Certificate(_) => of_subcommand.to_owned(),
        }
    }

    pub(super) const fn has_secret(&self) -> bool {
        matches!(self, Self::Secret(secret) | Self::Console(secret, _) if secret.is_set())
    }

    /// Returns the TLS connector of a token login, for connecting to the client ports of data nodes.
    pub(super) fn connector(&self) -> Option<Connector> {
        let Self::Token(_, TokenTransport::Tls(tls) | TokenTransport::TlsOrLoopback(tls)) = self else {
            return None;
        };
        Some(tls.clone())
    }
}

pub(super) fn needs_secret() -> Ended {
    Ended::refused(
        "this subcommand uses the peer ports of data nodes, which need the cluster secret: pass --secret-file. \
         No token or certificate opens them",
    )
}

/// Reads the admin token from `--token-file` or the environment. Errors do not include the text that was
/// read, because it may be some other secret.
fn token(options: &AdminOptions) -> Result<Option<Token>, Ended> {
    let (text, source) = match options.token_file.as_deref().filter(|path| !path.as_os_str().is_empty()) {
        Some(path) if path.to_str().and_then(Token::from_text).is_some() => {
            return Err(Ended::usage("--token-file takes the name of a file, not the token"));
        }
        Some(path) => {
            let source = format!("token file {}", path.display());
            (read(path).map_err(|why| Ended::refused(format!("{source}: {why}")))?, source)
        }
        None => match std::env::var_os(TOKEN_VARIABLE) {
            Some(text) if text.is_empty() => {
                tracing::warn!(
                    "{TOKEN_VARIABLE} is empty, so this subcommand falls back to the cluster secret or a certificate"
                );
                return Ok(None);
            }
            Some(text) => (text.to_string_lossy().into_owned(), TOKEN_VARIABLE.to_owned()),
            None => return Ok(None),
        },
    };
    let bad = || Ended::refused(format!("{source} holds no token: `capstan access create-token` makes one"));
    Token::from_text(&text).map(Some).ok_or_else(bad)
}

fn read(path: &Path) -> std::io::Result<String> {
    let (file, mut text) = (std::fs::File::open(path)?, String::new());
    let about = file.metadata()?;
    if about.is_file() && about.permissions().mode() & 0o077 != 0 {
        tracing::warn!(path = %path.display(), "the token file can be read by others: chmod 600 it");
    }
    file.take(TOKEN_FILE_BYTES_MAX).read_to_string(&mut text)?;
    Ok(text)
}
