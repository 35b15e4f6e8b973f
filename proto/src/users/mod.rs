//! ACL users as stored in the cluster state: each is a name and a rule text. Only data nodes interpret the
//! text.
//!
//! The text contains SHA-256 hashes of passwords, so it is never logged and `Debug` omits it.
//!
//! The meta group only compares digests. To apply rules it would need the command table, and two releases
//! could validate one log entry differently. Each node compiles the text against its own table, so categories
//! cover the commands of later releases. A node's `aclfile` is not applied at every start, because a node
//! that was down would bring deleted users back.

mod message;

pub use message::{decode, encode};

use crate::level::Level;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The ACL user that a connection starts as.
pub const DEFAULT_USER: &str = "default";
/// The name with which a ticket logs in. It is no ACL user, even if one has this name.
pub const TICKET_USER: &str = "capstan-ticket";
/// How long a ticket is valid, also on a connection that has logged in with it. A revoked token can keep access for this long.
pub const TICKET_LIFETIME: std::time::Duration = std::time::Duration::from_secs(90);
/// The maximum total size of all ACL users, as measured by [`Users::bytes`].
pub const BYTES_MAX: usize = 1 << 20;
/// The maximum length of a user name, in bytes.
pub const NAME_MAX: usize = 256;
/// The rejection code for a change that was computed from an outdated state of an ACL user. The sender must
/// compute the change again.
pub const OUTDATED: &str = "USERCHANGED";
/// The bytes that count towards the size limit for each ACL user, in addition to its name and rules. This is
/// at least its framing overhead in a message.
const OVERHEAD_BYTES: usize = 64;

/// The rules of one user, separated by line feeds.
#[derive(Clone, PartialEq, Eq)]
pub struct RuleText(pub Arc<[u8]>);

impl RuleText {
    fn without_passwords(&self) -> Self {
        let kept = self.0.split(|byte| *byte == b'\n').filter(|rule| !rule.starts_with(b"#"));
        Self(Vec::from_iter(kept).join(&b'\n').into())
    }
}

impl std::fmt::Debug for RuleText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "({} bytes of rules)", self.0.len())
    }
}

/// The SHA-256 of the clients' password, which replaces `requirepass` on every node. From feature level 11 on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PasswordDigest(pub [u8; 32]);

impl PasswordDigest {
    #[must_use]
    pub fn of(password: &[u8]) -> Self {
        Self(Sha256::digest(password).into())
    }
}

impl std::fmt::Debug for PasswordDigest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PasswordDigest(..)")
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredUser {
    pub rules: RuleText,
    /// Distinguishes the user from a deleted one of the same name. Never 0.
    pub serial: u64,
}

/// How far the cluster has switched from per-node to cluster-wide ACL users. It only moves forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Stage {
    /// Each node uses the users of its own configuration.
    #[default]
    Unused,
    /// Nodes still use the ACL users of their own configuration, but execute commands only while the meta
    /// leader keeps confirming that no cluster-wide users have replaced them.
    Announced,
    /// The users in the cluster state apply, and those in the nodes' configurations do not.
    InUse,
}

/// A row of the cluster state that concerns ACL users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UserRow {
    /// A user's name and new value; `None` if the user was deleted.
    User(String, Option<StoredUser>),
    Stage(Stage),
    Password(PasswordDigest),
}

impl UserRow {
    /// Returns the ACL user's name, or `None` for a row that is not about one user.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::User(name, _) => Some(name),
            Self::Stage(_) | Self::Password(_) => None,
        }
    }

    /// Returns the size in bytes that the row counts towards a limit.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::User(name, user) => size(name, user.as_ref().map(|user| &user.rules)),
            Self::Stage(_) | Self::Password(_) => 0,
        }
    }
}

/// Returns the size in bytes that a user counts towards [`BYTES_MAX`].
#[must_use]
pub fn size(name: &str, rules: Option<&RuleText>) -> usize {
    OVERHEAD_BYTES + name.len() + rules.map_or(0, |rules| rules.0.len())
}

/// A compare-and-set that changes or deletes one user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserEdit {
    pub name: String,
    /// The SHA-256 of the user's previous rules; `None` if the user did not exist.
    pub expected: Option<[u8; 32]>,
    /// The new rules; `None` deletes the user.
    pub rules: Option<RuleText>,
}

