//! Protobuf conversions for ACL users and their changes, and the file format for the users.

use super::{NAME_MAX, PasswordDigest, RuleText, Stage, StoredUser, UserChange, UserEdit, UserRow, Users};
use crate::ids::Version;
use crate::rpc::convert::BadMessage;
use crate::rpc::v1;
use bytes::Bytes;
use prost::Message;

/// The format version, stored in the first byte of the file.
const FORMAT: u8 = 1;

fn bad(why: impl ToString) -> BadMessage {
    BadMessage::Field { field: "ACL users", why: why.to_string() }
}

fn name(name: String) -> Result<String, BadMessage> {
    if name.len() <= NAME_MAX { Ok(name) } else { Err(bad("a name is too long")) }
}

fn read_password(bytes: Option<Bytes>) -> Result<Option<PasswordDigest>, BadMessage> {
    bytes.map(|bytes| bytes[..].try_into().map(PasswordDigest)).transpose().map_err(bad)
}

fn write_password(password: PasswordDigest) -> Bytes {
    Bytes::copy_from_slice(&password.0)
}

impl From<&UserRow> for v1::UserRow {
    fn from(row: &UserRow) -> Self {
        match row {
            UserRow::Stage(stage) => Self { stage: Some(*stage as u32), ..Self::default() },
            UserRow::Password(password) => {
                Self { password: Some(write_password(*password)), ..Self::default() }
            }
            UserRow::User(name, user) => Self {
                name: name.clone(),
                rules: user.as_ref().map(|user| Bytes::copy_from_slice(&user.rules.0)),
                serial: user.as_ref().map_or(0, |user| user.serial),
                ..Self::default()
            },
        }
    }
}

impl TryFrom<v1::UserRow> for UserRow {
    type Error = BadMessage;

    fn try_from(row: v1::UserRow) -> Result<Self, BadMessage> {
        if let Some(password) = read_password(row.password)? {
            return Ok(Self::Password(password));
        }
        Ok(match row.stage {
            Some(0) => Self::Stage(Stage::Unused),
            Some(1) => Self::Stage(Stage::Announced),
            Some(2) => Self::Stage(Stage::InUse),
            Some(_) => return Err(bad("this version does not know their stage")),
            None => {
                let user =
                    |rules: Bytes| StoredUser { rules: RuleText(rules[..].into()), serial: row.serial };
                Self::User(name(row.name)?, row.rules.map(user))
            }
        })
    }
}

impl From<&UserChange> for v1::UserChange {
    fn from(change: &UserChange) -> Self {
        let edit = |edit: &UserEdit| v1::UserEdit {
            name: edit.name.clone(),
            expected: edit.expected.map(|digest| Bytes::copy_from_slice(&digest)),
            rules: edit.rules.as_ref().map(|rules| Bytes::copy_from_slice(&rules.0)),
        };
        Self {
            edits: change.edits.iter().map(edit).collect(),
            is_first: change.is_first,
            password: change.password.map(write_password),
        }
    }
}

impl TryFrom<v1::UserChange> for UserChange {
    type Error = BadMessage;

    fn try_from(change: v1::UserChange) -> Result<Self, BadMessage> {
        let edit = |edit: v1::UserEdit| {
            let expected = edit.expected.map(|digest| <[u8; 32]>::try_from(&digest[..])).transpose();
            let rules = edit.rules.map(|rules| RuleText(rules[..].into()));
            Ok::<_, BadMessage>(UserEdit { name: name(edit.name)?, expected: expected.map_err(bad)?, rules })
        };
        let edits = change.edits.into_iter().map(edit).collect::<Result<_, _>>()?;
        Ok(Self { edits, is_first: change.is_first, password: read_password(change.password)? })
    }
}

/// Encodes the users at `version` as a format byte, a `SavedUsers` message, and the CRC32C of both.
#[must_use]
pub fn encode(users: &Users, version: Version) -> Vec<u8> {
    let rows = users.rows().map(|row| (&row).into()).collect();
    let mut bytes = vec![FORMAT];
    bytes.extend(v1::SavedUsers { version: Some((&version).into()), rows }.encode_to_vec());
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Decodes the output of [`encode`].
pub fn decode(bytes: &[u8]) -> Result<(Users, Version), BadMessage> {
    let checked = bytes.split_last_chunk().filter(|(rest, sum)| crc32c::crc32c(rest).to_le_bytes() == **sum);
    let [FORMAT, message @ ..] = checked.ok_or_else(|| bad("the checksum does not match"))?.0 else {
        return Err(bad("this version does not know their format"));
    };
    let saved = v1::SavedUsers::decode(message).map_err(bad)?;
    let mut users = Users::default();
    for row in saved.rows {
        users.change(row.try_into()?);
    }
    Ok((users, saved.version.ok_or(BadMessage::Missing("version"))?.try_into()?))
}
