//! Finds the rules whose open buckets differ at the target, and reports them and the rules that were left out.

use super::rules::NAMED_MAX;
use crate::Result;
use crate::import::copier::Copier;
use crate::selection::Key;
use crate::series::{self, BATCH_KEYS, OpenBucket, last_samples};

/// Returns the first few of `sentences`, and one that counts the others.
fn abridged(mut sentences: Vec<String>) -> Vec<String> {
    if let Some(more @ 1..) = sentences.len().checked_sub(NAMED_MAX) {
        sentences.truncate(NAMED_MAX);
        sentences.push(format!("the same holds for {more} more rules; `capstan compare` lists them"));
    }
    sentences
}

impl Copier {
    /// Checks the open buckets of all rules, and warns of those that differ.
    pub(in crate::import) async fn warn_of_open_buckets(&mut self) -> Result<()> {
        self.series.doubtful = self.series.destinations.keys().cloned().collect();
        for sentence in abridged(self.differing_buckets().await?) {
            self.shared.notice(format!("warning: {sentence}"));
        }
        Ok(())
    }

    /// Returns sentences about the rules and open buckets that the target lacks after a cutover. The source's writers
    /// are waiting, so it checks only the buckets that are in doubt.
    pub(in crate::import) async fn series_omissions(&mut self) -> Vec<String> {
        let buckets = self.differing_buckets().await.unwrap_or_else(|why| {
            vec![format!("the open buckets of compaction rules could not be checked: {why}")]
        });
        [abridged(self.series.left_out.values().cloned().collect()), abridged(buckets)].concat()
    }

    /// Returns a sentence for each open bucket of a doubtful series that differs. A series stays doubtful if one does,
    /// or if it has got a sample that the target lacks so far.
    async fn differing_buckets(&mut self) -> Result<Vec<String>> {
        let mut sentences = Vec::new();
        for sources in Vec::from_iter(std::mem::take(&mut self.series.doubtful)).chunks(BATCH_KEYS) {
            let at_target = self.at_target(sources);
            let infos = series::infos(&mut self.target.client, &at_target).await?;
            let rules = infos
                .iter()
                .enumerate()
                .flat_map(|(at, info)| info.iter().flat_map(|info| &info.rules).map(move |rule| (at, rule)));
            let rules = Vec::from_iter(rules);
            let keys =
                Vec::from_iter(rules.iter().map(|(at, rule)| Key::new(sources[*at].db, &rule.destination)));
            let keys_at_target = self.at_target(&keys);
            let present =
                last_samples(&mut self.target.client, &keys_at_target, OpenBucket::Included).await?;
            let wanted = last_samples(&mut self.source, &keys, OpenBucket::Included).await?;
            let copied_ends = last_samples(&mut self.target.client, &at_target, OpenBucket::Excluded).await?;
            let ends = last_samples(&mut self.source, sources, OpenBucket::Excluded).await?;
            for ((((at, rule), destination), wanted), present) in
                rules.into_iter().zip(keys).zip(wanted).zip(present)
            {
                if rule.has_same_bucket([wanted, present]) {
                    continue;
                }
                let source = &sources[at];
                self.series.doubtful.insert(source.clone());
                if ends[at] == copied_ends[at] {
                    sentences.push(format!(
                        "the open bucket of the compaction rule from {source} to {destination} differs at the target, \
                         which had to compute it from the stored samples. Its result is exact only if the bucket closes \
                         at the source before the import ends"
                    ));
                }
            }
        }
        Ok(sentences)
    }
}
