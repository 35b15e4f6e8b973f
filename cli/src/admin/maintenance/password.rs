//! `capstan access set-password`: stores the hash of the clients' password in the cluster state, where it overrides
//! `requirepass` on every node.

use crate::admin::change::{self, Change};
use crate::admin::client::Client;
use crate::admin::view::View;
use crate::logging;
use crate::output::Ended;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::users::{PasswordDigest, UserChange};
use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};

/// The limit on the arguments of a client that has not logged in.
const PASSWORD_BYTES_MAX: u64 = 16 << 10;
pub(super) const DESCRIPTION: &str = "the clients' password is changed on all nodes, and neither requirepass nor another password of `default` applies";

/// Reads the password from `file`, or from standard input.
pub(super) async fn read(file: Option<PathBuf>) -> Result<PasswordDigest, Ended> {
    let reading = tokio::task::spawn_blocking(move || read_bytes(file.as_deref()));
    let bytes = reading.await.map_err(Ended::refused)?.map_err(Ended::usage)?;
    parse(&bytes).map(PasswordDigest::of).map_err(Ended::usage)
}

pub(super) async fn set(client: &mut Client, password: PasswordDigest, json: bool) -> Result<Ended, Ended> {
    // Without the cluster state, the change fails with a better message.
    if View::fetch(client).await.is_ok_and(|view| is_default_user_off(&view)) {
        logging::error(
            "warning: the ACL user `default` is off, so the password logs nobody in until `ACL SETUSER default on`",
        );
    }
    let verb = Verb::Users((&UserChange { password: Some(password), ..UserChange::default() }).into());
    change::propose(client, Change { verb, request_id: None, description: DESCRIPTION.to_owned(), json })
        .await
}

fn is_default_user_off(view: &View) -> bool {
    let stored = view.topology.users.get("default");
    stored.is_some_and(|user| !user.rules.0.split(|byte| *byte == b'\n').any(|rule| rule == b"on"))
}

/// Blocking.
fn read_bytes(file: Option<&Path>) -> Result<Vec<u8>, String> {
    let source: Box<dyn Read> = match file {
        Some(path) => {
            Box::new(std::fs::File::open(path).map_err(|why| format!("{}: {why}", path.display()))?)
        }
        None if std::io::stdin().is_terminal() => {
            return Err(
                "a terminal would show the password: pass --password-file, or pipe it to this command"
                    .to_owned(),
            );
        }
        None => Box::new(std::io::stdin()),
    };
    let mut bytes = Vec::new();
    source
        .take(2 * PASSWORD_BYTES_MAX)
        .read_to_end(&mut bytes)
        .map_err(|why| format!("cannot read the password: {why}"))?;
    Ok(bytes)
}

/// Returns the password without the byte order mark and the line end that an editor may have added.
fn parse(bytes: &[u8]) -> Result<&[u8], &'static str> {
    let line = bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(bytes);
    let password = &line[..line.iter().rposition(|byte| !b"\r\n".contains(byte)).map_or(0, |last| last + 1)];
    if password.is_empty() || password.len() as u64 > PASSWORD_BYTES_MAX {
        Err("the password must have between 1 byte and 16 KiB")
    } else if password.iter().any(|byte| b"\0\r\n".contains(byte)) {
        Err("the password must be one line, without zero bytes")
    } else {
        Ok(password)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_one_line_without_its_end() {
        assert_eq!(parse(b"\xEF\xBB\xBFopen sesame \r\n"), Ok(&b"open sesame "[..]));
        assert!([&b""[..], b"\n", b"a\nb", b"\xFF\xFEa\0"].iter().all(|bytes| parse(bytes).is_err()));
    }
}
