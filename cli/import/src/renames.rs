//! The commands that a server has renamed with `rename-command`. Requests must use the new names, and its
//! replication stream has both the new and the original ones.

use capstan_node_resp::args::Args;
use capstan_node_resp::inline;
use capstan_resp_client::{Decoder, Limits, Value, encode_command};
use std::borrow::Cow;

/// The renamed commands of a server. It does not implement `Debug`, because a new name may be a secret.
#[derive(Clone, Default)]
pub struct Renames(Vec<Rename>);

#[derive(Clone)]
struct Rename {
    original: Vec<u8>,
    current: Vec<u8>,
}

impl Renames {
    /// Records that the command `old_name` was renamed. An empty `new_name` removes the command.
    pub fn add(&mut self, old_name: &[u8], new_name: &[u8]) {
        let original = self.original(old_name).to_vec();
        self.0.retain(|rename| !rename.original.eq_ignore_ascii_case(&original));
        if !new_name.is_empty() {
            self.0.push(Rename { original, current: new_name.to_vec() });
        }
    }

    /// Like [`Self::add`], for the arguments of a `rename-command` line.
    pub fn add_directive(&mut self, arguments: &str) -> Result<(), &'static str> {
        let (mut spans, mut bytes) = (Vec::new(), Vec::new());
        let is_split = inline::split(arguments.as_bytes(), &mut spans, &mut bytes).is_ok();
        if !is_split || spans.len() != 2 {
            return Err("write `rename-command COMMAND NEW-NAME`");
        }
        let words = Args::new(&bytes, &spans, &[]);
        self.add(words.at(0), words.at(1));
        Ok(())
    }

    /// Returns the original name of the command that the server knows as `name`.
    pub(crate) fn original<'a>(&'a self, name: &'a [u8]) -> &'a [u8] {
        let found = self.0.iter().find(|rename| rename.current.eq_ignore_ascii_case(name));
        found.map_or(name, |rename| &rename.original)
    }

    /// Returns whether the server knows the command `name` under another name.
    pub(crate) fn is_renamed(&self, name: &[u8]) -> bool {
        !self.current(name).eq_ignore_ascii_case(name)
    }

    fn current<'a>(&'a self, name: &'a [u8]) -> &'a [u8] {
        let found = self.0.iter().find(|rename| rename.original.eq_ignore_ascii_case(name));
        found.map_or(name, |rename| &rename.current)
    }

    /// Gives the encoded `commands` the names that the server knows.
    pub(crate) fn apply<'a>(&self, commands: &'a [u8]) -> Cow<'a, [u8]> {
        if self.0.is_empty() {
            return commands.into();
        }
        let limits = Limits { bulk_bytes_max: usize::MAX, values_max: usize::MAX, ..Limits::default() };
        let (mut decoder, mut renamed) = (Decoder::new(limits), Vec::with_capacity(commands.len()));
        decoder.feed(commands);
        while let Ok(Some(Value::Array(items))) = decoder.decode() {
            let texts = items.iter().map(|item| if let Value::Bulk(text) = item { &text[..] } else { &[] });
            let mut words = Vec::from_iter(texts);
            if let Some(name) = words.first_mut() {
                *name = self.current(name);
            }
            encode_command(&words, &mut renamed);
        }
        renamed.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::encode;

    #[test]
    fn renames_apply_in_order_and_only_to_the_names_of_commands() {
        let mut renames = Renames::default();
        for line in ["dump first", "FIRST \"second name\"", "INFO gone", "gone \"\""] {
            renames.add_directive(line).unwrap();
        }
        assert!(renames.add_directive("DUMP").is_err());
        assert_eq!(renames.original(b"Second Name"), b"dump");
        assert_eq!(renames.original(b"first"), b"first");
        let sent = [encode(&["DUMP", "DUMP"]), encode(&["INFO", ""])].concat();
        assert_eq!(*renames.apply(&sent), [encode(&["second name", "DUMP"]), encode(&["INFO", ""])].concat());
    }
}
