//! The TLS flags of meta servers and admin subcommands, and the arguments of `certs`. A data node's TLS flags
//! are settings.

use super::host::Host;
use capstan_io::tls::ClusterMode;
use clap::Args;
use clap::builder::PossibleValuesParser;
use std::path::PathBuf;

/// TLS flags, named like the corresponding settings of a data node.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct TlsArgs {
    /// Mutual TLS on meta and peer ports; optional also allows plain text [default: yes, if a certificate is
    /// given]
    #[arg(long, global = true, env = "CAPSTAN_TLS_CLUSTER", value_name = "MODE", value_parser = PossibleValuesParser::new(ClusterMode::WORDS.iter().copied()))]
    pub(crate) tls_cluster: Option<String>,
    /// Certificate chain to present, in PEM format
    #[arg(long, global = true, env = "CAPSTAN_TLS_CERT_FILE", value_name = "FILE")]
    pub(crate) tls_cert_file: Option<PathBuf>,
    /// Private key of that certificate
    #[arg(long, global = true, env = "CAPSTAN_TLS_KEY_FILE", value_name = "FILE")]
    pub(crate) tls_key_file: Option<PathBuf>,
    /// Another certificate chain for outgoing connections
    #[arg(long, global = true, env = "CAPSTAN_TLS_CLIENT_CERT_FILE", value_name = "FILE")]
    pub(crate) tls_client_cert_file: Option<PathBuf>,
    /// Private key of that certificate
    #[arg(long, global = true, env = "CAPSTAN_TLS_CLIENT_KEY_FILE", value_name = "FILE")]
    pub(crate) tls_client_key_file: Option<PathBuf>,
    /// The trusted CAs: a PEM file, or a directory of them
    #[arg(long, global = true, env = "CAPSTAN_TLS_CA_CERT_FILE", value_name = "FILE")]
    pub(crate) tls_ca_cert_file: Option<PathBuf>,
    /// Name that the other side's certificate must be valid for [default: any]
    #[arg(long, global = true, env = "CAPSTAN_TLS_PEER_NAME", value_name = "NAME")]
    pub(crate) tls_peer_name: Option<String>,
}

#[derive(Args)]
pub(crate) struct CertsArgs {
    /// Directory for the files; created if it does not exist
    pub(crate) dir: PathBuf,
    /// Host names and IP addresses that the server certificate is valid for, besides loopback
    #[arg(long, value_name = "HOST,...", value_delimiter = ',')]
    pub(crate) host: Vec<Host>,
    /// Days until the server and client certificates expire; a new CA lasts ten years, or as long as they do
    #[arg(long, default_value = "365", value_parser = super::amounts::days)]
    pub(crate) days: u16,
    /// Sign with the CA that `capstan certs` has made in this directory, instead of a new one
    #[arg(long, value_name = "DIR")]
    pub(crate) ca: Option<PathBuf>,
    /// Make only admin.crt and admin.key: a client certificate with this name, for
    /// `capstan access grant-cert`
    #[arg(long, value_name = "NAME", requires = "ca", conflicts_with = "host", value_parser = super::access::new_admin)]
    pub(crate) admin: Option<String>,
}
