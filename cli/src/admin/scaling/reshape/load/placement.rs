//! Chooses the bundles to move so that the busiest shard gets near its share of the load. It does no I/O.
//!
//! The busiest shard repeatedly gives away the bundle that relieves it most for the data to copy. If all its
//! bundles are too heavy for that, it exchanges one for lighter bundles of another shard. The planner for
//! keys and bytes does not fit here: it fills ranges exactly, which would move thousands of idle slots.
//!
//! A second run must not chase noise. So a plan aims well below the threshold that triggers it, and is
//! dropped unless it clearly relieves a shard that is above the threshold.

use capstan_proto::slot::{SLOTS, Slot};

/// A plan aims at this fraction of the threshold.
const AIM_FRACTION: f64 = 0.25;
/// A clear relief is at least this fraction of the threshold.
const RELIEF_FRACTION: f64 = 0.5;
/// Moving a slot counts as copying this many bytes besides its data, so that few slots are preferred.
const SLOT_EFFORT_BYTES: f64 = 262_144.0;
/// An exchange tries this many of the lightest bundles, with this many of the least busy shards.
const EXCHANGE_CANDIDATES_MAX: usize = 8;
/// Only a safeguard: each round improves the balance or gives up on a shard, so the loop ends anyway.
const ROUNDS_MAX: usize = 32_768;
/// Smaller gains are rounding errors.
const GAIN_MIN: f64 = 1e-9;

/// Slots that move together.
#[derive(Debug, Clone)]
pub(super) struct SlotBundle {
    pub(super) slots: Vec<Slot>,
    pub(super) load: f64,
    /// The memory that the slots need on another shard.
    pub(super) bytes: u64,
    /// The index of the shard that has the slots now.
    pub(super) home: usize,
}

/// What a shard may take.
#[derive(Debug, Clone, Copy)]
pub(super) struct Allowance {
    pub(super) weight: u32,
    /// The bytes that the shard may receive. Bundles that leave add nothing, because they may leave last.
    pub(super) room_bytes: u64,
    /// The load that stays on the shard whatever slots it has.
    pub(super) fixed_load: f64,
}

/// An assignment of bundles to shards. All shards and bundles are named by their indexes.
#[derive(Clone)]
pub(super) struct Placement<'p> {
    bundles: &'p [SlotBundle],
    /// The bundles of each shard.
    pub(super) held: Vec<Vec<usize>>,
    loads: Vec<f64>,
    /// Each shard's share of the total load.
    pub(super) shares: Vec<f64>,
    room_bytes: Vec<u64>,
}

impl<'p> Placement<'p> {
    /// Balances `bundles`, unless no shard exceeds its share by more than the fraction `threshold`. If there
    /// are any, their total load must be above 0. Fails with the index of a shard of weight 0 whose bundles
    /// fit nowhere.
    pub(super) fn balanced(
        bundles: &'p [SlotBundle],
        shards: &[Allowance],
        threshold: f64,
    ) -> Result<Self, usize> {
        let mut start = Self::new(bundles, shards);
        for shard in (0..shards.len()).filter(|shard| shards[*shard].weight == 0) {
            start.empty(shard).ok_or(shard)?;
        }
        let (mut end, relief) = (start.clone(), threshold * RELIEF_FRACTION);
        end.even_out(1.0 + threshold * AIM_FRACTION, relief);
        let is_relieved = |shard: usize| {
            start.ratio(shard) > 1.0 + threshold && end.ratio(shard) < start.ratio(shard) * (1.0 - relief)
        };
        // Once slots have to move anyway, leave no shard just below the threshold.
        let is_emptying = bundles.iter().any(|bundle| shards[bundle.home].weight == 0);
        let is_worthwhile = is_emptying || start.takers().any(is_relieved);
        Ok(if is_worthwhile { end } else { start })
    }

    fn new(bundles: &'p [SlotBundle], shards: &[Allowance]) -> Self {
        let (mut held, mut loads) =
            (vec![Vec::new(); shards.len()], Vec::from_iter(shards.iter().map(|shard| shard.fixed_load)));
        for (index, bundle) in bundles.iter().enumerate() {
            held[bundle.home].push(index);
            loads[bundle.home] += bundle.load;
        }
        let total: f64 = loads.iter().sum();
        let weights: f64 = shards.iter().map(|shard| f64::from(shard.weight)).sum();
        let shares = shards.iter().map(|shard| total * f64::from(shard.weight) / weights).collect();
        Self {
            bundles,
            held,
            loads,
            shares,
            room_bytes: shards.iter().map(|shard| shard.room_bytes).collect(),
        }
    }

    /// Returns the shard that is furthest above its share, and its load as a multiple of that share.
    pub(super) fn busiest(&self) -> (usize, f64) {
        let ratios = self.takers().map(|shard| (shard, self.ratio(shard)));
        ratios.max_by(|a, b| a.1.total_cmp(&b.1)).unwrap_or((0, 0.0))
    }

    /// Returns the shards that have a share.
    fn takers(&self) -> impl Iterator<Item = usize> {
        (0..self.shares.len()).filter(|shard| self.shares[*shard] > 0.0)
    }

    fn ratio(&self, shard: usize) -> f64 {
        self.ratio_with(shard, 0.0)
    }

    fn ratio_with(&self, shard: usize, added_load: f64) -> f64 {
        (self.loads[shard] + added_load) / self.shares[shard]
    }

    fn needed_bytes(&self, bundle: usize, shard: usize) -> u64 {
        if self.bundles[bundle].home == shard { 0 } else { self.bundles[bundle].bytes }
    }