/// An atomic change to the cluster's ACL users. A change without edits only advances their `Stage` to
/// [`Stage::Announced`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UserChange {
    /// At most one edit per user.
    pub edits: Vec<UserEdit>,
    /// Whether the change was computed from the ACL users in the sender's own configuration. Such a change is
    /// rejected once cluster-wide users apply ([`Stage::InUse`]).
    pub is_first: bool,
    /// A new password of the clients.
    pub password: Option<PasswordDigest>,
}

impl UserChange {
    /// Returns the feature level that this change needs.
    #[must_use]
    pub const fn level(&self) -> Level {
        if self.password.is_some() { Level::PASSWORD_CHANGES } else { Level::ACL_USERS }
    }
}

/// Why a change is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// A concurrent change was committed first.
    #[error("the ACL users have changed meanwhile: try again")]
    Outdated,
    /// The change would delete the default user.
    #[error("The 'default' user cannot be removed")]
    DefaultUser,
    /// The users would exceed [`BYTES_MAX`].
    #[error(
        "the ACL users would take {0} bytes, but the limit is {BYTES_MAX}: delete a user or shorten its rules"
    )]
    TooLarge(usize),
}

/// All ACL users of a cluster. Clones share their contents until one is changed.
#[derive(Debug, Clone, Default)]
pub struct Users {
    stage: Stage,
    password: Option<PasswordDigest>,
    by_name: Arc<BTreeMap<String, StoredUser>>,
}

impl PartialEq for Users {
    fn eq(&self, other: &Self) -> bool {
        (self.stage, self.password) == (other.stage, other.password)
            && (Arc::ptr_eq(&self.by_name, &other.by_name) || self.by_name == other.by_name)
    }
}

impl Eq for Users {}

impl Users {
    #[must_use]
    pub const fn stage(&self) -> Stage {
        self.stage
    }

    /// Returns the hash of the clients' password, if the cluster has one.
    #[must_use]
    pub const fn password(&self) -> Option<PasswordDigest> {
        self.password
    }

    /// Takes the clients' password from `other`.
    pub const fn copy_password_of(&mut self, other: &Self) {
        self.password = other.password;
    }

    /// Forgets the clients' password.
    pub const fn remove_password(&mut self) {
        self.password = None;
    }

