//! Asks the source about the commands in its replication stream that `changes.rs` does not know: those of
//! modules and newer releases, and renamed ones.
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
pub(super) struct Identifier<'a> {
    options: &'a Options,
    route: &'a Route,
    /// Opened at the first unknown command.
    connection: Option<Connection>,
    /// By name in upper case. It has only commands that the source has described.
    described: HashMap<Vec<u8>, Description>,
}

impl<'a> Identifier<'a> {
    pub(super) fn new(options: &'a Options, route: &'a Route) -> Self {
        Self { options, route, connection: None, described: HashMap::new() }
    }

    /// Returns the original name of the command `words`, or `None` if the user wants it skipped. Fails if its
    /// changes cannot be found.
    pub(super) async fn original_name(&mut self, words: &[&[u8]]) -> Result<Option<Bytes>> {
        let Some((&name, args)) = words.split_first() else { return Ok(None) };
        let told = self.options.source.renames.original(name);
        if changes::of(&[&[told], args].concat(), 0) != Change::Unknown {
            return Ok(Some(Bytes::copy_from_slice(told)));
        }
        if self.options.skipped_commands.iter().any(|skipped| skipped.as_bytes().eq_ignore_ascii_case(name)) {
            return Ok(None);
        }
        let Description { original, has_fixed_key } = self.describe(name).await?;
        if has_fixed_key
            || !self.ask(&[&[&b"COMMAND"[..], b"GETKEYS"], words].concat()).await?.items().is_empty()
        {
            return Ok(Some(original));
        }
        let why = match original.eq_ignore_ascii_case(name) {
            true => "it names no keys for it".to_owned(),
            false => {
                format!("it names no keys for it, and describes it as {}", shown(&original).to_uppercase())
            }
        };
        Err(self.refusal(name, &why))
    }

    async fn describe(&mut self, name: &[u8]) -> Result<Description> {
        if let Some(description) = self.described.get(&name.to_ascii_uppercase()) {
            return Ok(description.clone());
        }
        let reply = self.ask(&[b"COMMAND", b"INFO", name]).await?;
        if let Reply::Error(why) = &reply {
            let why = format!("it refuses COMMAND INFO ({why}); allow +command|info and +command|getkeys");
            return Err(self.refusal(name, &why));
        }
        let Some([Reply::Text(original), _, _, Reply::Integer(first_key), ..]) =
            reply.items().first().map(Reply::items)
        else {
            return Err(self.refusal(name, "it does not describe it"));
        };
        let description = Description { original: original.clone(), has_fixed_key: *first_key > 0 };
        self.described.insert(name.to_ascii_uppercase(), description.clone());
        Ok(description)
    }

    /// Sends a command to the source. A permanent error is returned as a reply.
    async fn ask(&mut self, words: &[&[u8]]) -> Result<Reply> {
        // The source may have closed a connection that was idle.
        let earlier = match &mut self.connection {
            Some(connection) => connection.call(words).await.ok(),
            None => None,
        };
        let reply = match earlier {
            Some(reply) => reply,
            None => {
                self.connection.insert(self.options.source.connect(self.route).await?).call(words).await?
            }
        };
        unless_transient(reply, "COMMAND", &format!("the source {}", self.route.first))
    }

    fn refusal(&self, name: &[u8], why: &str) -> Error {
        let (address, name) = (&self.route.first, shown(name));
        Error::Refused(format!(
            "the source {address} has replicated the unknown command '{name}', and the import cannot tell what \
             that has changed: {why}. If the command is renamed, run the import again with \
             --source-rename-command COMMAND {name}, or --source-config. If it changes no keys, use \
             --skip-command {name}"
        ))
    }
}

fn shown(name: &[u8]) -> String {
    name.escape_ascii().to_string()
}
