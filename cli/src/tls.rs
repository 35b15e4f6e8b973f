//! Loads the TLS credentials of a meta server, a supervisor or an admin subcommand.

use crate::args::TlsArgs;
use crate::certs;
use crate::output::Ended;
use capstan_io::tls::{ClientAuth, ClientOptions, ClusterMode, Connector, Settings, Tls, TlsNet};
use capstan_node::config::{Config, Key};
use capstan_proto::env::Env;
use capstan_proto::rpc::login::TokenTransport;
use std::path::Path;

/// The subdirectory in which `capstan dev --tls` keeps its certificates.
pub(crate) const DEV_DIRECTORY: &str = "tls";

/// Returns `env` with the TLS credentials from `args`, if there are any.
pub(crate) fn with_flags(env: Env, args: &TlsArgs) -> Result<Env, Ended> {
    for_meta(env, args, "no")
}

/// Like `with_flags`, for a server with a metrics port. `metrics_tls` is the value of `metrics-tls`.
pub(crate) fn for_meta(env: Env, args: &TlsArgs, metrics_tls: &str) -> Result<Env, Ended> {
    let given = |path: &Option<std::path::PathBuf>| path.clone().filter(|path| !path.as_os_str().is_empty());
    let settings = Settings {
        cert: given(&args.tls_cert_file),
        key: given(&args.tls_key_file),
        client_cert: given(&args.tls_client_cert_file),
        client_key: given(&args.tls_client_key_file),
        authorities: given(&args.tls_ca_cert_file).into_iter().collect(),
        client_auth: ClientAuth::No,
        metrics: ClientAuth::of_metrics(metrics_tls),
        peer_name: args.tls_peer_name.clone().unwrap_or_default(),
        ..Settings::default()
    };
    let has_files = settings.cert.is_some() || settings.key.is_some() || !settings.authorities.is_empty();
    let mode = match args.tls_cluster.as_deref() {
        Some(word) => ClusterMode::named(word),
        None if has_files => ClusterMode::Yes,
        None => ClusterMode::No,
    };
    let is_incomplete = settings.cert.is_none() || settings.authorities.is_empty();
    if mode == ClusterMode::No && settings.metrics.is_none() && is_incomplete {
        return Ok(env);
    }
    let settings = Settings { for_cluster: mode != ClusterMode::No, ..settings };
    Ok(TlsNet::around(env, Tls::load(settings).map_err(Ended::usage)?, mode))
}

/// Returns `env` with a data node's TLS credentials, if the node uses TLS.
pub(crate) fn with_settings(env: Env, config: &Config) -> Result<Env, Ended> {
    capstan_node::server::with_tls(env, config).map_err(Ended::usage)
}

impl TlsArgs {
    /// Returns the flags for the server certificate that `capstan certs` has created in `dir`.
    pub(crate) fn in_directory(dir: &Path, mode: &str) -> Self {
        Self {
            tls_cluster: Some(mode.to_owned()),
            tls_cert_file: Some(dir.join(certs::SERVER_CERT)),
            tls_key_file: Some(dir.join(certs::SERVER_KEY)),
            tls_ca_cert_file: Some(dir.join(certs::CA_CERT)),
            ..Self::default()
        }
    }

    /// Derives the TLS flags for a meta server or an admin subcommand from a data node's settings.
    pub(crate) fn of_node(config: &Config) -> Self {
        if config.tls_settings(&[]).is_none() {
            // Turn TLS off explicitly if certificate files are configured but unused. A meta server or
            // subcommand would otherwise turn it on when it finds them in the environment.
            let mode = (!config.text(Key::TlsCertFile).is_empty()).then(|| "no".to_owned());
            return Self { tls_cluster: mode, ..Self::default() };
        }
        let text = |key| Some(config.shown(key)).filter(|text| !text.is_empty());
        Self {
            tls_cluster: text(Key::TlsCluster),
            tls_cert_file: text(Key::TlsCertFile).map(Into::into),
            tls_key_file: text(Key::TlsKeyFile).map(Into::into),
            tls_client_cert_file: text(Key::TlsClientCertFile).map(Into::into),
            tls_client_key_file: text(Key::TlsClientKeyFile).map(Into::into),
            tls_ca_cert_file: text(Key::TlsCaCertFile).or_else(|| text(Key::TlsCaCertDir)).map(Into::into),
            tls_peer_name: text(Key::TlsPeerName),
        }
    }

