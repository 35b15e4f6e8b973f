//! Asks the source about the commands in its replication stream that `changes.rs` does not know: those of
//! newer releases and of modules that are not built in, and renamed ones.
//!
//! If the source names keys for such a command, the import copies them again. Otherwise the command may have
//! changed anything, as a flush does, so the import stops.

use super::Options;
use super::changes::{self, Change};
use crate::client::unless_transient;
use crate::connection::Connection;
use crate::layout::Route;
use crate::resp::Reply;
use crate::{Error, Result};
use bytes::Bytes;
use std::collections::HashMap;

/// What COMMAND INFO says about a command.
#[derive(Clone)]
struct Description {
    /// The name that the command had before any rename.
    original: Bytes,
    /// Whether every call has a key.
    has_fixed_key: bool,
}

/// Identifies the commands of one primary's replication stream.
pub(super) struct CommandResolver<'a> {
    options: &'a Options,
    route: &'a Route,
    /// Opened at the first unknown command.
    connection: Option<Connection>,
    /// By name in upper case. It has only commands that the source has described.
    described: HashMap<Vec<u8>, Description>,
}

impl<'a> CommandResolver<'a> {
    pub(super) fn new(options: &'a Options, route: &'a Route) -> Self {
        Self { options, route, connection: None, described: HashMap::new() }
    }

    /// Returns the original name of the command `words`, or `None` if the user wants it skipped. Fails if its
    /// changes cannot be found.
    pub(super) async fn original_name(&mut self, words: &[&[u8]]) -> Result<Option<Bytes>> {
        let Some((&name, args)) = words.split_first() else { return Ok(None) };
        let configured_name = self.options.source.renames.original(name);
        if changes::of(&[&[configured_name], args].concat(), 0) != Change::Unknown {
            return Ok(Some(Bytes::copy_from_slice(configured_name)));
        }
        let skipped = &self.options.skipped_commands;
        let is_skipped = skipped.iter().any(|skipped| skipped.as_bytes().eq_ignore_ascii_case(name));
        let Description { original, has_fixed_key } = match self.describe(name).await {
            Err(Error::Refused(_)) if is_skipped => return Ok(None),
            description => description?,
        };
        // Skipping a renamed flush would keep keys alive that the source has deleted.
        let change = changes::of(&[&[&original[..]], args].concat(), 0);
        if is_skipped && matches!(change, Change::Unknown | Change::Nothing) {
            return Ok(None);
        }
        if has_fixed_key
            || !self.ask(&[&[&b"COMMAND"[..], b"GETKEYS"], words].concat()).await?.items().is_empty()
        {
            return Ok(Some(original));
        }
        let original = shown(&original).to_uppercase();
        Err(if matches!(&*original, "EVAL" | "EVALSHA") {
            self.script_refusal(name)
        } else if original.eq_ignore_ascii_case(&shown(name)) {
            self.refusal(name, "COMMAND GETKEYS returns no keys")
        } else {
            self.rename_refusal(name, &original)
        })
    }

    async fn describe(&mut self, name: &[u8]) -> Result<Description> {
        if let Some(description) = self.described.get(&name.to_ascii_uppercase()) {
            return Ok(description.clone());
        }
        let reply = self.ask(&[b"COMMAND", b"INFO", name]).await?;
        if let Reply::Error(why) = &reply {
            let why = format!("COMMAND INFO is refused ({why}); allow +command|info and +command|getkeys");
            return Err(self.refusal(name, &why));
        }
        let Some([Reply::Text(original), _, _, Reply::Integer(first_key), ..]) =
            reply.items().first().map(Reply::items)
        else {
            return Err(self.refusal(name, "COMMAND INFO does not know it"));
        };
        let description = Description { original: original.clone(), has_fixed_key: *first_key > 0 };
        self.described.insert(name.to_ascii_uppercase(), description.clone());
        Ok(description)
    }

    /// Sends a command to the source. A permanent error is returned as a reply.
    async fn ask(&mut self, words: &[&[u8]]) -> Result<Reply> {
        // The source may have closed a connection that was idle.
        let reply_on_open_connection = match &mut self.connection {
            Some(connection) => connection.call(words).await.ok(),
            None => None,
        };
        let reply = match reply_on_open_connection {
            Some(reply) => reply,
            None => {
                self.connection.insert(self.options.source.connect(self.route).await?).call(words).await?
            }
        };
        unless_transient(reply, "COMMAND", &format!("the source {}", self.route.first))
    }

    /// Redis before 7 can replicate a script itself instead of its writes.
    fn script_refusal(&self, name: &[u8]) -> Error {
        let (address, name) = (&self.route.first, shown(name));
        Error::Refused(format!(
            "the source {address} has replicated a script that declares no keys, and the import cannot tell what \
             that has changed. Set `lua-replicate-commands yes` on the source, and import into an empty target. \
             If no such script changes keys, use --skip-command {name}"
        ))
    }

    fn rename_refusal(&self, name: &[u8], original: &str) -> Error {
        let (address, name) = (&self.route.first, shown(name));
        Error::Refused(format!(
            "the source {address} has replicated the unknown command '{name}', which it describes as {original}. Run \
             the import again with --source-config and the source's redis.conf, or with --source-rename-command \
             {original} {name}"
        ))
    }

    fn refusal(&self, name: &[u8], why: &str) -> Error {
        let (address, name) = (&self.route.first, shown(name));
        Error::Refused(format!(
            "the source {address} has replicated the unknown command '{name}', and the import cannot tell what \
             that has changed: {why}. If the command is renamed, run the import again with \
             --source-rename-command ORIGINAL-NAME {name}, or --source-config. If it changes no keys, use \
             --skip-command {name}"
        ))
    }
}

fn shown(name: &[u8]) -> String {
    name.escape_ascii().to_string()
}
