//! An ACL user and the rules that change it, parsed and displayed as in Redis 7.2.

use super::catalog::Catalog;
use super::selector::{RuleFormat, Selector, has_space};
use crate::pubsub::Kind;
use capstan_proto::users::{BYTES_MAX, DEFAULT_USER, NAME_MAX, RuleText, StoredUser};
use sha2::{Digest, Sha256};
use std::hint::black_box;

/// Maximum number of passwords or selectors per user, and of key, channel or command rules per selector.
const LIST_MAX: usize = 4096;

/// The SHA-256 of a password.
#[derive(Clone, Copy)]
pub struct PasswordHash([u8; 32]);

impl From<capstan_proto::users::PasswordDigest> for PasswordHash {
    fn from(digest: capstan_proto::users::PasswordDigest) -> Self {
        Self(digest.0)
    }
}

impl PasswordHash {
    /// Hashes a password.
    #[must_use]
    pub fn of(password: &[u8]) -> Self {
        Self(Sha256::digest(password).into())
    }

    fn parse(hex: &[u8]) -> Result<Self, RuleError> {
        let digit = |byte: &u8| b"0123456789abcdef".iter().position(|it| it == byte).map(|at| at as u8);
        let digits: Option<Vec<u8>> = hex.iter().map(digit).collect();
        let digits = digits.filter(|digits| digits.len() == 64).ok_or(RuleError::BadHash)?;
        Ok(Self(std::array::from_fn(|at| digits[2 * at] << 4 | digits[2 * at + 1])))
    }

    /// Returns the hash in hexadecimal.
    #[must_use]
    pub fn hex(&self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Compares in constant time.
impl PartialEq for PasswordHash {
    fn eq(&self, other: &Self) -> bool {
        self.0.iter().zip(other.0).fold(0, |difference, (a, b)| difference | black_box(a ^ b)) == 0
    }
}

impl std::fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(hidden)")
    }
}

/// Why a rule is rejected. All messages but the last are Redis'.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    UnknownName,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    BadHash,
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgOfSubcommand,
    #[error("A user can have at most {LIST_MAX} rules of each kind")]
    TooMany,
}

pub(super) const fn check_list_limit(len: usize) -> Result<(), RuleError> {
    if len < LIST_MAX { Ok(()) } else { Err(RuleError::TooMany) }
}

/// Why a change to a user is rejected. The text may quote a password, so it must go only to the client that
/// sent the change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UserError {
    #[error("Error in ACL SETUSER modifier '{0}': {1}")]
    Rule(String, RuleError),
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    OpenSelector(String),
    #[error("Usernames can't contain spaces or null characters")]
    SpaceInName,
    #[error("A user name must be UTF-8 text of at most {NAME_MAX} bytes")]
    BadName,
    #[error("The rules of a user can take at most {BYTES_MAX} bytes")]
    TooLarge,
}

/// Checks the name of a new user.
pub fn check_name(name: &[u8]) -> Result<&str, UserError> {
    if has_space(name) {
        return Err(UserError::SpaceInName);
    }
    std::str::from_utf8(name).ok().filter(|name| name.len() <= NAME_MAX).ok_or(UserError::BadName)
}

/// The context for parsing rules.
#[derive(Debug, Clone, Copy)]
pub struct RuleParser<'a> {
    /// The commands that rules can name.
    pub catalog: &'a Catalog,
    /// Whether `acl-pubsub-default` is `allchannels`.
    pub all_channels: bool,
    /// Whether the rules come from the cluster state, and so may name commands of a newer Capstan version.
    /// Such rules are kept, but have no effect on this node.
    pub is_stored: bool,
}

impl RuleParser<'_> {
    fn apply(&self, selector: &mut Selector, rule: &[u8]) -> Result<(), RuleError> {
        match selector.apply(self.catalog, rule) {
            Err(RuleError::UnknownName) if self.is_stored => selector.note_rule(rule),
            applied => applied,
        }
    }
}

/// An ACL user.
#[derive(Debug, Clone)]
pub struct User {
    pub name: String,
    /// The number by which the cluster state distinguishes this user from a deleted one of the same name, or
    /// 0 for a user that is not from the cluster state.
    pub serial: u64,
    is_on: bool,
    nopass: bool,
    sanitizes: bool,
    passwords: Vec<PasswordHash>,
    /// The user's main permissions: the rules outside of parentheses.
    pub root: Selector,
    /// The additional selectors, written in parentheses.
    pub selectors: Vec<Selector>,
}

