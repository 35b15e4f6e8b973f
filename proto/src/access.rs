//! Admin roles: who may ask what of the meta group without the cluster secret. Plain values and their messages.
//!
//! A token is 256 random bits, so one round of SHA-256 is all that its stored form needs.

use crate::env::{Random, UnixMs};
use crate::rpc::convert::BadMessage;
use crate::rpc::v1::{self, access_change::Change as Wire};
use sha2::{Digest, Sha256};
use std::fmt;
use std::str::FromStr;

/// What every token begins with, so that people and secret scanners recognise one.
const TOKEN_PREFIX: &str = "capstan_";
const TOKEN_BYTES: usize = 32;
/// The longest name, in characters: the limit of a common name in X.509.
const NAME_MAX: usize = 64;

/// What an administrator may do. Each role contains those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Only reads.
    Viewer,
    /// Also does what loses no data: failovers, moves, drains, restarts.
    Operator,
    /// Also destroys data and grants access.
    Owner,
}

impl Role {
    /// From the least to the most.
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Operator, Self::Owner];

    /// As flags and messages spell it.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Owner => "owner",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl FromStr for Role {
    type Err = &'static str;

    fn from_str(word: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|role| role.word() == word).ok_or("a role is viewer, operator or owner")
    }
}

/// How an administrator logs in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// With a bearer token.
    Token,
    /// With a client certificate, known by the common name of its subject.
    Certificate,
}

impl Kind {
    const ALL: [Self; 2] = [Self::Token, Self::Certificate];

    /// As messages spell it.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Token => "token",
            Self::Certificate => "certificate",
        }
    }

    /// What stands before the name in the history.
    const fn prefix(self) -> &'static str {
        match self {
            Self::Token => "token:",
            Self::Certificate => "cert:",
        }
    }

    /// The kind and the name in an author of the history, if that is an [`Identity`].
    #[must_use]
    pub fn of_author(author: &str) -> Option<(Self, &str)> {
        Self::ALL.into_iter().find_map(|kind| Some((kind, author.strip_prefix(kind.prefix())?)))
    }
}

/// A named token or a certificate name. It is displayed as the history names it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    kind: Kind,
    name: String,
}

impl Identity {
    /// Checks the name.
    pub fn new(kind: Kind, name: &str) -> Result<Self, &'static str> {
        let fits = (1..=NAME_MAX).contains(&name.chars().count());
        let (is_valid, rule) = match kind {
            Kind::Token => (
                name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c)),
                "a token's name has 1 to 64 letters, digits or characters of -_.@",
            ),
            Kind::Certificate => (
                name.len() <= 2 * NAME_MAX && name.trim() == name && !name.contains(char::is_control),
                "a certificate's name has 1 to 64 printable characters, and no space at either end",
            ),
        };
        (fits && is_valid).then(|| Self { kind, name: name.to_owned() }).ok_or(rule)
    }

    /// Token or certificate.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        self.kind
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.kind.prefix(), self.name)
    }
}

/// A bearer token. It has neither `Debug` nor `Display`.
#[derive(Clone)]
#[allow(missing_debug_implementations)]
pub struct Token(String);

impl Token {
    /// A new one.
    #[must_use]
    pub fn draw(random: &dyn Random) -> Self {
        let mut bytes = [0; TOKEN_BYTES];
        random.fill(&mut bytes);
        Self(bytes.iter().fold(TOKEN_PREFIX.to_owned(), |text, byte| format!("{text}{byte:02x}")))
    }

    /// The token in a text, without white space around it; `None` if it has another form.
    #[must_use]
    pub fn from_text(text: &str) -> Option<Self> {
        let digits = text.trim().strip_prefix(TOKEN_PREFIX)?;
        let is_valid = digits.len() == 2 * TOKEN_BYTES && digits.bytes().all(|c| c.is_ascii_hexdigit());
        is_valid.then(|| Self(text.trim().to_owned()))
    }

    /// Its text, to show it once or to send it.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// What the cluster state keeps.
    #[must_use]
    pub fn hash(&self) -> TokenHash {
        TokenHash(Sha256::digest(&self.0).into())
    }
}

