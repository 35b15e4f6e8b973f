//! The setting `rename-command`: commands that clients and scripts must call by another name, or cannot call.
//!
//! A call under a new name gets the command's original name back before anything else reads it. Handlers, ACL
//! rules, statistics and logs therefore see only original names, and never reveal a new one.

use capstan_node_resp::args::{Args, OwnedArgs};
use capstan_node_resp::inline;

/// The renamed and removed commands of a node.
#[derive(Debug, Default)]
pub(crate) struct Renames(Vec<Rename>);

#[derive(Debug)]
struct Rename {
    original: &'static str,
    /// The name that callers must use, or `None` if the command is removed.
    current: Option<Box<[u8]>>,
}

/// What the command table says about a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listed {
    /// A command with this name in lower case.
    Command(&'static str),
    /// A command that only Redis has.
    OnlyInRedis,
    Nothing,
}

/// Looks a name up in the command table.
type LookUp = fn(&[u8]) -> Listed;

/// A call after the renames have been applied to it.
#[derive(Debug)]
pub(crate) enum Translated {
    /// No rename concerns the call's name.
    Unchanged,
    /// The call used a new name. Contains the call with the original name.
    Renamed(OwnedArgs),
    /// The call used the original name of a renamed or removed command.
    Unknown,
}

impl Translated {
    /// Returns the arguments to run in place of `sent`, or `None` if the command is unknown.
    #[inline]
    pub(crate) fn args<'a>(&'a self, sent: Args<'a>) -> Option<Args<'a>> {
        match self {
            Self::Unchanged => Some(sent),
            Self::Renamed(owned) => Some(owned.args()),
            Self::Unknown => None,
        }
    }
}

impl Renames {
    /// Parses the setting, which has one `COMMAND NEW-NAME` per line. The valid lines apply in order. Also
    /// returns the first error, which names its line by position, because a new name may be a secret.
    pub(crate) fn parse(look_up: LookUp, setting: &str) -> (Self, Result<(), String>) {
        let (mut renames, mut outcome) = (Self::default(), Ok(()));
        for (number, line) in (1..).zip(setting.lines()) {
            let added = renames.add(look_up, line);
            outcome = outcome.and(added.map_err(|why| format!("rename-command, entry {number}: {why}")));
        }
        (renames, outcome)
    }

    fn add(&mut self, look_up: LookUp, line: &str) -> Result<(), &'static str> {
        let (mut spans, mut bytes) = (Vec::new(), Vec::new());
        inline::split(line.as_bytes(), &mut spans, &mut bytes).map_err(|_| "the quotes are unbalanced")?;
        let words = Args::new(&bytes, &spans, &[]);
        // An empty argument of the flag leaves only the space before it.
        if words.len() != 2 && !(words.len() == 1 && line.ends_with(' ')) {
            return Err(
                "write `rename-command COMMAND NEW-NAME`, with \"\" as the name to remove the command",
            );
        }
        let (old_name, new_name) = (words.at(0), words.at(1));
        let meaning = |name| self.original(name).map_or(Listed::Nothing, look_up);
        let original = match meaning(old_name) {
            Listed::Command(original) => original,
            Listed::OnlyInRedis => return Ok(()),
            Listed::Nothing => return Err("there is no such command, or it is renamed already"),
        };
        if matches!(meaning(new_name), Listed::Command(owner) if owner != original) {
            return Err("another command has the new name already");
        }
        self.0.retain(|rename| rename.original != original);
        self.0.push(Rename { original, current: (!new_name.is_empty()).then(|| new_name.into()) });
        Ok(())
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the name under which the command table has the command that callers know as `name`, or `None`
    /// if `name` was taken away.
    pub(crate) fn original<'a>(&self, name: &'a [u8]) -> Option<&'a [u8]> {
        let is_current =
            |rename: &&Rename| rename.current.as_ref().is_some_and(|it| it.eq_ignore_ascii_case(name));
        if let Some(rename) = self.0.iter().find(is_current) {
            return Some(rename.original.as_bytes());
        }
        let is_taken_away = self.0.iter().any(|rename| rename.original.as_bytes().eq_ignore_ascii_case(name));
        (!is_taken_away).then_some(name)
    }

    /// Applies the renames to a call.
    #[inline]
    pub(crate) fn translate(&self, sent: Args<'_>) -> Translated {
        if self.is_empty() {
            return Translated::Unchanged;
        }
        match self.original(sent.at(0)) {
            Some(name) if name == sent.at(0) => Translated::Unchanged,
            Some(name) => Translated::Renamed(sent.to_owned_with_name(name)),
            None => Translated::Unknown,
        }
    }

    /// Returns whether the command with the original name `name` can be called under some name.
    pub(crate) fn is_available(&self, name: &str) -> bool {
        !self.0.iter().any(|rename| rename.original == name && rename.current.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn look_up(name: &[u8]) -> Listed {
        let known = ["config", "del", "flushall", "get", "keys", "ping", "set"];
        let found = known.into_iter().find(|known| known.as_bytes().eq_ignore_ascii_case(name));
        found.map_or(if name == b"VADD" { Listed::OnlyInRedis } else { Listed::Nothing }, Listed::Command)
    }

    #[test]
    fn lines_apply_in_order_so_that_two_commands_can_swap_names() {
        let setting = "GET tmp\nSET GET\nTMP set\nKEYS \"\"\nFLUSHALL \nVADD \"\"\nPING ping";
        let (renames, outcome) = Renames::parse(look_up, setting);
        assert_eq!(outcome, Ok(()));
        let original = |name: &'static str| renames.original(name.as_bytes()).map(<[u8]>::to_ascii_lowercase);
        for (name, expected) in [("Get", "set"), ("SET", "get"), ("PING", "ping"), ("DEL", "del"), ("", "")] {
            assert_eq!(original(name), Some(expected.into()), "{name}");
        }
        assert_eq!([original("keys"), original("FLUSHALL")], [None, None]);
    }

    #[test]
    fn invalid_line_is_named_by_its_position_and_not_quoted() {
        for (line, expected) in [
            ("FLUSHAL hunter2", "no such command"),
            ("CONFIG hunter2", "renamed already"),
            ("KEYS hunter2", "has the new name already"),
            ("KEYS GET", "has the new name already"),
            ("CONFIG SET hunter2", "COMMAND NEW-NAME"),
            ("KEYS", "COMMAND NEW-NAME"),
            ("KEYS \"hunter2", "unbalanced"),
        ] {
            let error = Renames::parse(look_up, &format!("CONFIG hunter2\n{line}")).1.expect_err(line);
            assert!(
                error.contains("entry 2") && error.contains(expected) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
