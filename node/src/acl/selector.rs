//! A selector: a set of commands, keys and channels that may be used together. A user has one or more.

use super::catalog::Catalog;
use super::key_pattern::{Head, KeyPattern};
use super::user::{RuleError, check_list_limit};
use capstan_node_resp::glob::{self, Case};

/// The access that a command needs to a key, or that a pattern grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Access {
    /// The value is returned, or copied.
    pub read: bool,
    /// The key is changed.
    pub write: bool,
}

impl Access {
    pub const READ: Self = Self { read: true, write: false };
    /// Read and write access.
    pub const FULL: Self = Self { read: true, write: true };

    #[inline]
    const fn covers(self, needs: Self) -> bool {
        (self.read || !needs.read) && (self.write || !needs.write)
    }
}

#[derive(Debug, Clone)]
struct KeyRule {
    pattern: KeyPattern,
    grants: Access,
}

/// The purpose for which rules are formatted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleFormat {
    /// For ACL LIST and GETUSER: as Redis shows the rules.
    Shown,
    /// For a file or the cluster state: parsing the rules yields the same user.
    Stored,
}

/// One set of permissions.
#[derive(Debug, Clone)]
pub struct Selector {
    /// Whether each command is allowed, indexed by command id.
    allowed: Vec<bool>,
    /// Commands that are allowed only with a specific first argument: the command id and that argument.
    first_args: Vec<(usize, Vec<u8>)>,
    /// Whether `command_rules` apply on top of `+@all`, and not of `-@all`.
    starts_from_all: bool,
    /// The rules for commands, in lower case and each with its leading `+` or `-`.
    command_rules: Vec<Vec<u8>>,
    all_keys: bool,
    keys: Vec<KeyRule>,
    all_channels: bool,
    channels: Vec<Vec<u8>>,
}

/// Returns whether `text` contains whitespace or NUL, which would break a line of rules.
pub(super) fn has_space(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, 0 | b' ' | b'\t'..=b'\r'))
}

impl Selector {
    /// Creates a selector that allows no commands and no keys.
    pub(super) fn new(catalog: &Catalog, all_channels: bool) -> Self {
        Self {
            allowed: vec![false; catalog.size()],
            first_args: Vec::new(),
            starts_from_all: false,
            command_rules: Vec::new(),
            all_keys: false,
            keys: Vec::new(),
            all_channels,
            channels: Vec::new(),
        }
    }

    /// Applies one rule.
    pub(super) fn apply(&mut self, catalog: &Catalog, rule: &[u8]) -> Result<(), RuleError> {
        let lower = rule.to_ascii_lowercase();
        match &lower[..] {
            b"allkeys" | b"~*" | b"resetkeys" => {
                self.all_keys = lower != b"resetkeys";
                self.keys.clear();
            }
            b"allchannels" | b"&*" | b"resetchannels" => {
                self.all_channels = lower != b"resetchannels";
                self.channels.clear();
            }
            b"allcommands" | b"+@all" => self.reset_commands(true),
            b"nocommands" | b"-@all" => self.reset_commands(false),
            [b'~' | b'%', ..] => self.add_keys(rule)?,
            [b'&', ..] => self.add_channels(&rule[1..])?,
            [b'+' | b'-', ..] => self.change_commands(catalog, &lower)?,
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    fn reset_commands(&mut self, all: bool) {
        self.allowed.fill(all);
        self.starts_from_all = all;
        self.first_args.clear();
        self.command_rules.clear();
    }

    fn add_keys(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::AfterAllKeys);
        }
        let tilde = rule.iter().position(|byte| *byte == b'~').unwrap_or(rule.len());
        let (letters, pattern) = (rule.get(1..tilde), rule.get(tilde + 1..).unwrap_or_default());
        let grants = match letters.map(<[u8]>::to_ascii_uppercase) {
            None => Access::FULL,
            Some(letters) if letters.is_empty() || letters.iter().any(|it| !b"RW".contains(it)) => {
                return Err(RuleError::Syntax);
            }
            Some(letters) => Access { read: letters.contains(&b'R'), write: letters.contains(&b'W') },
        };
        if has_space(pattern) {
            return Err(RuleError::Syntax);
        }
        if let Some(known) = self.keys.iter_mut().find(|known| known.pattern.text() == pattern) {
            known.grants.read |= grants.read;
            known.grants.write |= grants.write;
            return Ok(());
        }
        check_list_limit(self.keys.len())?;
        self.keys.push(KeyRule { pattern: KeyPattern::new(pattern), grants });
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.all_channels {
            return Err(RuleError::AfterAllChannels);
        }
        if has_space(pattern) {
            return Err(RuleError::Syntax);
        }
        if !self.channels.iter().any(|known| known == pattern) {
            check_list_limit(self.channels.len())?;
            self.channels.push(pattern.to_vec());
        }
        Ok(())
    }

