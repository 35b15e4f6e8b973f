//! Creates the client of a subcommand from its options.

use super::login_failure::LoginFailure;
use super::server::CallResult;
use super::{Admin, Client, Patience};
use crate::admin::login::{self, Login};
use crate::args::keepers::META_OFFSET;
use crate::args::options::{AdminOptions, DEFAULT_TIMEOUT_SECONDS, host_and_port};
use crate::output::Ended;
use capstan_proto::env::{BoxFuture, Env};
use capstan_proto::rpc::v1;
use std::time::Duration;

/// Creates a client for the meta servers given by the flags or the environment, or else for those of the dev
/// cluster.
pub(in crate::admin) fn connect(options: &AdminOptions) -> Result<Client, Ended> {
    let (env, login) = Login::of(options)?;
    connect_as(options, env, login)
}

/// Like [`connect`], for a subcommand that also calls the peer ports of data nodes and therefore needs the
/// cluster secret.
pub(in crate::admin) async fn connect_with_secret(options: &AdminOptions) -> Result<Client, Ended> {
    let (env, login) = Login::for_peer_ports(options)?;
    let mut client = connect_as(options, env, login)?;
    // Without a secret, send a probe: only the servers know whether they require one. Any other error is left
    // to the subcommand's own first request.
    if !client.login.has_secret() {
        let call = |mut admin: Admin| -> BoxFuture<'static, _> {
            Box::pin(async move { admin.members(v1::MembersRequest {}).await })
        };
        let mut needs_secret = false;
        for address in client.addresses.clone() {
            match client.server(&address).call(&call, Duration::ZERO).await {
                // Go on, because this may be the only server with a secret.
                CallResult::LoginFailed(LoginFailure::MissingSecret) => needs_secret = true,
                CallResult::LoginFailed(_) | CallResult::NoReply { .. } if needs_secret => {}
                CallResult::LoginFailed(_)
                | CallResult::NoReply { .. }
                | CallResult::Reply(_)
                | CallResult::Redirect(_)
                | CallResult::Unavailable(_)
                | CallResult::Refused(_) => return Ok(client),
            }
        }
        if needs_secret {
            return Err(login::needs_secret());
        }
    }
    Ok(client)
}

fn connect_as(options: &AdminOptions, env: Env, login: Login) -> Result<Client, Ended> {
    let given = Vec::from_iter(options.meta.iter().filter(|address| !address.is_empty()).cloned());
    let addresses = if given.is_empty() { dev_addresses() } else { given };
    addresses.iter().try_for_each(|address| host_and_port(address)).map_err(Ended::usage)?;
    let client = Client::with_login(env, login, addresses, Duration::from_secs(options.timeout));
    let patience =
        if options.timeout > DEFAULT_TIMEOUT_SECONDS { Patience::Timeout } else { client.patience };
    Ok(Client { warns: true, patience, ..client })
}

/// Returns the addresses of the meta servers of `capstan dev` in the current directory, or its default
/// addresses.
fn dev_addresses() -> Vec<String> {
    let layout = std::fs::read("./capstan-dev/dev.json").unwrap_or_default();
    let layout: serde_json::Value = serde_json::from_slice(&layout).unwrap_or_default();
    let number =
        |name: &str, default| layout[name].as_u64().and_then(|it| it.try_into().ok()).unwrap_or(default);
    let first: u16 = number("port", 7000u16).saturating_add(META_OFFSET);
    (first..first.saturating_add(number("meta", 3))).map(|port| format!("127.0.0.1:{port}")).collect()
}
