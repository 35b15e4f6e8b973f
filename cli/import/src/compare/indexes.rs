//! Compares the search indexes of two servers: definitions, aliases and synonyms.
//!
//! An option counts only if both sides tell it. An alias that one side lists is looked up on both.

use crate::client::Client;
use crate::search::{self, Abilities, Definition, Synonyms};
use crate::{Error, Result};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// How an index or an alias differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum IndexKind {
    /// Only the source has the index.
    Missing,
    /// Only the target has the index.
    Extra,
    /// The options or the fields differ.
    Definition,
    /// The synonyms differ.
    Synonyms,
    /// The alias stands for different indexes, or only one side has it.
    Alias,
}

/// One difference between the search indexes of the two sides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct IndexDifference {
    /// The index or the alias. Bytes that are not printable ASCII are escaped.
    pub name: String,
    pub kind: IndexKind,
    /// The difference in words.
    pub message: String,
}

/// The result of comparing search indexes.
#[derive(Debug, Clone, Default, Serialize)]
pub struct IndexReport {
    /// The number of indexes at the source.
    pub source_indexes: u64,
    /// The number of indexes at the target.
    pub target_indexes: u64,
    /// Every difference.
    pub differences: Vec<IndexDifference>,
    /// What could not be compared, because a side does not tell it.
    pub unchecked: Vec<String>,
    /// How many definitions or sets of synonyms could not be read at all, so that there is no verdict.
    pub unreadable: u64,
}

/// What one side tells about an index. An error is a permanent refusal.
struct Index {
    definition: Result<Definition>,
    synonyms: Result<Synonyms>,
    aliases: Option<Vec<Vec<u8>>>,
}

type Indexes = BTreeMap<Vec<u8>, Index>;

pub(super) async fn compare(source: &mut Client, target: &mut Client) -> Result<IndexReport> {
    let sides = [source.retry(read).await?, target.retry(read).await?];
    let mut report = IndexReport::of(&sides);
    let listed = sides.iter().flat_map(Indexes::values).filter_map(|index| index.aliases.as_ref());
    for alias in BTreeSet::from_iter(listed.flatten()) {
        let ours = resolve(source, &sides[0], alias).await?;
        let theirs = resolve(target, &sides[1], alias).await?;
        if ours != theirs {
            let shown =
                |index: Option<Vec<u8>>| index.map_or("no index".into(), |it| it.escape_ascii().to_string());
            let message =
                format!("an alias of {} at the source, of {} at the target", shown(ours), shown(theirs));
            report.add(alias, IndexKind::Alias, message);
        }
    }
    Ok(report)
}

/// Returns the index that `alias` stands for. A server without indexes is not asked, because it may lack FT.INFO.
async fn resolve(client: &mut Client, indexes: &Indexes, alias: &[u8]) -> Result<Option<Vec<u8>>> {
    if indexes.is_empty() {
        return Ok(None);
    }
    client.retry(async |client| search::resolve(client, alias).await).await
}

async fn read(client: &mut Client) -> Result<Indexes> {
    let (abilities, mut indexes) = (Abilities::of(client).await?, Indexes::new());
    for (name, node) in search::list(client).await? {
        let Some(info) = search::info(client, &node, &name).await? else { continue };
        let synonyms = match search::synonyms(client, &node, &name).await {
            Err(error @ Error::Unavailable(_)) => return Err(error),
            synonyms => synonyms,
        };
        let aliases = abilities.aliases(client, &node, &info).await?;
        let definition = Definition::from_info(&info, abilities.supplement());
        indexes.insert(name, Index { definition, synonyms, aliases });
    }
    Ok(indexes)
}

impl IndexReport {
    /// Compares all but the aliases.
    fn of([source, target]: &[Indexes; 2]) -> Self {
        let (source_indexes, target_indexes) = (source.len() as u64, target.len() as u64);
        let mut report = Self { source_indexes, target_indexes, ..Self::default() };
        for name in BTreeSet::from_iter(source.keys().chain(target.keys())) {
            match (source.get(name), target.get(name)) {
                (Some(ours), Some(theirs)) => report.compare_index(name, ours, theirs),
                (Some(_), None) => report.add(name, IndexKind::Missing, "only the source has it".into()),
                (None, _) => report.add(name, IndexKind::Extra, "only the target has it".into()),
            }
        }
        report
    }