    /// Applies a rule for commands. `rule` is in lower case, and starts with `+` or `-`.
    fn change_commands(&mut self, catalog: &Catalog, rule: &[u8]) -> Result<(), RuleError> {
        let (allow, name) = (rule[0] == b'+', &rule[1..]);
        if let Some(ids) = catalog.category(name) {
            ids.iter().for_each(|id| self.set(catalog, *id, allow));
        } else if let Some(id) = catalog.command(name) {
            self.set(catalog, id, allow);
        } else if allow {
            self.allow_first_arg(catalog, name)?;
        } else {
            return Err(RuleError::UnknownName);
        }
        self.note_rule(rule)
    }

    /// Allows a command with one specific first argument, as in `+select|0`.
    fn allow_first_arg(&mut self, catalog: &Catalog, name: &[u8]) -> Result<(), RuleError> {
        let bar = name.iter().rposition(|byte| *byte == b'|').ok_or(RuleError::UnknownName)?;
        let (command, arg) = (&name[..bar], &name[bar + 1..]);
        let id = catalog.command(command).ok_or(RuleError::UnknownName)?;
        if command.contains(&b'|') {
            return Err(RuleError::FirstArgOfSubcommand);
        }
        if arg.is_empty() || has_space(arg) {
            return Err(RuleError::Syntax);
        }
        if catalog.family(id).len() > 1 {
            // The command has subcommands, and `arg` is none of them. That is an error except for DEBUG,
            // which in Redis takes any first argument: such a rule is kept, and allows nothing.
            return if command == b"debug" { Ok(()) } else { Err(RuleError::UnknownName) };
        }
        if !self.first_args.iter().any(|(of, known)| *of == id && known == arg) {
            self.first_args.push((id, arg.to_vec()));
        }
        Ok(())
    }

    fn set(&mut self, catalog: &Catalog, id: usize, allow: bool) {
        self.allowed[catalog.family(id)].fill(allow);
        self.first_args.retain(|(of, _)| *of != id);
    }

    /// Appends `rule` to `command_rules`, and removes earlier rules for the same name or its subcommands.
    pub(super) fn note_rule(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let is_overridden = |old: &[u8]| matches!(old[1..].strip_prefix(&rule[1..]), Some([] | [b'|', ..]));
        self.command_rules.retain(|old| !is_overridden(old));
        check_list_limit(self.command_rules.len())?;
        self.command_rules.push(rule.to_vec());
        Ok(())
    }

    /// Returns whether command `id` is allowed regardless of its first argument.
    #[inline]
    #[must_use]
    pub fn allows_row(&self, id: usize) -> bool {
        self.allowed.get(id) == Some(&true)
    }

    /// Returns whether command `id` is allowed with `first_arg`.
    #[must_use]
    pub fn allows_command(&self, id: usize, first_arg: Option<&[u8]>) -> bool {
        let is_listed =
            |arg: &[u8]| self.first_args.iter().any(|(of, it)| *of == id && it.eq_ignore_ascii_case(arg));
        self.allows_row(id) || first_arg.is_some_and(is_listed)
    }

