//! Converts a state directory of format 1, which release 0.2.0 wrote.
//!
//! Format 1 records a key as XXH3-64 of its name, seeded with its database. Similar names in different
//! databases have the same hash, so a match does not prove that the import wrote a key. The conversion
//! compares each matching key of the target with the source, and claims it only on further evidence. It only
//! reads from both sides, and stores nothing until it is complete.

use super::copier::Copier;
use super::unconfirmed::{Doubt, Unconfirmed};
use super::{functions, users};
use crate::client::Client;
use crate::compare::is_same_value;
use crate::id::Id;
use crate::selection::Key;
use crate::values::{Fetcher, fetch_pairs};
use crate::walk::Walk;
use crate::{Error, Result};
use capstan_proto::slot::Slot;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const LIBRARY_SEED: u64 = u64::MAX;
const USER_SEED: u64 = u64::MAX - 1;

fn old_hash(key: &Key) -> u64 {
    xxh3_64_with_seed(&key.name, key.db.into())
}

/// How the source's key of the same name compares with a key of the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AtSource {
    SameValue,
    OtherValue,
    Nothing,
}

/// Evidence about which keys of the target release 0.2.0 imported. Databases are identified by their numbers
/// at the source.
#[derive(Default)]
struct Evidence {
    /// For each database, the hashes recorded in the old state directory that its keys match.
    matched: BTreeMap<u8, HashSet<u64>>,
    /// Databases with a key that matches no recorded hash, which shows that another client writes to them.
    shared: BTreeSet<u8>,
    /// Databases with a key for which [`Self::is_copy`] holds. The import has written to them.
    imported: BTreeSet<u8>,
}

impl Evidence {
    /// Returns the other databases in which a key has the same hash as `key`.
    fn rivals(&self, key: &Key) -> impl Iterator<Item = u8> {
        let (hash, own) = (old_hash(key), key.db);
        self.matched.iter().filter(move |(db, hashes)| **db != own && hashes.contains(&hash)).map(|it| *it.0)
    }

    /// Returns whether `key`, a target key whose hash is in the old state directory, was copied from the
    /// source. It must have the same value as at the source. Equal values may be a coincidence, so the result
    /// is still false if another client writes to the key's database and a key in another database has the
    /// same hash.
    fn is_copy(&self, key: &Key, at_source: AtSource) -> bool {
        at_source == AtSource::SameValue
            && (!self.shared.contains(&key.db) || self.rivals(key).next().is_none())
    }

    /// Classifies a key that matches a recorded hash but failed [`Self::is_copy`]. `imported` must be
    /// complete. Returns `None` if the key may be treated as imported.
    fn doubt(&self, key: &Key, at_source: AtSource) -> Option<Doubt> {
        let is_imported = self.imported.contains(&key.db);
        let explains_the_hash = match self.rivals(key).next() {
            None => is_imported || !self.shared.contains(&key.db),
            Some(_) => is_imported && !self.rivals(key).any(|db| self.imported.contains(&db)),
        };
        // If another client writes to this database, the key may be its own: the hash may be that of a key
        // that was imported into another database and has expired there.
        let may_be_foreign = self.shared.contains(&key.db) && self.imported.iter().any(|db| *db != key.db);
        match (explains_the_hash, at_source) {
            (false, _) => Some(Doubt::Ambiguous),
            (true, AtSource::OtherValue) if may_be_foreign => Some(Doubt::Ambiguous),
            (true, AtSource::Nothing) if may_be_foreign => Some(Doubt::Missing),
            (true, AtSource::Nothing) => Some(Doubt::Gone),
            (true, AtSource::SameValue | AtSource::OtherValue) => None,
        }
    }
}

