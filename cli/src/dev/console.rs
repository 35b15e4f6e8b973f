//! The web consoles of a dev cluster, one on each meta server. They are on by default.
//!
//! The token in the printed URL is not in the cluster state, and opens only these consoles. To change it,
//! delete its file and restart the cluster.

use super::HOST;
use super::layout::Layout;
use crate::args::ConsoleArgs;
use crate::output::Ended;
use crate::secret;
use capstan_proto::access::Token;
use capstan_proto::env::Env;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::path::{Path, PathBuf};

/// The default distance from the first data node's port to the first console's.
const OFFSET: u16 = 30_000;
/// The file, in the cluster's directory, with the token that the printed URL logs in with.
const TOKEN_FILE: &str = "console-token";

/// The consoles' ports, in the order of the meta servers, and their token.
pub(super) struct Consoles {
    address: IpAddr,
    ports: Vec<u16>,
    token_file: PathBuf,
    token: Token,
}

impl Consoles {
    /// Chooses the ports: those starting at `asked`, or else the default ones. An unavailable port is an
    /// error if it was asked for; if it is a default, any free port takes its place.
    pub(super) fn prepare(
        env: &Env,
        dir: &Path,
        layout: &Layout,
        address: IpAddr,
        asked: Option<u16>,
    ) -> Result<Self, Ended> {
        let first = asked.or(layout.port.checked_add(OFFSET));
        let bind = |number: u16| {
            let port = first.and_then(|first| first.checked_add(number)).ok_or(io::ErrorKind::InvalidInput);
            let wanted = port.map_err(io::Error::from).and_then(|port| TcpListener::bind((address, port)));
            if asked.is_some() { wanted } else { wanted.or_else(|_| TcpListener::bind((address, 0))) }
        };
        let listeners: io::Result<Vec<_>> = (0..layout.meta).filter(|_| asked != Some(0)).map(bind).collect();
        let ports = listeners.and_then(|all| all.iter().map(|it| Ok(it.local_addr()?.port())).collect());
        let ports = ports.map_err(|why| {
            let first = first.unwrap_or_default();
            Ended::refused(format!("the console ports from {first} on: {why}. Choose another --console-port"))
        })?;
        let token_file = dir.join(TOKEN_FILE);
        let failed = |why: io::Error| Ended::refused(format!("{}: {why}", token_file.display()));
        secret::write_unless_present(&token_file, Token::draw(&*env.random).reveal()).map_err(failed)?;
        let token = Token::from_text(&std::fs::read_to_string(&token_file).map_err(failed)?);
        let token = token.ok_or_else(|| failed(io::Error::other("it holds no token: delete it")))?;
        Ok(Self { address, ports, token_file, token })
    }

    pub(super) fn ports(&self) -> &[u16] {
        &self.ports
    }

    /// Returns the environment of the meta server at `index`. That server also starts if its console cannot.
    pub(super) fn variables(&self, index: usize) -> Vec<(String, String)> {
        let args = ConsoleArgs {
            console_port: self.ports.get(index).copied().unwrap_or(0),
            console_bind: Some(format!("-{}", self.address)),
            console_hosts: Vec::new(),
            console_token_file: Some(self.token_file.clone()),
            console_allow_plain_http: !self.address.is_loopback(),
        };
        args.variables()
    }

    /// Returns the URL that logs in to the first console. The token is in the fragment, which a browser sends
    /// to no server.
    pub(super) fn url(&self, scheme: &str) -> Option<String> {
        Some(format!("{scheme}://{HOST}:{}/#token={}", self.ports.first()?, self.token.reveal()))
    }
}
