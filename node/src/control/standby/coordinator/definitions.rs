//! The definitions that a standby mirrors: function libraries, search indexes and ACL users. It computes their
//! digest and their differences, and does no I/O.

use bytes::Bytes;
use capstan_proto::library::Libraries;
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::search_index::{Catalog, IndexRow};
use capstan_proto::topology::{Row, Topology};
use capstan_proto::users::{DEFAULT_USER, Stage, UserRow, Users};
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// The most bytes of index definitions in one proposal. Libraries and users are not split, because their own limits
/// are no higher.
pub(super) const PROPOSAL_BYTES_MAX: usize = 1 << 20;
/// The bytes that count for each row of a proposal in addition to its contents.
const ROW_OVERHEAD_BYTES: usize = 16;

/// The definitions of one cluster. Clones share their contents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Definitions {
    libraries: Libraries,
    indexes: Catalog,
    users: Users,
}

impl Definitions {
    pub(crate) fn of(topology: &Topology) -> Self {
        Self {
            libraries: topology.libraries.clone(),
            indexes: topology.search_indexes.clone(),
            users: topology.users.clone(),
        }
    }

    /// Reads the rows of [`Self::rows`].
    pub(super) fn read(rows: Vec<v1::Row>) -> Result<Self, BadMessage> {
        let mut topology = Topology::default();
        for row in rows {
            let row = Row::try_from(row)?;
            if !matches!(row, Row::Library(_) | Row::SearchIndex(_) | Row::User(_)) {
                return Err(BadMessage::Field { field: "row", why: "it is not a definition".to_owned() });
            }
            topology.set(row);
        }
        Ok(Self::of(&topology))
    }

    /// Returns all definitions as rows, in an order that depends only on their names. It includes ACL users
    /// only if the cluster's users are in use.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Row> {
        let libraries = self.libraries.iter().cloned().map(Row::Library);
        let indexes = self.indexes.iter().cloned().map(Row::SearchIndex);
        // Like `requirepass`, the clients' password belongs to one cluster.
        let is_mirrored =
            |row: &UserRow| self.users.stage() == Stage::InUse && !matches!(row, UserRow::Password(_));
        let users = self.users.rows().filter(is_mirrored).map(Row::User);
        libraries.chain(indexes).chain(users)
    }

    /// Returns the SHA-256 of the rows. Its input is part of the protocol between clusters.
    pub(crate) fn digest(&self) -> Bytes {
        let mut hash = Sha256::new();
        for row in self.rows() {
            let encoded = Bytes::from(&row);
            hash.update((encoded.len() as u64).to_le_bytes());
            hash.update(encoded);
        }
        Bytes::copy_from_slice(&hash.finalize())
    }

    /// Returns the proposals that make these definitions mirror `source`, each as a list of rows. Each has one
    /// kind of definition, so that a rejected kind does not hold up the others.
    pub(super) fn proposals_to_mirror(&self, source: &Self) -> Vec<Vec<Row>> {
        let mut proposals = vec![self.library_changes(&source.libraries)];
        proposals.extend(self.index_changes(&source.indexes));
        proposals.push(self.user_changes(&source.users));
        proposals.retain(|rows| !rows.is_empty());
        proposals
    }

    fn library_changes(&self, source: &Libraries) -> Vec<Row> {
        let gone = self.libraries.iter().filter(|own| source.get(&own.name).is_none());
        let changed = source.iter().filter(|theirs| self.libraries.get(&theirs.name) != Some(*theirs));
        gone.map(|own| Row::LibraryGone(own.name.clone())).chain(changed.cloned().map(Row::Library)).collect()
    }

    /// Puts the changes that free space first, so that the catalog is within its limits after each proposal.
    fn index_changes(&self, source: &Catalog) -> Vec<Vec<Row>> {
        let gone = self.indexes.iter().filter(|own| source.get(&own.name).is_none());
        let gone = gone.map(|own| (own.name.len(), Row::SearchIndexGone(own.name.clone())));
        let mut changed: Vec<&Arc<IndexRow>> =
            source.iter().filter(|theirs| self.indexes.get(&theirs.name) != Some(*theirs)).collect();
        changed.sort_by_cached_key(|theirs| {
            theirs.bytes() as i64 - self.indexes.get(&theirs.name).map_or(0, |own| own.bytes()) as i64
        });
        let changed =
            changed.into_iter().map(|theirs| (theirs.bytes(), Row::SearchIndex(Arc::clone(theirs))));
        let (mut proposals, mut rows, mut total_bytes) = (Vec::new(), Vec::new(), 0);
        for (bytes, row) in gone.chain(changed) {
            if total_bytes + bytes + ROW_OVERHEAD_BYTES > PROPOSAL_BYTES_MAX {
                proposals.push(std::mem::take(&mut rows));
                total_bytes = 0;
            }
            total_bytes += bytes + ROW_OVERHEAD_BYTES;
            rows.push(row);
        }
        proposals.push(rows);
        proposals
    }

    /// Returns the rows that mirror the ACL users of `source`. A standby keeps its own users if the source has no
    /// cluster-wide users, and its own default user if the source has stored none. Deleting them could open the
    /// standby to everyone.
    fn user_changes(&self, source: &Users) -> Vec<Row> {
        if source.stage() != Stage::InUse {
            return Vec::new();
        }
        let stage = (self.users.stage() != Stage::InUse).then_some(UserRow::Stage(Stage::InUse));
        let gone = self.users.iter().filter(|(name, _)| *name != DEFAULT_USER && source.get(name).is_none());
        let gone = gone.map(|(name, _)| UserRow::User(name.clone(), None));
        let changed = source.iter().filter(|(name, theirs)| self.users.get(name) != Some(*theirs));
        let changed = changed.map(|(name, theirs)| UserRow::User(name.clone(), Some(theirs.clone())));
        stage.into_iter().chain(gone).chain(changed).map(Row::User).collect()
    }
}