    fn fits(&self, bundle: usize, shard: usize) -> bool {
        self.needed_bytes(bundle, shard) <= self.room_bytes[shard]
    }

    /// Moves `bundle`, which must fit, from one shard to another.
    fn shift(&mut self, bundle: usize, from: usize, to: usize) {
        let (freed, needed) = (self.needed_bytes(bundle, from), self.needed_bytes(bundle, to));
        self.held[from].retain(|held| *held != bundle);
        self.held[to].push(bundle);
        self.loads[from] -= self.bundles[bundle].load;
        self.loads[to] += self.bundles[bundle].load;
        self.room_bytes[from] += freed;
        self.room_bytes[to] -= needed;
    }

    fn lightest_first(&self, shard: usize) -> Vec<usize> {
        let mut bundles = self.held[shard].clone();
        bundles.sort_by(|a, b| self.bundles[*a].load.total_cmp(&self.bundles[*b].load));
        bundles
    }

    /// Gives away all bundles of `shard`. Returns `None` if one fits nowhere.
    fn empty(&mut self, shard: usize) -> Option<()> {
        // Also count the slots that each shard has received, so that idle slots do not all go to one shard.
        let mut received = vec![0.0_f64; self.shares.len()];
        for bundle in self.lightest_first(shard).into_iter().rev() {
            let burden =
                |taker: &usize| self.ratio_with(*taker, self.bundles[bundle].load) + received[*taker];
            let able = self.takers().filter(|taker| self.fits(bundle, *taker));
            let taker = able.min_by(|a, b| burden(a).total_cmp(&burden(b)))?;
            received[taker] += self.bundles[bundle].slots.len() as f64 / f64::from(SLOTS);
            self.shift(bundle, shard, taker);
        }
        Some(())
    }

    /// Relieves each shard whose ratio is above `aim`, as far as possible. A shard that takes load may rise
    /// above `aim`, but must stay below the giver's former ratio by the fraction `relief`.
    fn even_out(&mut self, aim: f64, relief: f64) {
        let mut is_stuck = vec![false; self.shares.len()];
        for _ in 0..ROUNDS_MAX {
            let above = self.takers().filter(|shard| !is_stuck[*shard] && self.ratio(*shard) > aim);
            let Some(giver) = above.max_by(|a, b| self.ratio(*a).total_cmp(&self.ratio(*b))) else { return };
            let clearly_lower = self.ratio(giver) * (1.0 - relief) - GAIN_MIN;
            if let Some((bundle, taker)) = self.best_move(giver, clearly_lower.max(aim)) {
                self.shift(bundle, giver, taker);
                is_stuck[taker] = false;
            } else if let Some((taker, exchanged)) = self.exchange(giver, clearly_lower) {
                *self = exchanged;
                is_stuck[taker] = false;
            } else {
                is_stuck[giver] = true;
            }
        }
    }

    /// Returns the bundle of `giver` with the highest gain for its effort, and the shard to take it, whose
    /// ratio stays within `ratio_max`.
    fn best_move(&self, giver: usize, ratio_max: f64) -> Option<(usize, usize)> {
        let rated = self.held[giver].iter().filter_map(|&bundle| {
            let SlotBundle { slots, load, bytes, .. } = &self.bundles[bundle];
            let able = self.takers().filter(|taker| *taker != giver && self.fits(bundle, *taker));
            let (taker, ratio) = able
                .map(|taker| (taker, self.ratio_with(taker, *load)))
                .min_by(|a, b| a.1.total_cmp(&b.1))?;
            let gain = self.ratio(giver) - self.ratio_with(giver, -*load).max(ratio).max(1.0);
            let effort = *bytes as f64 + slots.len() as f64 * SLOT_EFFORT_BYTES;
            (gain > GAIN_MIN && ratio <= ratio_max).then_some((bundle, taker, gain / effort))
        });
        rated.max_by(|a, b| a.2.total_cmp(&b.2)).map(|(bundle, taker, _)| (bundle, taker))
    }

    /// Finds an exchange of one bundle of `giver` for lighter ones that leaves both shards within
    /// `ratio_max`. Returns the other shard, and the resulting placement.
    fn exchange(&self, giver: usize, ratio_max: f64) -> Option<(usize, Self)> {
        let mut takers = Vec::from_iter(self.takers().filter(|taker| *taker != giver));
        takers.sort_by(|a, b| self.ratio(*a).total_cmp(&self.ratio(*b)));
        takers.truncate(EXCHANGE_CANDIDATES_MAX);
        let can_help = |bundle: &usize| self.ratio_with(giver, -self.bundles[*bundle].load) <= ratio_max;
        for bundle in self.lightest_first(giver).into_iter().filter(can_help).take(EXCHANGE_CANDIDATES_MAX) {
            for &taker in takers.iter().filter(|taker| self.fits(bundle, **taker)) {
                let mut trial = self.clone();
                trial.shift(bundle, giver, taker);
                for back in self.lightest_first(taker).into_iter().rev() {
                    let load = self.bundles[back].load;
                    let ratio = trial.ratio_with(giver, load);
                    if load > 0.0
                        && trial.fits(back, giver)
                        && ratio <= ratio_max
                        && ratio < trial.ratio(taker)
                    {
                        trial.shift(back, taker, giver);
                    }
                }
                if trial.ratio(taker) <= ratio_max {
                    return Some((taker, trial));
                }
            }
        }
        None
    }
}