impl User {
    /// Creates a disabled user that may run no commands.
    #[must_use]
    pub fn new(name: &str, reader: &RuleParser<'_>) -> Self {
        Self {
            name: name.to_owned(),
            serial: 0,
            is_on: false,
            nopass: false,
            sanitizes: true,
            passwords: Vec::new(),
            root: Selector::new(reader.catalog, reader.all_channels),
            selectors: Vec::new(),
        }
    }

    /// Returns the default user in its initial state.
    #[must_use]
    pub fn initial_default(reader: &RuleParser<'_>) -> Self {
        let mut user = Self::new(DEFAULT_USER, reader);
        for rule in ["on", "nopass", "~*", "&*", "+@all"] {
            let applied = user.apply(reader, rule.as_bytes());
            debug_assert!(applied.is_ok(), "{rule}");
        }
        user
    }

    /// Returns a user without a password that may move keys. It can leave nothing behind that outlasts its ticket, such as
    /// another user, a function or a subscription.
    pub(super) fn ticket_holder(reader: &RuleParser<'_>) -> Self {
        let mut user =
            Self { name: capstan_proto::users::TICKET_USER.to_owned(), ..Self::initial_default(reader) };
        for rule in ["resetpass", "-@admin", "-@scripting", "-@pubsub"] {
            let applied = user.apply(reader, rule.as_bytes());
            debug_assert!(applied.is_ok(), "{rule}");
        }
        user
    }

    /// Builds a user by parsing its rules from the cluster state.
    pub fn from_stored(name: &str, stored: &StoredUser, catalog: &Catalog) -> Result<Self, RuleError> {
        let reader = RuleParser { catalog, all_channels: false, is_stored: true };
        let mut user = Self { serial: stored.serial, ..Self::new(name, &reader) };
        stored.rules.0.split(|byte| *byte == b'\n').try_for_each(|rule| user.apply(&reader, rule))?;
        Ok(user)
    }