    /// Looks up a user. The default user is stored only after it has been changed.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&StoredUser> {
        self.by_name.get(name)
    }

    /// Iterates over the users in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &StoredUser)> {
        self.by_name.iter()
    }

    /// Returns the total size in bytes that counts towards [`BYTES_MAX`].
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.iter().map(|(name, user)| size(name, Some(&user.rules))).sum()
    }

    /// Applies a row, and returns whether anything changed.
    pub fn change(&mut self, row: UserRow) -> bool {
        match row {
            UserRow::Stage(stage) => std::mem::replace(&mut self.stage, stage) != stage,
            UserRow::Password(password) => self.password.replace(password) != Some(password),
            UserRow::User(name, user) if self.get(&name) == user.as_ref() => false,
            UserRow::User(name, user) => {
                let all = Arc::make_mut(&mut self.by_name);
                match user {
                    Some(user) => all.insert(name, user),
                    None => all.remove(&name),
                };
                true
            }
        }
    }

    /// Returns the `Stage`, unless it is `Unused`, the password and all ACL users as rows of the cluster state.
    pub fn rows(&self) -> impl Iterator<Item = UserRow> {
        let stage = (self.stage != Stage::Unused).then_some(UserRow::Stage(self.stage));
        stage
            .into_iter()
            .chain(self.password.map(UserRow::Password))
            .chain(self.iter().map(|(name, user)| UserRow::User(name.clone(), Some(user.clone()))))
    }

    /// Returns an edit that replaces the user's current rules with `rules`.
    #[must_use]
    pub fn edit(&self, name: &str, rules: Option<RuleText>) -> UserEdit {
        UserEdit { name: name.to_owned(), expected: self.digest(name), rules }
    }

    fn digest(&self, name: &str) -> Option<[u8; 32]> {
        self.get(name).map(|user| Sha256::digest(&user.rules.0).into())
    }

    /// Validates `change` and returns the rows that apply it. New users get the serial number `serial`. A password
    /// for the clients replaces those in the rules of `default`, which may be copies of the previous one.
    pub fn judge(&self, change: &UserChange, serial: u64) -> Result<Vec<UserRow>, Conflict> {
        if change.is_first && self.stage == Stage::InUse {
            return Err(Conflict::Outdated);
        }
        let stage = if change.edits.is_empty() { Stage::Announced } else { Stage::InUse };
        let mut rows = Vec::from_iter((stage > self.stage).then_some(UserRow::Stage(stage)));
        rows.extend(change.password.filter(|new| self.password != Some(*new)).map(UserRow::Password));
        let mut next = self.clone();
        if let Some(default) = self.get(DEFAULT_USER).filter(|_| change.password.is_some()) {
            let user = StoredUser { rules: default.rules.without_passwords(), serial: default.serial };
            let row = UserRow::User(DEFAULT_USER.to_owned(), Some(user));
            rows.extend(next.change(row.clone()).then_some(row));
        }
        for UserEdit { name, expected, rules } in &change.edits {
            if name == DEFAULT_USER && rules.is_none() {
                return Err(Conflict::DefaultUser);
            }
            if next.digest(name) != *expected {
                return Err(Conflict::Outdated);
            }
            let serial = next.get(name).map_or(serial, |user| user.serial);
            let row = UserRow::User(name.clone(), rules.clone().map(|rules| StoredUser { rules, serial }));
            if next.change(row.clone()) {
                rows.push(row);
            }
        }
        match next.bytes() {
            bytes if bytes > BYTES_MAX => Err(Conflict::TooLarge(bytes)),
            _ => Ok(rows),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Version;

    fn set(users: &Users, name: &str, rules: Option<&str>) -> UserChange {
        let rules = rules.map(|rules| RuleText(rules.as_bytes().into()));
        UserChange { edits: vec![users.edit(name, rules)], ..UserChange::default() }
    }

    fn after(users: &Users, change: &UserChange, serial: u64) -> Users {
        let mut next = users.clone();
        users.judge(change, serial).expect("allowed").into_iter().for_each(|row| _ = next.change(row));
        next
    }

    #[test]
    fn a_change_from_an_outdated_user_or_a_configuration_file_is_refused() {
        let none = Users::default();
        let create = UserChange { is_first: true, ..set(&none, "a", Some("on")) };
        let one = after(&none, &create, 1);
        assert_eq!(one.judge(&set(&none, "a", Some("off")), 2), Err(Conflict::Outdated));
        let changed = after(&one, &set(&one, "a", Some("off")), 2);
        assert_eq!(changed.get("a").map(|user| user.serial), Some(1));
        let deleted = after(&changed, &set(&changed, "a", None), 3);
        assert_eq!(deleted.judge(&create, 4), Err(Conflict::Outdated));
        assert_eq!(after(&deleted, &UserChange::default(), 4).stage(), Stage::InUse);
    }

    #[test]
    fn password_is_saved_and_leaves_the_users_of_the_nodes_in_force() {
        let change = UserChange { password: Some(PasswordDigest::of(b"new")), ..UserChange::default() };
        let users = after(&Users::default(), &change, 1);
        assert_eq!((users.stage(), users.password()), (Stage::Announced, change.password));
        assert_eq!(decode(&encode(&users, Version::default())), Ok((users, Version::default())));
    }

    #[test]
    fn password_replaces_those_of_the_default_user() {
        let users = after(&Users::default(), &set(&Users::default(), DEFAULT_USER, Some("on\n#old\n~#*")), 1);
        let change = UserChange { password: Some(PasswordDigest::of(b"new")), ..UserChange::default() };
        assert_eq!(
            after(&users, &change, 2).get(DEFAULT_USER).map(|user| &*user.rules.0),
            Some(&b"on\n~#*"[..])
        );
    }

    #[test]
    fn the_default_user_stays_and_the_size_is_limited() {
        let users = Users::default();
        assert_eq!(users.judge(&set(&users, DEFAULT_USER, None), 1), Err(Conflict::DefaultUser));
        let large = set(&users, "a", Some(&"x".repeat(BYTES_MAX)));
        assert!(matches!(users.judge(&large, 1), Err(Conflict::TooLarge(_))));
    }

    #[test]
    fn the_file_is_read_back_and_damage_is_noticed() {
        let users = after(&Users::default(), &set(&Users::default(), "a", Some("#hash")), 7);
        assert!(!format!("{users:?}").contains("hash"));
        let version = Version { generation: 1, index: 9 };
        let mut bytes = encode(&users, version);
        assert_eq!(decode(&bytes), Ok((users, version)));
        bytes[3] ^= 1;
        assert!(decode(&bytes).is_err());
    }
}
