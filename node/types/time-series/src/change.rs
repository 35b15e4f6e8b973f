//! The changes to a series, and their stored form.
//!
//! Each change states its result, including the samples that retention drops. So it applies to a half-copied series, and
//! a replica never compacts.

use crate::fields::{read_double, read_flag, read_number, write_double, write_number};
use crate::follower::FollowerPut;
use crate::labels::{self, Labels};
use crate::rdb::chunks::Encoding;
use crate::rule::Links;
use crate::samples::{Sample, packed};
use crate::series::Series;
use crate::settings::{Policy, Settings};
use capstan_node_datatype::Done;
use capstan_node_datatype::rdb::input::Input;
use std::ops::RangeInclusive;

pub(crate) const OPS: RangeInclusive<u8> = 152..=167;
pub(crate) const CREATE: u8 = 152;
pub(crate) const ALTER: u8 = 153;
const PUT: u8 = 154;
pub(crate) const PUT_ALL: u8 = 155;
const REMOVE: u8 = 156;
const LINKS: u8 = 157;
const RULE_STATES: u8 = 158;
const TOUCH: u8 = 159;

/// The size of the longest [`Change::Put`].
const PUT_BYTES_MAX: usize = 27;

/// What TS.CREATE and TS.ALTER set.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Definition<'a> {
    pub(crate) settings: Settings,
    /// The result of [`Labels::encoded`].
    pub(crate) labels: &'a [u8],
    /// Retention drops the samples before this timestamp.
    pub(crate) trim_before: u64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Change<'a> {
    /// Replaces the value with a series that has no samples and no links.
    Create(Definition<'a>),
    Alter(Definition<'a>),
    /// Stores a sample, and drops those before `trim_before`.
    Put {
        sample: Sample,
        trim_before: u64,
        on_follower: FollowerPut,
    },
    /// Stores the samples in the result of [`packed::encode`].
    PutAll(&'a [u8]),
    /// Removes the samples from `from` to `to`, inclusive.
    Remove {
        from: u64,
        to: u64,
    },
    /// Replaces the links with the result of [`Links::encoded`].
    Links(&'a [u8]),
    /// Sets the state of each rule, in order, to what [`crate::rule::Rule::encode_state`] wrote.
    RuleStates(&'a [u8]),
    /// Says that the open bucket of a destination has changed, which its source stores. The destination then counts as
    /// changed for WATCH and for client-side caches, and as used for eviction.
    Touch {
        /// Whether the source is in another slot, so that a batch may list this change before that of the source.
        is_in_other_slot: bool,
    },
}

impl<'a> Definition<'a> {
    pub(crate) fn to_series(self) -> Series {
        let series = Series::new(self.settings, Labels::new(labels::decode(self.labels)));
        Series { trimmed_before: self.trim_before, ..series }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let Settings { retention_ms, ignore_ms, ignore_difference, chunk_bytes, encoding, policy } =
            self.settings;
        for number in [retention_ms, ignore_ms, chunk_bytes.into(), policy as u64, self.trim_before] {
            write_number(out, number);
        }
        write_double(out, ignore_difference);
        out.push((encoding == Encoding::Compressed).into());
        out.extend_from_slice(self.labels);
    }

    fn decode(input: &mut Input<'a>) -> Option<Self> {
        let (retention_ms, ignore_ms) = (read_number(input)?, read_number(input)?);
        let chunk_bytes =
            u32::try_from(read_number(input)?).ok().filter(|it| Settings::is_chunk_size(*it))?;
        let (policy, trim_before) = (Policy::from_number(read_number(input)?)?, read_number(input)?);
        let ignore_difference = read_double(input).filter(|difference| *difference >= 0.0)?;
        let encoding = if read_flag(input)? { Encoding::Compressed } else { Encoding::Uncompressed };
        let settings = Settings { retention_ms, ignore_ms, ignore_difference, chunk_bytes, encoding, policy };
        Some(Self { settings, trim_before, labels: input.take(input.rest().len()).ok()? })
    }
}

impl<'a> Change<'a> {
    /// Returns the change that stores `sample` in `series`, and applies its retention.
    pub(crate) fn put(series: &Series, sample: Sample) -> Self {
        // IGNORE applies only under the policy LAST. Then the follower gets another policy with the same result.
        let on_follower = match series.samples.last() {
            Some(last) if !series.settings.ignores(last, sample) => FollowerPut::Last,
            Some(last) if sample.value < last.value => FollowerPut::Min,
            Some(_) => FollowerPut::Max,
            None => FollowerPut::Last,
        };
        let trim_before = series.trim_for(series.settings.oldest_kept(sample.time));
        Self::Put { sample, trim_before, on_follower }
    }

    /// Returns the timestamp before which the change drops all samples.
    pub(crate) const fn trim_before(self) -> u64 {
        match self {
            Self::Alter(Definition { trim_before, .. }) | Self::Put { trim_before, .. } => trim_before,
            _ => 0,
        }
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) -> u8 {
        match self {
            Self::Create(definition) | Self::Alter(definition) => definition.encode(out),
            Self::Put { sample, trim_before, on_follower } => {
                out.reserve(PUT_BYTES_MAX);
                write_number(out, sample.time);
                write_double(out, sample.value);
                out.push(on_follower as u8);
                write_number(out, trim_before);
            }
            Self::Remove { from, to } => [from, to].into_iter().for_each(|time| write_number(out, time)),
            Self::Touch { is_in_other_slot } => out.push(is_in_other_slot.into()),
            Self::PutAll(bytes) | Self::Links(bytes) | Self::RuleStates(bytes) => {
                out.extend_from_slice(bytes)
            }
        }
        match self {
            Self::Create(_) => CREATE,
            Self::Alter(_) => ALTER,
            Self::Put { .. } => PUT,
            Self::PutAll(_) => PUT_ALL,
            Self::Remove { .. } => REMOVE,
            Self::Links(_) => LINKS,
            Self::RuleStates(_) => RULE_STATES,
            Self::Touch { .. } => TOUCH,
        }
    }

    pub(crate) fn decode(op: u8, bytes: &'a [u8]) -> Option<Self> {
        let input = &mut Input::new(bytes);
        let change = match op {
            CREATE => Self::Create(Definition::decode(input)?),
            ALTER => Self::Alter(Definition::decode(input)?),
            PUT => Self::Put {
                sample: Sample { time: read_number(input)?, value: read_double(input)? },
                on_follower: FollowerPut::from_number(read_number(input)?)?,
                trim_before: read_number(input)?,
            },
            REMOVE => Self::Remove { from: read_number(input)?, to: read_number(input)? },
            PUT_ALL => return Some(Self::PutAll(bytes)),
            LINKS => return Some(Self::Links(bytes)),
            TOUCH => Self::Touch { is_in_other_slot: read_flag(input)? },
            RULE_STATES => return Some(Self::RuleStates(bytes)),
            _ => return None,
        };
        input.rest().is_empty().then_some(change)
    }

    pub(crate) fn is_valid(self) -> bool {
        match self {
            Self::Create(Definition { labels, .. }) | Self::Alter(Definition { labels, .. }) => {
                Labels::new(labels::decode(labels)).encoded() == labels
            }
            Self::PutAll(bytes) => packed::decode(bytes).is_some(),
            Self::Links(bytes) => Links::decode(bytes).is_some(),
            Self::Put { .. } | Self::Remove { .. } | Self::RuleStates(_) | Self::Touch { .. } => true,
        }
    }

    pub(crate) fn apply_to(self, series: &mut Series) -> Done {
        match self {
            Self::Create(definition) => *series = definition.to_series(),
            Self::Alter(Definition { settings, labels, trim_before }) => {
                (series.settings, series.labels) = (settings, Labels::new(labels::decode(labels)));
                series.trim(trim_before);
            }
            // Even an unchanged sample is logged, because it makes a Redis follower recompute its buckets too.
            Self::Put { sample, trim_before, .. } => {
                let replaced = series.samples.put(sample);
                series.trim(trim_before);
                return if replaced.is_some() { Done::Changed } else { Done::Added };
            }
            Self::PutAll(bytes) => {
                let Some(samples) = packed::decode(bytes) else { return Done::Nothing };
                series.samples.put_all(&samples);
                return Done::Added;
            }
            Self::Remove { from, to } => {
                // Rules delete their buckets in the range, so they no longer count the samples that were dropped from it.
                let reaches_dropped = from < series.trimmed_before && series.trimmed_before - 1 <= to;
                if reaches_dropped {
                    series.trimmed_before = from;
                }
                if from <= to && series.samples.remove(from..=to) > 0 {
                    return Done::Removed;
                } else if !reaches_dropped {
                    return Done::Nothing;
                }
            }
            Self::Links(bytes) => {
                let Some(links) = Links::decode(bytes) else { return Done::Nothing };
                series.set_links(links);
            }
            Self::Touch { .. } => {}
            Self::RuleStates(bytes) => {
                let Some(links) = &mut series.links else { return Done::Nothing };
                let mut input = Input::new(bytes);
                _ = links.rules.iter_mut().try_for_each(|rule| rule.decode_state(&mut input));
            }
        }
        Done::Changed
    }
}