    /// Applies the rules in `words` and returns the result. A selector may span several words.
    pub fn with_rules<'w>(
        mut self,
        reader: &RuleParser<'_>,
        words: impl Iterator<Item = &'w [u8]>,
    ) -> Result<Self, UserError> {
        for rule in join_selectors(words)? {
            self.apply(reader, &rule).map_err(|why| UserError::Rule(quoted(&rule), why))?;
        }
        if self.stored().0.len() > BYTES_MAX { Err(UserError::TooLarge) } else { Ok(self) }
    }

    /// Adds the permissions of `role` as further selectors. A command is allowed if any selector allows it.
    pub(super) fn with_role(mut self, role: &Self) -> Result<Self, UserError> {
        for selector in std::iter::once(&role.root).chain(&role.selectors) {
            check_list_limit(self.selectors.len())
                .map_err(|why| UserError::Rule(role.name.to_string(), why))?;
            self.selectors.push(selector.clone());
        }
        if self.stored().0.len() > BYTES_MAX { Err(UserError::TooLarge) } else { Ok(self) }
    }

    fn apply(&mut self, reader: &RuleParser<'_>, rule: &[u8]) -> Result<(), RuleError> {
        match &rule.to_ascii_lowercase()[..] {
            [] => {}
            b"on" => self.is_on = true,
            b"off" => self.is_on = false,
            b"sanitize-payload" => self.sanitizes = true,
            b"skip-sanitize-payload" => self.sanitizes = false,
            b"nopass" => self.set_password(b""),
            b"resetpass" => (self.nopass, self.passwords) = (false, Vec::new()),
            b"clearselectors" => self.selectors.clear(),
            b"reset" => *self = Self { serial: self.serial, ..Self::new(&self.name, reader) },
            [b'>' | b'#', ..] => {
                let hash = hash_in(rule)?;
                check_list_limit(self.passwords.len())?;
                self.add_password(hash);
            }
            [b'<' | b'!', ..] => {
                let hash = hash_in(rule)?;
                let at = self.passwords.iter().position(|known| *known == hash);
                self.passwords.remove(at.ok_or(RuleError::NoSuchPassword)?);
            }
            [b'(', .., b')'] => {
                check_list_limit(self.selectors.len())?;
                let mut selector = Selector::new(reader.catalog, reader.all_channels);
                let inner = rule[1..rule.len() - 1].split(u8::is_ascii_whitespace);
                inner.filter(|it| !it.is_empty()).try_for_each(|it| reader.apply(&mut selector, it))?;
                self.selectors.push(selector);
            }
            _ => reader.apply(&mut self.root, rule)?,
        }
        Ok(())
    }

    /// Adds a password, and clears `nopass`.
    pub(super) fn add_password(&mut self, hash: PasswordHash) {
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
        self.nopass = false;
    }

    pub(super) fn remove_passwords(&mut self) {
        self.passwords.clear();
    }

    /// Makes this the only password; an empty one means `nopass`.
    pub(super) fn set_password(&mut self, password: &[u8]) {
        self.nopass = password.is_empty();
        self.passwords = Vec::from_iter((!self.nopass).then(|| PasswordHash::of(password)));
    }

    /// Returns whether the user has the `nopass` flag.
    #[must_use]
    pub const fn is_nopass(&self) -> bool {
        self.nopass
    }

    /// Returns whether the user is enabled.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        self.is_on
    }

    /// Returns whether a client may log in with `password`. `None` means that it gave no password.
    #[must_use]
    pub fn accepts(&self, password: Option<PasswordHash>) -> bool {
        self.is_on && (self.nopass || password.is_some_and(|hash| self.passwords.contains(&hash)))
    }

    /// Returns whether the user may do everything, so that no command needs a check.
    #[must_use]
    pub fn is_unrestricted(&self) -> bool {
        self.root.is_unrestricted()
    }

    /// Returns whether `other` is the same user, perhaps with other rules, and not a new user created after
    /// this one was deleted.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.has_serial(other.serial)
    }

    /// Like [`Self::is_same`], for a user of which only the `serial` is known.
    pub(crate) const fn has_serial(&self, serial: u64) -> bool {
        self.serial == serial || self.serial == 0 || serial == 0
    }

    /// Returns the root selector, followed by the others.
    pub fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// Returns whether the user may subscribe to the channel or pattern `name`.
    pub(super) fn may_subscribe(&self, kind: Kind, name: &[u8]) -> bool {
        self.all_selectors().any(|selector| match kind {
            Kind::Pattern => selector.allows_pattern(name),
            Kind::Channel | Kind::Shard => selector.allows_channel(name),
        })
    }

    /// Returns the user's flags, in Redis' order.
    #[must_use]
    pub fn flags(&self) -> Vec<&'static str> {
        let sanitizes = if self.sanitizes { "sanitize-payload" } else { "skip-sanitize-payload" };
        let flags =
            [Some(if self.is_on { "on" } else { "off" }), self.nopass.then_some("nopass"), Some(sanitizes)];
        flags.into_iter().flatten().collect()
    }

    #[must_use]
    pub fn passwords(&self) -> &[PasswordHash] {
        &self.passwords
    }

    /// Returns the rules that turn a new user into this one. Each selector is one rule.
    #[must_use]
    pub fn rules(&self, spelling: RuleFormat) -> Vec<Vec<u8>> {
        let flags = self.flags().into_iter().map(|flag| flag.as_bytes().to_vec());
        let passwords = self.passwords.iter().map(|hash| format!("#{}", hash.hex()).into_bytes());
        let selector =
            |it: &Selector| [b"(".to_vec(), it.rules(spelling).join(&b' '), b")".to_vec()].concat();
        flags
            .chain(passwords)
            .chain(self.root.rules(spelling))
            .chain(self.selectors.iter().map(selector))
            .collect()
    }

    /// Returns the user's line for ACL LIST or an ACL file.
    #[must_use]
    pub fn line(&self, spelling: RuleFormat) -> Vec<u8> {
        [format!("user {} ", self.name).into_bytes(), self.rules(spelling).join(&b' ')].concat()
    }

    /// Returns the rules in the format of the cluster state.
    #[must_use]
    pub fn stored(&self) -> RuleText {
        RuleText(self.rules(RuleFormat::Stored).join(&b'\n').into())
    }
}

/// Returns the hash for a rule `>password`, `<password`, `#hash` or `!hash`.
fn hash_in(rule: &[u8]) -> Result<PasswordHash, RuleError> {
    match rule {
        [b'>' | b'<', password @ ..] => Ok(PasswordHash::of(password)),
        _ => PasswordHash::parse(rule.get(1..).unwrap_or_default()),
    }
}

fn quoted(rule: &[u8]) -> String {
    String::from_utf8_lossy(&rule[..rule.len().min(1024)]).into_owned()
}

/// Groups `words` into rules, joining those from an opening parenthesis to the next closing one.
pub(super) fn join_selectors<'w>(
    mut words: impl Iterator<Item = &'w [u8]>,
) -> Result<Vec<Vec<u8>>, UserError> {
    let (mut rules, mut bytes) = (Vec::new(), 0);
    while let Some(word) = words.next() {
        let mut rule = word.to_vec();
        while rule.starts_with(b"(") && !rule.ends_with(b")") {
            let next = words.next().ok_or_else(|| UserError::OpenSelector(quoted(word)))?;
            rule.push(b' ');
            rule.extend_from_slice(next);
        }
        bytes += rule.len() + 1;
        if bytes > BYTES_MAX {
            return Err(UserError::TooLarge);
        }
        rules.push(rule);
    }
    Ok(rules)
}