/// Returns the names of the function libraries and of the ACL users. A list that the server refuses is empty.
async fn libraries_and_users(client: &mut Client) -> Result<[BTreeSet<Vec<u8>>; 2]> {
    fn names<T>(listed: Result<BTreeMap<Vec<u8>, T>>) -> Result<Vec<Vec<u8>>> {
        match listed {
            Err(Error::Refused(_)) => Ok(Vec::new()),
            other => Ok(other?.into_keys().collect()),
        }
    }
    let [mut libraries, mut users] = [BTreeSet::new(), BTreeSet::new()];
    for node in client.layout.serving() {
        libraries.extend(names(functions::libraries(client, &node).await)?);
        users.extend(names(users::list(client, &node).await.map(|list| list.users))?);
    }
    Ok([libraries, users])
}

impl Copier {
    /// Converts the state directory if it has format 1.
    pub(super) async fn upgrade_state(&mut self) -> Result<()> {
        let Some(hashes) = self.target.state.old_hashes() else { return Ok(()) };
        let notice =
            "the state directory is from release 0.2.0; checking which keys of the target are imported";
        self.shared.notice(notice.into());
        let selection = self.shared.options.selection.clone();
        let (mut evidence, mut walk) = (Evidence::default(), Walk::new(selection.reversed()));
        while let Some(keys) = self.next_at_target(&mut walk).await? {
            for (db, hash) in keys.iter().map(|key| (key.db, old_hash(key))) {
                if hashes.contains(&hash) {
                    evidence.matched.entry(db).or_default().insert(hash);
                } else {
                    evidence.shared.insert(db);
                }
            }
        }
        let (mut owned, mut undecided) = (HashSet::new(), BTreeMap::new());
        // Whether the source still has each recorded key, for the check that it has not lost its data. This
        // is tracked by hash, so that another client's key with a colliding hash does not count as lost.
        let mut presence = HashMap::new();
        let (mut fetcher, mut walk) =
            (Fetcher::new(&mut self.target.client).await?, Walk::new(selection.reversed()));
        while let Some(mut keys) = self.next_at_target(&mut walk).await? {
            keys.retain(|key| evidence.matched.get(&key.db).is_some_and(|it| it.contains(&old_hash(key))));
            for (key, at_source) in self.look_up(&mut fetcher, &keys).await? {
                let slot = Slot::of_key(&key.name);
                if at_source == AtSource::Nothing {
                    presence.entry(old_hash(key)).or_insert((slot, false));
                } else {
                    presence.insert(old_hash(key), (slot, true));
                }
                if evidence.is_copy(key, at_source) {
                    evidence.imported.insert(key.db);
                    owned.insert(Id::of_key(key));
                } else {
                    undecided.insert(key.clone(), at_source);
                }
            }
        }
        self.check_source_with(presence.into_values()).await?;
        let mut unconfirmed = Unconfirmed::new();
        for (key, at_source) in undecided {
            match evidence.doubt(&key, at_source) {
                None => _ = owned.insert(Id::of_key(&key)),
                Some(doubt) => _ = unconfirmed.insert(key, doubt),
            }
        }
        owned.extend(self.own_libraries_and_users(&hashes, &evidence).await?);
        // Store the unconfirmed keys first: after a crash between these two writes, the next run repeats the
        // conversion.
        self.target.state.store_unconfirmed(&unconfirmed, &selection).await?;
        self.target.state.replace_old_hashes(owned).await
    }