/// The SHA-256 of a token's text. `Debug` does not show it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TokenHash([u8; 32]);

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenHash")
    }
}

/// Who has which role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credential {
    /// Who.
    pub identity: Identity,
    /// What they may do.
    pub role: Role,
    /// Set for a token, and only for one.
    pub hash: Option<TokenHash>,
    /// When it got this role.
    pub granted: UnixMs,
    /// The author of that change.
    pub granted_by: String,
}

impl Credential {
    /// One that is to be granted. The state adds the time and the author.
    #[must_use]
    pub fn asked(identity: Identity, role: Role, hash: Option<TokenHash>) -> Self {
        Self { identity, role, hash, granted: UnixMs::default(), granted_by: String::new() }
    }

    /// As an answer shows it: without the hash.
    #[must_use]
    pub fn shown(&self) -> v1::Credential {
        v1::Credential {
            role: self.role.word().to_owned(),
            granted_ms: self.granted.0,
            granted_by: self.granted_by.clone(),
            ..(&self.identity).into()
        }
    }

    /// As the log and snapshots keep it.
    #[must_use]
    pub fn stored(&self) -> v1::Credential {
        let token_sha256 = self.hash.map(|hash| hash.0.to_vec().into()).unwrap_or_default();
        v1::Credential { token_sha256, ..self.shown() }
    }
}

/// One change of the credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessChange {
    /// Adds a token, or gives a certificate name a role.
    Grant(Credential),
    /// Removes one.
    Revoke(Identity),
}

fn bad(field: &'static str, why: &str) -> BadMessage {
    BadMessage::Field { field, why: why.to_owned() }
}

impl From<&Identity> for v1::Credential {
    fn from(identity: &Identity) -> Self {
        Self { kind: identity.kind.word().to_owned(), name: identity.name.clone(), ..Self::default() }
    }
}

impl TryFrom<&v1::Credential> for Identity {
    type Error = BadMessage;

    fn try_from(read: &v1::Credential) -> Result<Self, BadMessage> {
        let kind = Kind::ALL.into_iter().find(|kind| kind.word() == read.kind);
        let kind = kind.ok_or_else(|| bad("kind", "a kind is token or certificate"))?;
        Self::new(kind, &read.name).map_err(|why| bad("name", why))
    }
}

impl TryFrom<v1::Credential> for Credential {
    type Error = BadMessage;

    fn try_from(read: v1::Credential) -> Result<Self, BadMessage> {
        let identity = Identity::try_from(&read)?;
        let hash = match (identity.kind, <[u8; 32]>::try_from(&read.token_sha256[..])) {
            (Kind::Token, Ok(hash)) => Some(TokenHash(hash)),
            (Kind::Certificate, _) if read.token_sha256.is_empty() => None,
            (Kind::Token | Kind::Certificate, _) => {
                return Err(bad("token_sha256", "a token has a hash of 32 bytes, and a certificate none"));
            }
        };
        let role = Role::from_str(&read.role).map_err(|why| bad("role", why))?;
        Ok(Self { identity, role, hash, granted: UnixMs(read.granted_ms), granted_by: read.granted_by })
    }
}

impl From<&AccessChange> for v1::AccessChange {
    fn from(change: &AccessChange) -> Self {
        let change = match change {
            AccessChange::Grant(credential) => Wire::Grant(credential.stored()),
            AccessChange::Revoke(identity) => Wire::Revoke(identity.into()),
        };
        Self { change: Some(change) }
    }
}

impl TryFrom<v1::AccessChange> for AccessChange {
    type Error = BadMessage;

    fn try_from(read: v1::AccessChange) -> Result<Self, BadMessage> {
        Ok(match read.change.ok_or(BadMessage::Missing("change"))? {
            Wire::Grant(granted) => {
                let Credential { identity, role, hash, .. } = granted.try_into()?;
                Self::Grant(Credential::asked(identity, role, hash))
            }
            Wire::Revoke(revoked) => Self::Revoke((&revoked).try_into()?),
        })
    }
}
