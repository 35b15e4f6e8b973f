//! Protobuf conversions for the definitions of indexes, and the stored form of a catalog.

use super::{Arguments, Catalog, IndexChange, IndexRow, parse_name};
use crate::rpc::convert::BadMessage;
use crate::rpc::v1::{self, search_index_change::Change};
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The format version, stored in the first byte.
const FORMAT: u8 = 1;

fn bad(why: impl ToString) -> BadMessage {
    BadMessage::Field { field: "definitions of search indexes", why: why.to_string() }
}

fn checked(name: String) -> Result<String, BadMessage> {
    parse_name(name.as_bytes()).map_err(bad)?;
    Ok(name)
}

fn write_group(name: &[u8], words: &BTreeSet<Vec<u8>>) -> v1::SynonymGroup {
    v1::SynonymGroup { name: name.to_vec().into(), words: words.iter().cloned().map(Bytes::from).collect() }
}

fn read_group(group: v1::SynonymGroup) -> (Vec<u8>, BTreeSet<Vec<u8>>) {
    (group.name.into(), group.words.into_iter().map(Vec::from).collect())
}

impl From<&Arc<IndexRow>> for v1::SearchIndex {
    fn from(row: &Arc<IndexRow>) -> Self {
        let list = |part: &Arguments| v1::ArgumentList {
            arguments: part.iter().cloned().map(Bytes::from).collect(),
        };
        Self {
            name: row.name.clone(),
            parts: row.parts.iter().map(list).collect(),
            aliases: row.aliases.iter().cloned().collect(),
            synonyms: row.synonyms.iter().map(|(name, words)| write_group(name, words)).collect(),
        }
    }
}

impl TryFrom<v1::SearchIndex> for Arc<IndexRow> {
    type Error = BadMessage;

    fn try_from(read: v1::SearchIndex) -> Result<Self, BadMessage> {
        let part =
            |list: &v1::ArgumentList| list.arguments.iter().map(|argument| argument.to_vec()).collect();
        Ok(Self::new(IndexRow {
            name: checked(read.name)?,
            parts: read.parts.iter().map(part).collect(),
            aliases: read.aliases.into_iter().map(checked).collect::<Result<_, _>>()?,
            synonyms: read.synonyms.into_iter().map(read_group).collect(),
        }))
    }
}

impl From<&IndexChange> for v1::SearchIndexChange {
    fn from(change: &IndexChange) -> Self {
        let change = match change.clone() {
            IndexChange::Create(row) => Change::Create((&row).into()),
            IndexChange::Replace(row) => Change::Replace((&row).into()),
            IndexChange::Alter(row) => Change::Alter((&row).into()),
            IndexChange::Drop(row) => Change::Drop((&row).into()),
            IndexChange::AddAlias { alias, index } => Change::AddAlias(v1::SearchAlias { alias, index }),
            IndexChange::UpdateAlias { alias, index } => {
                Change::UpdateAlias(v1::SearchAlias { alias, index })
            }
            IndexChange::DeleteAlias { alias } => Change::DeleteAlias(alias),
            IndexChange::AddSynonyms { index, group, words } => {
                Change::AddSynonyms(v1::SearchSynonyms { index, group: Some(write_group(&group, &words)) })
            }
        };
        Self { change: Some(change) }
    }
}

impl TryFrom<v1::SearchIndexChange> for IndexChange {
    type Error = BadMessage;

    fn try_from(read: v1::SearchIndexChange) -> Result<Self, BadMessage> {
        Ok(match read.change.ok_or(BadMessage::Missing("a change of a search index"))? {
            Change::Create(row) => Self::Create(row.try_into()?),
            Change::Replace(row) => Self::Replace(row.try_into()?),
            Change::Alter(row) => Self::Alter(row.try_into()?),
            Change::Drop(row) => Self::Drop(row.try_into()?),
            Change::AddAlias(names) => {
                Self::AddAlias { alias: checked(names.alias)?, index: checked(names.index)? }
            }
            Change::UpdateAlias(names) => {
                Self::UpdateAlias { alias: checked(names.alias)?, index: checked(names.index)? }
            }
            Change::DeleteAlias(alias) => Self::DeleteAlias { alias: checked(alias)? },
            Change::AddSynonyms(added) => {
                let (group, words) =
                    read_group(added.group.ok_or(BadMessage::Missing("a group of synonyms"))?);
                Self::AddSynonyms { index: checked(added.index)?, group, words }
            }
        })
    }
}

/// Encodes `catalog` as a format byte, a `SearchIndexList`, and the CRC32C of both.
#[must_use]
pub fn encode(catalog: &Catalog) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    bytes.extend(v1::SearchIndexList { indexes: catalog.iter().map(Into::into).collect() }.encode_to_vec());
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Decodes the output of [`encode`].
pub fn decode(bytes: &[u8]) -> Result<Catalog, BadMessage> {
    let intact = bytes.split_last_chunk().filter(|(rest, sum)| crc32c::crc32c(rest).to_le_bytes() == **sum);
    let [FORMAT, list @ ..] = intact.ok_or_else(|| bad("the checksum does not match"))?.0 else {
        return Err(bad("this version does not know their format"));
    };
    v1::SearchIndexList::decode(list)
        .map_err(bad)?
        .indexes
        .into_iter()
        .map(Arc::<IndexRow>::try_from)
        .collect()
}