    fn compare_index(&mut self, name: &[u8], ours: &Index, theirs: &Index) {
        let mut unchecked = Vec::new();
        match (&ours.definition, &theirs.definition) {
            (Ok(ours), Ok(theirs)) => {
                let foreign = [ours, theirs].map(|side| match &side.foreign_options[..] {
                    [] => "no option of Valkey".to_owned(),
                    options => options.join(", "),
                });
                let difference = ours.difference(theirs).or((foreign[0] != foreign[1]).then_some(foreign));
                if let Some([ours, theirs]) = difference {
                    self.add(
                        name,
                        IndexKind::Definition,
                        format!("the source has {ours}; the target has {theirs}"),
                    );
                }
                unchecked.extend(BTreeSet::from_iter(
                    [ours, theirs].into_iter().flat_map(Definition::unknown_options),
                ));
                let is_skip_unknown = ours.skips_initial_scan.and(theirs.skips_initial_scan).is_none();
                unchecked.extend(is_skip_unknown.then(|| search::SKIP_INITIAL_SCAN.into()));
            }
            (Err(why), _) | (_, Err(why)) => {
                self.unreadable += 1;
                unchecked.push(format!("the definition ({why})"));
            }
        }
        match (&ours.synonyms, &theirs.synonyms) {
            (Ok(ours), Ok(theirs)) if ours == theirs => {}
            (Ok(ours), Ok(theirs)) => {
                let groups = search::name_groups(ours.symmetric_difference(theirs));
                self.add(name, IndexKind::Synonyms, format!("these groups of synonyms differ: {groups}"));
            }
            (Err(why), _) | (_, Err(why)) => {
                self.unreadable += 1;
                unchecked.push(format!("the synonyms ({why})"));
            }
        }
        for (side, index) in [("source", ours), ("target", theirs)] {
            unchecked.extend(
                index.aliases.is_none().then(|| format!("any aliases that the {side} does not list")),
            );
        }
        if !unchecked.is_empty() {
            self.unchecked.push(format!("{}: {}", name.escape_ascii(), unchecked.join(", ")));
        }
    }

    fn add(&mut self, name: &[u8], kind: IndexKind, message: String) {
        self.differences.push(IndexDifference { name: name.escape_ascii().to_string(), kind, message });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::Supplement;
    use crate::search::recorded::{HASH, JSON, definition};

    fn capstan(info: &str) -> Index {
        let definition = Ok(definition(info, Supplement::Defaults));
        Index { definition, synonyms: Ok(Synonyms::new()), aliases: Some(Vec::new()) }
    }

    #[test]
    fn each_kind_of_difference_is_found() {
        let synonyms = Ok([(b"g1".to_vec(), b"shoe".to_vec())].into());
        let tuned = Index { synonyms, ..capstan(&HASH.replace(":200", ":200 ef_runtime :50")) };
        let source = [("a".into(), tuned), ("j".into(), capstan(JSON)), ("m".into(), capstan(JSON))];
        let target = [("a".into(), capstan(HASH)), ("j".into(), capstan(JSON)), ("x".into(), capstan(JSON))];
        let report = IndexReport::of(&[source.into(), target.into()]);
        assert_eq!(
            Vec::from_iter(report.differences.iter().map(|it| (&*it.name, it.kind))),
            [
                ("a", IndexKind::Definition),
                ("a", IndexKind::Synonyms),
                ("m", IndexKind::Missing),
                ("x", IndexKind::Extra)
            ]
        );
        assert!(report.differences[0].message.contains("EF_RUNTIME 50") && report.unchecked.is_empty());
    }

    #[test]
    fn what_redis_does_not_tell_is_unchecked_and_no_difference() {
        let redis =
            Index { definition: Ok(definition(HASH, Supplement::Nothing)), aliases: None, ..capstan(HASH) };
        let tuned = capstan(&HASH.replace(":200", ":200 ef_runtime :50"));
        let report = IndexReport::of(&[[("a".into(), redis)].into(), [("a".into(), tuned)].into()]);
        assert_eq!(report.differences, []);
        assert_eq!(
            report.unchecked,
            [
                "a: EF_RUNTIME of v, EPSILON of v, PHONETIC of title, SKIPINITIALSCAN, any aliases that the source does not list"
            ]
        );
    }
}
