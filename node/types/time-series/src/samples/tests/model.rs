//! Compares the storage with a `BTreeMap` under random operations.

use super::{SHAPES, Shape, appended, contents, exact, seeded, series};
use crate::rdb::chunks::Encoding;
use crate::samples::{Direction, LOOSE_MAX, Sample, Samples};
use capstan_node_datatype::memory::Relocator;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeInclusive};

struct Pair {
    samples: Samples,
    model: BTreeMap<u64, u64>,
    values: Vec<Sample>,
    rng: SmallRng,
}

impl Pair {
    fn sample(&mut self, time: u64) -> Sample {
        Sample { time, ..self.values[self.rng.random_range(0..self.values.len())] }
    }

    /// Returns a length of any magnitude below 4,096.
    fn span(&mut self) -> u64 {
        self.rng.random_range(0..4096) >> self.rng.random_range(0..12)
    }

    fn put(&mut self, time: u64) {
        let sample = self.sample(time);
        assert_eq!(
            self.samples.put(sample).map(f64::to_bits),
            self.model.insert(time, sample.value.to_bits())
        );
    }

    fn remove(&mut self, times: RangeInclusive<u64>) {
        let removed = self.model.extract_if(times.clone(), |_, _| true).count();
        assert_eq!(self.samples.remove(times), removed);
    }

    fn change(&mut self) {
        let first = self.samples.first().map_or(1 << 20, |first| first.time);
        let last = self.samples.last().map_or(first, |last| last.time);
        let (inside, span) = (self.rng.random_range(first..=last), self.span());
        match self.rng.random_range(0..12) {
            0 | 1 => (0..span / 4).for_each(|step| self.put(last + 2 * step)),
            2 => (0..span / 16).for_each(|step| self.put(first - 2 * step)),
            3 => self.put(inside),
            4 => self.put(last - span % 100),
            5 | 6 => {
                let start = [first - span, inside, last + 1][self.rng.random_range(0..3)];
                let batch = Vec::from_iter((0..span / 2).map(|step| self.sample(start + 3 * step)));
                self.samples.put_all(&batch);
                self.model.extend(exact(&batch));
            }
            7 => self.remove(inside..=inside + span),
            8 => self.remove(last - span..=u64::MAX),
            9 => self.remove(0..=first + span),
            10 => (0..span % 80).for_each(|step| self.remove(0..=first + step)),
            _ if span > 100 => self.remove(first + span % 3..=last + 2),
            _ => self.remove(inside..=inside),
        }
    }

    fn compare(&mut self) {
        let (span, samples) = (self.span(), &self.samples);
        let ends = Vec::from_iter(samples.first().into_iter().chain(samples.last()));
        let expected = self.model.first_key_value().into_iter().chain(self.model.last_key_value());
        assert_eq!(exact(&ends), Vec::from_iter(expected.map(|(time, bits)| (*time, *bits))));
        assert_eq!(samples.len(), self.model.len());
        assert!(samples.oldest.len() <= LOOSE_MAX && samples.newest.len() <= LOOSE_MAX);

        let [first, last] = ends[..] else { return };
        let start = self.rng.random_range(first.time - 50..=last.time + 5);
        assert_eq!(samples.get(start).map(f64::to_bits), self.model.get(&start).copied());
        let times = start..=start + span;
        let expected = Vec::from_iter(self.model.range(times.clone()).map(|(time, bits)| (*time, *bits)));
        assert_eq!(samples.count(times.clone()), expected.len());
        assert!(samples.count_max(times.clone()) >= expected.len());
        for direction in [Direction::Forward, Direction::Backward] {
            let mut runs = Vec::new();
            samples.scan(times.clone(), direction, &mut |run| {
                assert!(!run.times.is_empty());
                runs.push(Vec::from_iter(run.samples()));
                ControlFlow::Continue(())
            });
            if direction == Direction::Backward {
                runs.reverse();
            }
            assert_eq!(exact(&runs.concat()), expected);
        }
    }
}

#[test]
fn random_operations_agree_with_a_map() {
    for (seed, shape) in (0..).zip(SHAPES) {
        let mut rng = seeded(seed);
        let values = series(shape, 200, &mut rng);
        let encoding = if rng.random_bool(0.2) { Encoding::Uncompressed } else { Encoding::Compressed };
        let mut pair = Pair { samples: Samples::new(encoding), model: BTreeMap::new(), values, rng };
        for _ in 0..150 {
            pair.change();
            pair.compare();
        }
        assert_eq!(exact(&contents(&pair.samples)), Vec::from_iter(pair.model));
        pair.samples.remove(0..=u64::MAX);
        assert!(pair.samples.memory() <= 1024, "{:?}", pair.samples);
    }
}

#[test]
fn a_scan_ends_at_the_first_break() {
    let all = series(Shape::Gauge, 2000, &mut seeded(1));
    let mut samples = appended(&all);
    samples.remove(0..=all[0].time);
    for direction in [Direction::Forward, Direction::Backward] {
        for wanted in 1..=3 {
            let mut runs = 0;
            samples.scan(0..=u64::MAX, direction, &mut |_| {
                runs += 1;
                if runs < wanted { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            assert_eq!(runs, wanted);
        }
    }
}

#[test]
fn a_reversed_range_has_no_samples() {
    let all = series(Shape::Gauge, 2000, &mut seeded(1));
    let (mut samples, times) = (appended(&all), all[1900].time..=all[100].time);
    samples.scan(times.clone(), Direction::Forward, &mut |run| panic!("{run:?}"));
    assert_eq!(
        [samples.count(times.clone()), samples.count_max(times.clone()), samples.remove(times)],
        [0; 3]
    );
}

/// Moves every allocation, adds up their sizes, and asks for a pause after each.
struct Mover(usize);

impl Relocator for Mover {
    fn has_budget(&self) -> bool {
        false
    }

    fn visit_block(&mut self, address: usize, bytes: usize, relocate: &mut dyn FnMut() -> usize) {
        assert_ne!(relocate(), address);
        self.0 += bytes;
    }
}

#[test]
fn relocation_visits_all_memory_and_changes_nothing() {
    let all = series(Shape::Gauge, 3000, &mut seeded(1));
    let mut samples = appended(&all);
    samples.remove(0..=all[599].time);
    samples.remove(all[1500].time..=all[1500].time);
    samples.put(all[1500]);
    let (memory, mut mover, mut from) = (samples.memory(), Mover(0), Some(0));
    while let Some(position) = from {
        from = samples.relocate(position, &mut mover);
    }
    assert_eq!((mover.0, samples.memory()), (memory, memory));
    assert_eq!(contents(&samples), all[600..]);
}
