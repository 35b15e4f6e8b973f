//! A time series as the node stores it.

use crate::labels::Labels;
use crate::rule::{Links, Rule};
use crate::samples::{Sample, Samples};
use crate::settings::Settings;

/// No sample is older than the retention allows: the change that makes one too old also drops it.
#[derive(Debug, Clone)]
pub(crate) struct Series {
    pub(crate) settings: Settings,
    pub(crate) labels: Labels,
    pub(crate) samples: Samples,
    /// Retention may have dropped samples before this timestamp, so a bucket that starts earlier cannot be recomputed.
    pub(crate) trimmed_before: u64,
    /// `None` rather than empty.
    pub(crate) links: Option<Box<Links>>,
}

impl Series {
    pub(crate) fn new(settings: Settings, labels: Labels) -> Self {
        Self { settings, labels, samples: Samples::new(settings.encoding), trimmed_before: 0, links: None }
    }

    /// Returns the key that the series names as its source. The link may be dead.
    pub(crate) fn source(&self) -> Option<&[u8]> {
        self.links.as_ref()?.source.as_deref()
    }

    /// Returns the rules, including those whose links are dead.
    pub(crate) fn rules(&self) -> &[Rule] {
        self.links.as_ref().map_or(&[], |links| &links.rules)
    }

    pub(crate) fn rule_for(&self, destination: &[u8]) -> Option<&Rule> {
        self.rules().iter().find(|rule| *rule.destination == *destination)
    }

    pub(crate) fn set_links(&mut self, links: Links) {
        self.links = (links.source.is_some() || !links.rules.is_empty()).then(|| Box::new(links));
    }

    /// Returns the sample that LATEST adds to the series, whose key is `name`: the open bucket of the rule in `source`,
    /// which is the series at [`Self::source`]. Returns `None` if the link is dead, or if the series has a sample that is
    /// as new.
    pub(crate) fn latest(&self, name: &[u8], source: &Self) -> Option<Sample> {
        source.open_sample_after(name, self.samples.last())
    }

    /// Returns the open bucket of the rule for `destination`, if it is newer than `last`.
    pub(crate) fn open_sample_after(&self, destination: &[u8], last: Option<Sample>) -> Option<Sample> {
        let sample = self.rule_for(destination)?.open?.sample()?;
        last.is_none_or(|last| last.time < sample.time).then_some(sample)
    }

    /// Returns `oldest_kept` if a sample is older, and otherwise 0, so that most changes need not state a trim.
    pub(crate) fn trim_for(&self, oldest_kept: u64) -> u64 {
        let drops = oldest_kept > 0 && self.samples.first().is_some_and(|first| first.time < oldest_kept);
        if drops { oldest_kept } else { 0 }
    }

    /// Drops the samples before `time`.
    pub(crate) fn trim(&mut self, time: u64) {
        if let Some(newest_dropped) = time.checked_sub(1) {
            self.samples.remove(0..=newest_dropped);
            self.trimmed_before = self.trimmed_before.max(time);
        }
    }
}
