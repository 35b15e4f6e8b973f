//! A time series as the node stores it.

use crate::labels::Labels;
use crate::rule::{Links, Rule};
use crate::samples::{Sample, Samples};
use crate::settings::Settings;
use capstan_node_datatype::erased::AnyValue;

/// No sample is older than the retention allows: the change that makes one too old also drops it.
#[derive(Debug, Clone)]
pub(crate) struct Series {
    pub(crate) settings: Settings,
    pub(crate) labels: Labels,
    pub(crate) samples: Samples,
    /// Retention may have dropped samples before this timestamp. Rules count no dropped sample from it on.
    pub(crate) trimmed_before: u64,
    /// `None` rather than empty.
    pub(crate) links: Option<Box<Links>>,
}

impl Series {
    pub(crate) fn new(settings: Settings, labels: Labels) -> Self {
        Self { settings, labels, samples: Samples::new(settings.encoding), trimmed_before: 0, links: None }
    }

    /// Returns the series in `value`, unless that has another type or is blank.
    pub(crate) fn of(value: AnyValue<'_>) -> Option<&Self> {
        value.view::<Self>().flatten()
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

    /// Returns the time just after the newest sample that is older than `oldest_kept`, or 0 if there is none. Trimming
    /// at `oldest_kept` itself would make a bucket incomplete that has lost no sample.
    pub(crate) fn trim_for(&self, oldest_kept: u64) -> u64 {
        self.samples.time_before(oldest_kept).map_or(0, |newest_dropped| newest_dropped + 1)
    }

    /// Drops the samples before `time`.
    pub(crate) fn trim(&mut self, time: u64) {
        if let Some(newest_dropped) = time.checked_sub(1) {
            self.samples.remove(0..=newest_dropped);
            self.trimmed_before = self.trimmed_before.max(time);
        }
    }
}