    #[inline]
    #[must_use]
    pub const fn allows_all_keys(&self) -> bool {
        self.all_keys
    }

    /// Returns whether the selector has any key pattern.
    #[must_use]
    pub const fn has_key_patterns(&self) -> bool {
        self.all_keys || !self.keys.is_empty()
    }

    /// Returns whether every key may be read, as with `~*` and `%R~*`.
    #[must_use]
    pub fn reads_all_keys(&self) -> bool {
        self.all_keys || self.keys.iter().any(|rule| rule.grants.read && rule.pattern.text() == b"*")
    }

    /// Returns whether a single pattern grants all the access that `needs` requires for `key`.
    #[inline]
    #[must_use]
    pub fn allows_key(&self, key: &[u8], needs: Access) -> bool {
        let head = Head::of(key);
        self.all_keys
            || self.keys.iter().any(|rule| rule.pattern.matches(key, head) && rule.grants.covers(needs))
    }

    /// Returns whether a single pattern grants `needs` for every key that starts with `prefix`.
    #[must_use]
    pub fn allows_prefix(&self, prefix: &[u8], needs: Access) -> bool {
        self.all_keys
            || self.keys.iter().any(|rule| rule.pattern.matches_prefix(prefix) && rule.grants.covers(needs))
    }

    #[must_use]
    pub fn allows_channel(&self, channel: &[u8]) -> bool {
        self.all_channels || self.channels.iter().any(|pattern| glob::matches(pattern, channel, Case::Exact))
    }

    /// Returns whether a subscription to `pattern` is allowed. Unless all channels are, it must equal one of
    /// the selector's patterns exactly.
    #[must_use]
    pub fn allows_pattern(&self, pattern: &[u8]) -> bool {
        self.all_channels || self.channels.iter().any(|own| own == pattern)
    }

    /// Returns whether all commands, keys and channels are allowed.
    pub(super) fn is_unrestricted(&self) -> bool {
        self.all_keys && self.all_channels && !self.allowed.contains(&false)
    }

    /// Returns the rules for commands.
    #[must_use]
    pub fn command_rules(&self) -> Vec<Vec<u8>> {
        let first = if self.starts_from_all { b"+@all" } else { b"-@all" };
        [first.to_vec()].into_iter().chain(self.command_rules.iter().cloned()).collect()
    }

    /// Returns the rules for keys.
    #[must_use]
    pub fn key_rules(&self, spelling: RuleFormat) -> Vec<Vec<u8>> {
        let rule = |key: &KeyRule| {
            let start: &[u8] = match (key.grants.read, key.grants.write) {
                // Parsing `~*` would reject the patterns that follow it, so store the equivalent `%RW~*`.
                (true, true) if spelling == RuleFormat::Stored && key.pattern.text() == b"*" => b"%RW~",
                (true, true) => b"~",
                (true, false) => b"%R~",
                (false, _) => b"%W~",
            };
            [start, key.pattern.text()].concat()
        };
        if self.all_keys { vec![b"~*".to_vec()] } else { self.keys.iter().map(rule).collect() }
    }

    /// Returns the rules for channels, without `resetchannels`.
    #[must_use]
    pub fn channel_rules(&self) -> Vec<Vec<u8>> {
        let rule = |pattern: &Vec<u8>| [&b"&"[..], &pattern[..]].concat();
        if self.all_channels { vec![b"&*".to_vec()] } else { self.channels.iter().map(rule).collect() }
    }

    /// Returns all rules of the selector.
    pub(super) fn rules(&self, spelling: RuleFormat) -> Vec<Vec<u8>> {
        let reset = Vec::from_iter((!self.all_channels).then(|| b"resetchannels".to_vec()));
        [self.key_rules(spelling), reset, self.channel_rules(), self.command_rules()].concat()
    }
}
