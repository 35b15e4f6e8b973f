//! The running state of one aggregator over one bucket.
//!
//! Values are added one after the other, so a result does not depend on how they were divided into runs.

use super::{Aggregator, Area};
use crate::fields::{read_double, read_flag, read_number, write_double, write_number};
use crate::samples::{Run, Sample, TIME_MAX};
use capstan_node_datatype::rdb::input::Input;

#[derive(Debug, Clone, Copy)]
pub(crate) enum State {
    Count,
    Extremes {
        min: f64,
        max: f64,
    },
    Sum(f64),
    /// Replaces the sum of `avg` once that has overflowed.
    Mean(f64),
    First(f64),
    Last(f64),
    /// Welford's method: the mean, and the sum of the squared distances from it.
    Spread {
        mean: f64,
        squares: f64,
    },
    Area(Area),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Accumulator {
    pub(crate) aggregator: Aggregator,
    /// The number of values that the aggregator has counted.
    pub(crate) count: u64,
    pub(crate) state: State,
}

impl Accumulator {
    pub(crate) fn new(aggregator: Aggregator) -> Self {
        use Aggregator as A;
        let state = match aggregator {
            A::Count | A::CountNan | A::CountAll => State::Count,
            A::Min | A::Max | A::Range => State::Extremes { min: f64::INFINITY, max: f64::NEG_INFINITY },
            A::Sum | A::Avg => State::Sum(0.0),
            A::First => State::First(0.0),
            A::Last => State::Last(0.0),
            A::StdP | A::StdS | A::VarP | A::VarS => State::Spread { mean: 0.0, squares: 0.0 },
            A::Twa => State::Area(Area::default()),
        };
        Self { aggregator, count: 0, state }
    }

    /// Creates the accumulator of a bucket that begins at `start`. Only `twa` uses `previous`, the last number before it.
    pub(crate) fn starting(aggregator: Aggregator, start: u64, previous: Option<Sample>) -> Self {
        let mut accumulator = Self::new(aggregator);
        if let State::Area(area) = &mut accumulator.state {
            (area.from, area.last) = (start, previous);
        }
        accumulator
    }

    /// Returns the newest number that `twa` has seen, or `None` for another aggregator.
    pub(crate) const fn newest(&self) -> Option<Sample> {
        if let State::Area(area) = self.state { area.last } else { None }
    }

    pub(crate) fn add_sample(&mut self, sample: Sample) {
        self.add(Run { times: &[sample.time], values: &[sample.value] });
    }

    /// Adds samples that are newer than all earlier ones. Only `twa` looks at their timestamps.
    pub(crate) fn add(&mut self, run: Run<'_>) {
        let mut numbers = run.values.iter().copied().filter(|value| !value.is_nan());
        let counted = match self.aggregator {
            Aggregator::CountAll => run.values.len(),
            Aggregator::CountNan => run.values.len() - numbers.clone().count(),
            _ => numbers.clone().count(),
        };
        let before = self.count;
        self.count = before.saturating_add(counted as u64);
        match &mut self.state {
            State::Count => {}
            State::Extremes { min, max } => {
                for value in numbers {
                    *min = if value < *min { value } else { *min };
                    *max = if value > *max { value } else { *max };
                }
            }
            State::Sum(sum) => {
                let total = if counted == run.values.len() {
                    run.values.iter().fold(*sum, |sum, value| sum + value)
                } else {
                    numbers.clone().fold(*sum, |sum, value| sum + value)
                };
                if total.is_finite() || self.aggregator == Aggregator::Sum {
                    *sum = total;
                } else {
                    self.state = add_to_average(self.state, before, numbers);
                }
            }
            State::Mean(_) => self.state = add_to_average(self.state, before, numbers),
            State::First(first) if before == 0 => *first = numbers.next().unwrap_or(*first),
            State::First(_) => {}
            State::Last(last) => *last = numbers.next_back().unwrap_or(*last),
            State::Spread { mean, squares } => {
                for (count, value) in (before + 1..).zip(numbers) {
                    let distance = value - *mean;
                    *mean += distance / count as f64;
                    *squares += distance * (value - *mean);
                }
            }
            State::Area(area) => {
                let samples = run.times.iter().zip(run.values).filter(|(_, value)| !value.is_nan());
                samples.for_each(|(&time, &value)| area.add(Sample { time, value }));
            }
        }
    }

    /// Ends the bucket at `end`. Only `twa` uses `next`, the first number after it.
    pub(crate) fn close(&mut self, end: u64, next: Option<Sample>) {
        if let (State::Area(area), Some(next), 1..) = (&mut self.state, next, self.count) {
            area.close(end, next);
        }
    }

