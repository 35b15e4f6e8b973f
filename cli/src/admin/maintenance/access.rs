//! `capstan access`: manages the tokens and certificates that can run admin subcommands without the cluster
//! secret.
//!
//! Tokens are generated here and only their hash is sent, so a request can be retried and no server ever has
//! to return a secret.

use crate::admin::client::{Client, connect};
use crate::admin::view::View;
use crate::admin::{change, stale};
use crate::args::access::{AccessArgs, AccessCommand};
use crate::logging;
use crate::output::{self, Code, Ended};
use capstan_proto::access::{AccessChange, Credential, Token};
use capstan_proto::env::{Clock, RealClock, RealRandom, UnixMs};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::{self, verb::Verb};
use serde_json::json;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

pub(super) async fn run(AccessArgs { command, step, options }: AccessArgs) -> Result<Ended, Ended> {
    let mut client = connect(&options)?;
    let (change, summary) = match command {
        AccessCommand::List => return list(&mut stale::connect(&options)?, options.json).await,
        AccessCommand::Whoami => return whoami(&mut stale::connect(&options)?, options.json).await,
        AccessCommand::CreateToken { name, role, .. } if step.dry_run => {
            client.credentials(true).await?;
            return Ok(change::print_dry_run(&format!("{name} has the role {role}"), options.json));
        }
        AccessCommand::CreateToken { name, role, expires_in, output } => {
            let expires = expiry(&mut client, expires_in).await?;
            let asked = Credential { expires, ..Credential::asked(name, role, None) };
            return create(&mut client, asked, output.as_deref(), options.json).await;
        }
        AccessCommand::SetPassword { password_file } => {
            let password = super::password::read(password_file).await?;
            if step.dry_run {
                client.credentials(true).await?;
                return Ok(change::print_dry_run(super::password::DESCRIPTION, options.json));
            }
            return super::password::set(&mut client, password, options.json).await;
        }
        AccessCommand::GrantCert { name, role } => {
            let said = format!("{name} has the role {role}");
            (AccessChange::Grant(Credential::asked(name, role, None)), said)
        }
        AccessCommand::RevokeToken { name } | AccessCommand::RevokeCert { name } => {
            let said = format!("{name} is revoked");
            (AccessChange::Revoke(name), said)
        }
    };
    if step.dry_run {
        client.credentials(true).await?;
        return Ok(change::print_dry_run(&summary, options.json));
    }
    let verb = Verb::Access((&change).into());
    change::propose(
        &mut client,
        change::Change { verb, request_id: None, description: summary, json: options.json },
    )
    .await
}

/// Returns the time at which a token expires that lasts for `seconds` from now.
async fn expiry(client: &mut Client, seconds: Option<u64>) -> Result<Option<UnixMs>, Ended> {
    let Some(seconds) = seconds else { return Ok(None) };
    // A leader of an earlier release would ignore the time, and create a token that never expires.
    let is_unsupported = |member: &v1::Member| member.level < Level::EXPIRING_TOKENS.0;
    let is_active = View::fetch(client).await?.topology.level >= Level::EXPIRING_TOKENS;
    if !is_active && client.group().await?.members.iter().any(is_unsupported) {
        return Err(Ended::refused("--expires-in needs feature level 8: upgrade all servers first"));
    }
    Ok(Some(UnixMs(RealClock.wall().0 + seconds * 1000)))
}

async fn create(
    client: &mut Client,
    asked: Credential,
    file: Option<&Path>,
    json: bool,
) -> Result<Ended, Ended> {
    let token = Token::draw(&RealRandom);
    // Write the token's file before the meta group accepts the token. Otherwise a full disk or a lost reply
    // could leave a valid token of which no copy exists.
    if let Some(path) = file {
        write_new(path, &token).map_err(|why| Ended::refused(format!("{}: {why}", path.display())))?;
    }
    let (name, role) = (v1::Credential::from(&asked.identity).name, asked.role);
    let until = asked.expires.map(|at| format!(" until {}", output::time(at.0))).unwrap_or_default();
    let grant = AccessChange::Grant(Credential { hash: Some(token.hash()), ..asked });
    match (change::ask(client, None, Verb::Access((&grant).into())).await, file) {
        (Ok(_), _) => {}
        (Err(Ended::Failure { code: Code::Unknown, message }), _) => {
            let then =
                if file.is_some() { "the file holds the token" } else { "revoke it and create another" };
            return Err(Ended::Failure {
                code: Code::Unknown,
                message: format!("{message}. If it was created, {then}"),
            });
        }
        (Err(refused), _) => {
            file.into_iter().for_each(|path| _ = std::fs::remove_file(path));
            return Err(refused);
        }
    }
    let created = format!("created the token {name} with the role {role}{until}");
    match (json, file.map(|path| path.display().to_string())) {
        (true, None) => {
            output::json(&json!({ "done": true, "name": name, "role": role.word(), "token": token.reveal() }))
        }
        (true, Some(file)) => {
            output::json(&json!({ "done": true, "name": name, "role": role.word(), "file": file }))
        }
        (false, Some(file)) => output::line(format!("{created}, and wrote it to {file}")),
        (false, None) => {
            logging::error(&format!("{created}; keep it now, because it cannot be shown again"));
            output::verbatim(token.reveal());
        }
    }
    Ok(Ended::Success)
}

fn write_new(path: &Path, token: &Token) -> io::Result<()> {
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    writeln!(file, "{}", token.reveal())?;
    file.sync_all()
}

async fn list(client: &mut Client, json: bool) -> Result<Ended, Ended> {
    let (reply, stale) =
        stale::read(client, async |client, linearizable| client.credentials(linearizable).await).await?;
    let all = reply.credentials.into_iter();
    let expires = |credential: &v1::Credential| Some(credential.expires_ms).filter(|ms| *ms != 0);
    if json {
        let rows = all.map(|it| {
            json!({
                "kind": it.kind, "name": it.name, "role": it.role,
                "granted": output::time(it.granted_ms), "granted_ms": it.granted_ms, "granted_by": it.granted_by,
                "expires": expires(&it).map(output::time), "expires_ms": expires(&it),
            })
        });
        stale::json_rows(rows, stale);
    } else {
        let cells = |it: v1::Credential| {
            let end = match expires(&it) {
                None => "never".to_owned(),
                Some(ms) if ms <= RealClock.wall().0 => "expired".to_owned(),
                Some(ms) => output::time(ms),
            };
            [it.kind, it.name, it.role, output::time(it.granted_ms), it.granted_by, end]
        };
        let rows = all.map(|it| Vec::from_iter(cells(it).iter().map(|cell| output::printable(cell))));
        output::table(&["KIND", "NAME", "ROLE", "GRANTED", "BY", "EXPIRES"], rows);
    }
    Ok(Ended::Success)
}

async fn whoami(client: &mut Client, json: bool) -> Result<Ended, Ended> {
    let stale = stale::Stale::of(&client.group().await?);
    stale.into_iter().for_each(stale::Stale::warn);
    let v1::Credential { kind, name, role, .. } = client.who_am_i().await?;
    match json {
        true => stale::json(json!({ "kind": kind, "name": name, "role": role }), stale),
        false if name.is_empty() && !client.has_secret() => {
            output::line(format!("{role}, as is everybody: the cluster has no secret"));
        }
        false if name.is_empty() => output::line(format!("{role}, by the cluster secret")),
        false => output::line(format!("{role}, by the {kind} {name}")),
    }
    Ok(Ended::Success)
}
