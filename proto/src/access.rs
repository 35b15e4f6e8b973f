//! Admin roles and credentials, which give access to the meta group without the cluster secret, and their
//! protobuf conversions.
//!
//! A token is 256 random bits, so a single round of SHA-256 is enough for its stored form.

use crate::env::{Random, UnixMs};
use crate::level::Level;
use crate::rpc::convert::BadMessage;
use crate::rpc::v1::{self, access_change::Change as Wire};
use sha2::{Digest, Sha256};
use std::fmt;
use std::str::FromStr;

/// The prefix of every token, so that people and secret scanners can recognise it.
const TOKEN_PREFIX: &str = "capstan_";
const TOKEN_BYTES: usize = 32;
/// The gRPC header with which a caller that has the cluster secret limits a call to the role of an
/// [`Identity`], which also becomes the author of the change.
pub const ON_BEHALF_HEADER: &str = "capstan-on-behalf-of";
/// The maximum length of a name, in characters. This is the limit of a common name in X.509.
const NAME_CHARS_MAX: usize = 64;

/// What an administrator may do. Each role includes the permissions of the roles before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// May only read.
    Viewer,
    /// May also run operations that lose no data: failovers, moves, drains and restarts.
    Operator,
    /// May also destroy data and grant access.
    Owner,
}

impl Role {
    /// All roles, from least to most privileged.
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Operator, Self::Owner];

    /// Returns the role's name as used in flags and messages.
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
    /// With a client certificate, identified by the common name of its subject.
    Certificate,
}

impl Kind {
    const ALL: [Self; 2] = [Self::Token, Self::Certificate];

    /// Returns the kind's name as used in messages.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Token => "token",
            Self::Certificate => "certificate",
        }
    }

    /// Returns the prefix with which the history names an administrator who logged in this way.
    const fn prefix(self) -> &'static str {
        match self {
            Self::Token => "token:",
            Self::Certificate => "cert:",
        }
    }

    /// Splits the author of a history entry into kind and name. Returns `None` if the author is not an
    /// [`Identity`].
    #[must_use]
    pub fn of_author(author: &str) -> Option<(Self, &str)> {
        Self::ALL.into_iter().find_map(|kind| Some((kind, author.strip_prefix(kind.prefix())?)))
    }
}

/// An administrator's identity: the name of a token, or the common name of a certificate. `Display` formats
/// it as it appears in the history.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    kind: Kind,
    name: String,
}

impl Identity {
    /// Creates an identity. If `name` is invalid, the error describes the valid names.
    pub fn new(kind: Kind, name: &str) -> Result<Self, &'static str> {
        let fits = (1..=NAME_CHARS_MAX).contains(&name.chars().count());
        let (is_valid, rule) = match kind {
            Kind::Token => (
                name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c)),
                "a token's name has 1 to 64 letters, digits or characters of -_.@",
            ),
            Kind::Certificate => (
                name.len() <= 2 * NAME_CHARS_MAX && name.trim() == name && !name.contains(char::is_control),
                "a certificate's name has 1 to 64 printable characters, and no space at either end",
            ),
        };
        (fits && is_valid).then(|| Self { kind, name: name.to_owned() }).ok_or(rule)
    }

    /// Parses the form that `Display` writes, such as `token:alice`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Kind::of_author(text).and_then(|(kind, name)| Self::new(kind, name).ok())
    }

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

/// A bearer token. It implements neither `Debug` nor `Display`, so that it is not logged by accident.
#[derive(Clone)]
#[allow(missing_debug_implementations)]
pub struct Token(String);

impl Token {
    /// Generates a random token.
    #[must_use]
    pub fn draw(random: &dyn Random) -> Self {
        let mut bytes = [0; TOKEN_BYTES];
        random.fill(&mut bytes);
        Self(bytes.iter().fold(TOKEN_PREFIX.to_owned(), |text, byte| format!("{text}{byte:02x}")))
    }

    /// Parses a token, ignoring surrounding whitespace. Returns `None` if `text` is not a well-formed token.
    #[must_use]
    pub fn from_text(text: &str) -> Option<Self> {
        let digits = text.trim().strip_prefix(TOKEN_PREFIX)?;
        let is_valid = digits.len() == 2 * TOKEN_BYTES && digits.bytes().all(|c| c.is_ascii_hexdigit());
        is_valid.then(|| Self(text.trim().to_owned()))
    }

    /// Returns the token's secret text, to be shown once or sent to a server.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns the hash that the cluster state stores instead of the token.
    #[must_use]
    pub fn hash(&self) -> TokenHash {
        TokenHash(Sha256::digest(&self.0).into())
    }
}

/// The SHA-256 of a token's text. `Debug` does not show it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TokenHash([u8; 32]);

impl TokenHash {
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenHash")
    }
}

/// The role granted to an identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credential {
    pub identity: Identity,
    pub role: Role,
    /// The token's hash; `None` for a certificate.
    pub hash: Option<TokenHash>,
    /// When the role was granted.
    pub granted: UnixMs,
    /// The administrator who granted the role.
    pub granted_by: String,
    /// The time from which the credential is refused, if there is one.
    pub expires: Option<UnixMs>,
}

impl Credential {
    /// Creates the credential for a request to grant a role. `granted` and `granted_by` are filled in when
    /// the request is applied.
    #[must_use]
    pub fn asked(identity: Identity, role: Role, hash: Option<TokenHash>) -> Self {
        Self { identity, role, hash, granted: UnixMs::default(), granted_by: String::new(), expires: None }
    }

    #[must_use]
    pub fn has_expired(&self, now: UnixMs) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }

    /// Converts to the message used in responses, which omits the hash.
    #[must_use]
    pub fn shown(&self) -> v1::Credential {
        v1::Credential {
            role: self.role.word().to_owned(),
            granted_ms: self.granted.0,
            granted_by: self.granted_by.clone(),
            expires_ms: self.expires.map_or(0, |expires| expires.0),
            ..(&self.identity).into()
        }
    }

    /// Converts to the message stored in the Raft log and in snapshots, which includes the hash.
    #[must_use]
    pub fn stored(&self) -> v1::Credential {
        let token_sha256 = self.hash.map(|hash| hash.0.to_vec().into()).unwrap_or_default();
        v1::Credential { token_sha256, ..self.shown() }
    }
}

/// A change to the credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessChange {
    /// Adds a token, or gives a certificate name a role.
    Grant(Credential),
    /// Removes a credential.
    Revoke(Identity),
}

impl AccessChange {
    /// Returns the feature level that this change needs.
    #[must_use]
    pub const fn level(&self) -> Level {
        match self {
            Self::Grant(Credential { expires: Some(_), .. }) => Level::EXPIRING_TOKENS,
            Self::Grant(_) | Self::Revoke(_) => Level::ADMIN_ROLES,
        }
    }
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
        let (granted, expires) =
            (UnixMs(read.granted_ms), (read.expires_ms != 0).then_some(UnixMs(read.expires_ms)));
        Ok(Self { identity, role, hash, granted, granted_by: read.granted_by, expires })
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
                let Credential { identity, role, hash, expires, .. } = granted.try_into()?;
                Self::Grant(Credential { expires, ..Credential::asked(identity, role, hash) })
            }
            Wire::Revoke(revoked) => Self::Revoke((&revoked).try_into()?),
        })
    }
}
