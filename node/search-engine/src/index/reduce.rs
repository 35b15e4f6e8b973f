//! Passes the matches of an aggregation to its first stage.
//!
//! Building a row costs more than reducing it. So if the first stage only groups by values that the index has, a
//! record finds its group by its stored bytes, and only the cells that the reducers read are filled.

use super::Search;
use super::record::Record;
use super::score::Scored;
use crate::aggregate::{Collector, PlainGrouping};
use crate::{Error, Source};
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use roaring::RoaringBitmap;
use std::hash::{BuildHasher, Hasher};

/// The most groups that are found by their stored bytes. Further ones are found by their rows.
const KNOWN_GROUPS_MAX: usize = if cfg!(test) { 3 } else { 1 << 14 };

/// The groups that records have joined so far.
struct KnownGroups<'a> {
    /// For each key of the groups, its position among the strings of a record.
    key_strings: Vec<usize>,
    /// The hash of the keys, a record that has them, and the position of its group.
    table: HashTable<(u64, &'a Record, usize)>,
    hasher: RandomState,
}

impl<'a> KnownGroups<'a> {
    /// Returns `None` unless all `sources` are stored in the records.
    fn new<'s>(sources: impl Iterator<Item = &'s Source>) -> Option<Self> {
        let key_strings = sources.map(|source| match *source {
            Source::Number { field } => Some(Record::position_of_values(field)),
            Source::SortText { field } | Source::TypedSortText { field } => {
                Some(Record::position_of_sort_text(field))
            }
            _ => None,
        });
        Some(Self {
            key_strings: key_strings.collect::<Option<_>>()?,
            table: HashTable::new(),
            hasher: RandomState::default(),
        })
    }

    /// Returns the position of the group of `record`, or else the hash for [`Self::insert`].
    #[inline]
    fn find(&self, record: &Record) -> Result<usize, u64> {
        let mut hasher = self.hasher.build_hasher();
        self.key_strings.iter().for_each(|position| hasher.write(record.string(*position)));
        let hash = hasher.finish();
        let has_keys = |other: &Record| {
            self.key_strings.iter().all(|position| record.string(*position) == other.string(*position))
        };
        self.table.find(hash, |(_, other, _)| has_keys(other)).map(|(.., group)| *group).ok_or(hash)
    }

    fn insert(&mut self, hash: u64, record: &'a Record, group: usize) {
        if self.table.len() < KNOWN_GROUPS_MAX {
            self.table.insert_unique(hash, (hash, record, group), |(hash, ..)| *hash);
        }
    }
}

impl<'a> Search<'a> {
    /// Adds `matches` to `collector`. `scores` has one for each match, or none.
    pub(super) fn reduce(
        &mut self,
        matches: &RoaringBitmap,
        scores: Vec<Scored>,
        collector: &mut Collector<'_>,
    ) -> Result<(), Error> {
        let (records, columns) = (&self.index.records, &self.request.columns);
        let (mut scores, mut row) = (scores.into_iter().map(|scored| scored.score), Vec::new());
        let grouping = collector.plain_grouping().and_then(|PlainGrouping { key_cells, reduced_cells }| {
            Some((KnownGroups::new(key_cells.iter().map(|cell| &columns[*cell].source))?, reduced_cells))
        });
        let Some((mut groups, reduced_cells)) = grouping else {
            return records.for_each(matches, &mut |_, record| {
                self.fill(&mut row, record, scores.next().unwrap_or(0.0))?;
                collector.add(&mut row)
            });
        };
        records.for_each(matches, &mut |_, record| {
            let score = scores.next().unwrap_or(0.0);
            self.deadline.count_read(&record.bytes)?;
            let group = match groups.find(record) {
                Ok(group) => {
                    for cell in &reduced_cells {
                        self.fill_cell(&mut row[*cell], &columns[*cell].source, record, score)?;
                    }
                    group
                }
                Err(hash) => {
                    self.fill(&mut row, record, score)?;
                    let group = collector.group_of_row(&row)?;
                    groups.insert(hash, record, group);
                    group
                }
            };
            collector.add_to_group(group, &row)
        })
    }
}
