//! The time-weighted average: the area under the straight lines between samples, divided by the time that they span.

use crate::samples::Sample;

/// Returns the point at `time` on the line from `before` to `after`.
fn interpolate(before: Sample, after: Sample, time: u64) -> Sample {
    let (elapsed, span) = (time.saturating_sub(before.time), after.time.saturating_sub(before.time));
    Sample { time, value: before.value + elapsed as f64 * (after.value - before.value) / span as f64 }
}

fn trapezoid(left: Sample, right: Sample) -> f64 {
    (left.value + right.value) * right.time.saturating_sub(left.time) as f64 / 2.0
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Area {
    pub(crate) sum: f64,
    /// Where the area begins: at the bucket's start, or at its first sample if no sample precedes that.
    pub(crate) from: u64,
    /// The newest sample, which precedes the bucket until one is added.
    pub(crate) last: Option<Sample>,
}

impl Area {
    /// Returns the average from `from` to `to`, where there is no sample between `before` and `after`.
    pub(crate) fn average_between(before: Sample, after: Sample, from: u64, to: u64) -> f64 {
        f64::midpoint(interpolate(before, after, from).value, interpolate(before, after, to).value)
    }

    pub(super) fn add(&mut self, sample: Sample) {
        match self.last {
            None => self.from = sample.time,
            Some(last) => self.sum += self.under(last, sample),
        }
        self.last = Some(sample);
    }

    /// Returns the area under the line between two samples, without the part before the bucket.
    fn under(&self, left: Sample, right: Sample) -> f64 {
        trapezoid(if left.time < self.from { interpolate(left, right, self.from) } else { left }, right)
    }

    /// Extends the area to `end`, along the line to the sample `next`.
    pub(super) fn close(&mut self, end: u64, next: Sample) {
        if let Some(last) = self.last.filter(|last| last.time < end) {
            self.add(interpolate(last, next, end));
        }
    }

    /// Corrects the area after the sample between `before` and `after` has changed from `old` to `new`.
    pub(super) fn amend(
        &mut self,
        before: Option<Sample>,
        old: Option<Sample>,
        new: Sample,
        after: Option<Sample>,
    ) {
        let along = |middle: Option<Sample>| {
            let points = [before, middle, after].into_iter().flatten();
            points.clone().zip(points.skip(1)).map(|(left, right)| self.under(left, right)).sum::<f64>()
        };
        self.sum += along(Some(new)) - along(old);
        if after.is_none() {
            self.last = Some(new);
        }
    }

    pub(super) fn average(&self) -> f64 {
        self.last.map_or(f64::NAN, |last| match last.time.saturating_sub(self.from) {
            0 => last.value,
            span => self.sum / span as f64,
        })
    }
}