    /// Compares `keys` with the source. Keys that have left the target meanwhile are left out.
    async fn look_up<'k>(
        &mut self,
        at_target: &mut Fetcher,
        keys: &'k [Key],
    ) -> Result<Vec<(&'k Key, AtSource)>> {
        let (mut found, mut rest) = (Vec::new(), keys);
        while !rest.is_empty() {
            let sides = [(&mut self.fetcher, &mut self.source), (&mut *at_target, &mut self.target.client)];
            let pairs = fetch_pairs(sides, rest.iter(), &self.shared.options.selection).await?;
            let batch = rest.iter().zip(&pairs);
            found.extend(batch.filter_map(|(key, pair)| match pair {
                [_, None] => None,
                [None, Some(_)] => Some((key, AtSource::Nothing)),
                [Some(source), Some(target)] if is_same_value(source, target) => {
                    Some((key, AtSource::SameValue))
                }
                [Some(_), Some(_)] => Some((key, AtSource::OtherValue)),
            }));
            rest = &rest[pairs.len()..];
        }
        Ok(found)
    }

    /// Returns the function libraries and ACL users that count as imported: both sides have them, and nothing
    /// else at the target matches their recorded hash.
    async fn own_libraries_and_users(
        &mut self,
        hashes: &HashSet<u64>,
        evidence: &Evidence,
    ) -> Result<Vec<Id>> {
        let at_source = self.source.retry(libraries_and_users).await?;
        let at_target = self.target.client.retry(libraries_and_users).await?;
        let kinds = [
            ("function library", LIBRARY_SEED, Id::of_library as fn(&[u8]) -> Id),
            ("ACL user", USER_SEED, Id::of_user),
        ];
        let mut matches = Vec::new();
        for (((kind, seed, id), names), at_source) in kinds.into_iter().zip(&at_target).zip(&at_source) {
            for name in names {
                matches.push((
                    xxh3_64_with_seed(name, seed),
                    kind,
                    name,
                    at_source.contains(name).then(|| id(name)),
                ));
            }
        }
        matches.retain(|(hash, ..)| hashes.contains(hash));
        let mut owned = Vec::new();
        for (hash, kind, name, id) in &matches {
            let has_rival = matches.iter().filter(|(other, ..)| other == hash).count() > 1
                || evidence.matched.values().any(|hashes| hashes.contains(hash));
            match id.filter(|_| !has_rival) {
                Some(id) => owned.push(id),
                None => self.shared.notice(format!(
                    "warning: the {kind} {} may be imported, but counts as the target's own from now on; \
                     if it was imported, delete it at the target",
                    name.escape_ascii()
                )),
            }
        }
        Ok(owned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a key of database 0, and the key of database 1 that has the same hash.
    fn twins() -> [Key; 2] {
        let in_db = |db| (100..1000).map(move |n: u32| Key::new(db, n.to_string().as_bytes()));
        let twin = |key: Key| Some([key.clone(), in_db(1).find(|it| old_hash(it) == old_hash(&key))?]);
        in_db(0).find_map(twin).unwrap()
    }

    fn evidence(keys: &[Key], shared: &[u8], imported: &[u8]) -> Evidence {
        Evidence {
            matched: keys.iter().map(|key| (key.db, [old_hash(key)].into())).collect(),
            shared: shared.iter().copied().collect(),
            imported: imported.iter().copied().collect(),
        }
    }

    #[test]
    fn a_key_that_the_source_lacks_is_never_claimed() {
        let [key, _] = twins();
        let alone = evidence(std::slice::from_ref(&key), &[], &[0]);
        assert!(!alone.is_copy(&key, AtSource::Nothing));
        assert_eq!(alone.doubt(&key, AtSource::Nothing), Some(Doubt::Gone));
        assert_eq!(alone.doubt(&key, AtSource::OtherValue), None);
    }

    #[test]
    fn hash_collision_claims_only_the_key_in_the_imported_database() {
        let keys = twins();
        let doubts = |imported: &[u8]| {
            keys.each_ref().map(|key| evidence(&keys, &[1], imported).doubt(key, AtSource::OtherValue))
        };
        assert_eq!(doubts(&[0]), [None, Some(Doubt::Ambiguous)]);
        assert_eq!([doubts(&[]), doubts(&[0, 1])], [[Some(Doubt::Ambiguous); 2]; 2]);
        let copies = keys.each_ref().map(|key| evidence(&keys, &[1], &[]).is_copy(key, AtSource::SameValue));
        assert_eq!(copies, [true, false]);
    }

    #[test]
    fn foreign_key_is_not_claimed_after_an_imported_key_with_its_hash_expired() {
        let [_, key] = twins();
        let evidence = evidence(std::slice::from_ref(&key), &[1], &[0]);
        assert_eq!(evidence.doubt(&key, AtSource::OtherValue), Some(Doubt::Ambiguous));
    }
}