    /// Returns the aggregate, or `None` if no value was counted.
    pub(crate) fn result(&self) -> Option<f64> {
        let count = self.count as f64;
        (self.count > 0).then(|| match (self.state, self.aggregator) {
            (State::Count, _) => count,
            (State::Extremes { min, .. }, Aggregator::Min) => min,
            (State::Extremes { max, .. }, Aggregator::Max) => max,
            (State::Extremes { min, max }, _) => max - min,
            (State::Sum(sum), Aggregator::Avg) => sum / count,
            (State::Sum(value) | State::Mean(value) | State::First(value) | State::Last(value), _) => value,
            (State::Spread { squares, .. }, Aggregator::VarP) => squares / count,
            (State::Spread { squares, .. }, Aggregator::StdP) => (squares / count).sqrt(),
            (State::Spread { squares, .. }, Aggregator::VarS) => squares / (count - 1.0).max(1.0),
            (State::Spread { squares, .. }, _) => (squares / (count - 1.0).max(1.0)).sqrt(),
            (State::Area(area), _) => area.average(),
        })
    }

    /// Takes a late sample or an update into account without the bucket's other samples. `old` is the replaced value, and
    /// `before` and `after` are the nearest numbers that the series still has. The caller rules out the cases that depend
    /// on other samples, such as a replaced minimum.
    pub(crate) fn amend(
        &mut self,
        before: Option<Sample>,
        old: Option<f64>,
        new: Sample,
        after: Option<Sample>,
    ) {
        let old = old.filter(|old| self.aggregator.counts(*old));
        old.into_iter().for_each(|old| self.subtract(old));
        match &mut self.state {
            State::Area(area) if self.count > 0 && !new.value.is_nan() => {
                area.amend(before, old.map(|value| Sample { time: new.time, value }), new, after);
                self.count = self.count.saturating_add(1);
            }
            State::Last(_) if after.is_some() => {}
            _ => self.add_sample(new),
        }
    }

    /// Undoes the addition of `value`, for the aggregators that can.
    fn subtract(&mut self, value: f64) {
        let rest = self.count.saturating_sub(1);
        match &mut self.state {
            State::Extremes { .. } | State::First(_) | State::Last(_) | State::Area(_) => return,
            State::Count => {}
            State::Sum(sum) => *sum -= value,
            State::Mean(_) | State::Spread { .. } if rest == 0 => *self = Self::new(self.aggregator),
            State::Mean(mean) => *mean += *mean / rest as f64 - value / rest as f64,
            State::Spread { mean, squares } => {
                let distance = value - *mean;
                *mean -= distance / rest as f64;
                *squares = (*squares - distance * (value - *mean)).max(0.0);
            }
        }
        self.count = rest;
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        write_number(out, self.count.min(TIME_MAX));
        match self.state {
            State::Count => {}
            State::First(value) | State::Last(value) => write_double(out, value),
            State::Sum(value) | State::Mean(value) => {
                out.push(matches!(self.state, State::Mean(_)).into());
                write_double(out, value);
            }
            State::Extremes { min: first, max: second } | State::Spread { mean: first, squares: second } => {
                write_double(out, first);
                write_double(out, second);
            }
            State::Area(Area { sum, from, last }) => {
                write_double(out, sum);
                write_number(out, from);
                out.push(last.is_some().into());
                if let Some(last) = last {
                    write_number(out, last.time);
                    write_double(out, last.value);
                }
            }
        }
    }

    pub(crate) fn decode(aggregator: Aggregator, input: &mut Input<'_>) -> Option<Self> {
        let count = read_number(input)?;
        let state = match Self::new(aggregator).state {
            State::Count => State::Count,
            State::First(_) => State::First(read_double(input)?),
            State::Last(_) => State::Last(read_double(input)?),
            State::Sum(_) | State::Mean(_) => {
                let variant = if read_flag(input)? { State::Mean } else { State::Sum };
                variant(read_double(input)?)
            }
            State::Extremes { .. } => State::Extremes { min: read_double(input)?, max: read_double(input)? },
            State::Spread { .. } => State::Spread { mean: read_double(input)?, squares: read_double(input)? },
            State::Area(_) => {
                let mut area = Area { sum: read_double(input)?, from: read_number(input)?, last: None };
                if read_flag(input)? {
                    area.last = Some(Sample { time: read_number(input)?, value: read_double(input)? });
                }
                State::Area(area)
            }
        };
        Some(Self { aggregator, count, state })
    }
}

/// Adds `values` to the state of `avg`, which has `count` values so far.
fn add_to_average(state: State, count: u64, values: impl Iterator<Item = f64>) -> State {
    (count..).zip(values).fold(state, |state, (count, value)| add_one_to_average(state, count, value))
}

fn add_one_to_average(state: State, count: u64, value: f64) -> State {
    let (before, after) = (count as f64, count as f64 + 1.0);
    match state {
        State::Sum(sum) if (sum + value).is_finite() => State::Sum(sum + value),
        State::Sum(sum) => State::Mean(sum / after + value / after),
        State::Mean(mean) => State::Mean(mean * (before / after) + value / after),
        other => other,
    }
}