    /// Formats these options as command-line flags, for a child process or a hint.
    pub(crate) fn flags(&self) -> Vec<String> {
        let shown = |path: &Option<std::path::PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let all = [
            ("tls-cluster", self.tls_cluster.clone()),
            ("tls-cert-file", shown(&self.tls_cert_file)),
            ("tls-key-file", shown(&self.tls_key_file)),
            ("tls-client-cert-file", shown(&self.tls_client_cert_file)),
            ("tls-client-key-file", shown(&self.tls_client_key_file)),
            ("tls-ca-cert-file", shown(&self.tls_ca_cert_file)),
            ("tls-peer-name", self.tls_peer_name.clone()),
        ];
        all.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value?))).collect()
    }

    /// Formats the flags as one string, each preceded by a space.
    pub(crate) fn hint(&self) -> String {
        self.flags().iter().map(|flag| format!(" {}", capstan_proto::shell::word(flag))).collect()
    }

    /// Returns these options with the clients' certificate in place of the servers', if `capstan certs` has made both.
    pub(crate) fn for_client(&self) -> Self {
        let beside_server_key = |name| {
            let key = self.tls_key_file.as_ref().filter(|key| key.ends_with(certs::SERVER_KEY))?;
            Some(key.with_file_name(name)).filter(|path| path.exists())
        };
        match [certs::CLIENT_CERT, certs::CLIENT_KEY].map(beside_server_key) {
            [tls_cert_file @ Some(_), tls_key_file @ Some(_)] => {
                Self { tls_cert_file, tls_key_file, ..self.clone() }
            }
            _ => self.clone(),
        }
    }
}

/// Returns the `Env` for an admin subcommand. Without TLS flags or `--secret-file`, it uses the certificates
/// of the dev cluster in the current directory, if there are any. TLS is then optional, because that cluster
/// may have been restarted without `--tls`.
pub(crate) fn for_admin(options: &crate::args::options::AdminOptions) -> Result<Env, Ended> {
    let dev = Path::new("./capstan-dev").join(DEV_DIRECTORY);
    if options.secret_file.is_none() && options.tls.flags().is_empty() && dev.join(certs::SERVER_KEY).exists()
    {
        return with_flags(Env::real(), &TlsArgs::in_directory(&dev, "optional"));
    }
    with_flags(Env::real(), &options.tls)
}

/// Returns the `Env` for a subcommand that logs in with an admin token, and the transports over which the
/// token may be sent. No client certificate is needed.
///
/// Unlike between servers, the server's name is always verified, because an impostor would receive the token.
pub(crate) fn for_token(
    options: &crate::args::options::AdminOptions,
) -> Result<(Env, TokenTransport), Ended> {
    let given = |path: &Option<std::path::PathBuf>| path.clone().filter(|path| !path.as_os_str().is_empty());
    let has_certificate = given(&options.tls.tls_cert_file).is_some();
    let env = if has_certificate { with_flags(Env::real(), &options.tls)? } else { Env::real() };
    let connector = |ca| {
        let server_name = options.tls.tls_peer_name.clone().filter(|name| !name.is_empty());
        Connector::new(&ClientOptions { ca, server_name, ..ClientOptions::default() }).map_err(Ended::usage)
    };
    let dev = Path::new("./capstan-dev").join(DEV_DIRECTORY).join(certs::CA_CERT);
    let way = match (
        options.tls.tls_cluster.as_deref().map(ClusterMode::named),
        given(&options.tls.tls_ca_cert_file),
    ) {
        (None, None) if dev.exists() => TokenTransport::TlsOrLoopback(connector(Some(dev))?),
        (None, None) | (Some(ClusterMode::No), _) => TokenTransport::Loopback,
        (Some(ClusterMode::Optional), ca) => TokenTransport::TlsOrLoopback(connector(ca)?),
        (None | Some(ClusterMode::Yes), ca) => TokenTransport::Tls(connector(ca)?),
    };
    Ok((env, way))
}
