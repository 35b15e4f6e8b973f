//! Several lanes at once, for threads that may block.
//!
//! Whoever needs several waits for one long command at a time, and keeps nobody else waiting meanwhile: a place in the line
//! of a lane is kept only if those of all the others can be had at once. Then the lanes are taken in ascending order, so
//! that no two wait for each other. A script takes lanes in any order: whoever meets one starts again (`on_demand`).

use super::{Held, Lanes, Padded};
use parking_lot::MutexGuard;

/// Whoever has waited so often, and each time found another line taken, then stands in all of them until the end: long
/// commands that follow each other in two lanes would keep it out for ever.
const POLITE: usize = 8;

/// The first place in the line of each lane that is wanted.
type Places<'a> = Vec<Option<MutexGuard<'a, ()>>>;

impl Lanes {
    /// Takes every lane, in ascending order. May block: not for I/O workers.
    #[must_use]
    pub fn lock_all(&self) -> Vec<Held<'_>> {
        self.lock_several(|_| true).into_iter().flatten().collect()
    }

    /// Takes several lanes in ascending order, for somebody who may hold them for long. Not for I/O workers.
    pub fn lock_several(&self, wanted: impl Fn(usize) -> bool) -> Vec<Option<Held<'_>>> {
        // The first place in every line, then the lanes: long commands that are there end first, and others can use the
        // lanes meanwhile.
        loop {
            let places = self.places(&wanted);
            let lanes = self.lanes.iter().zip(&places);
            lanes.filter(|(_, place)| place.is_some()).for_each(|(padded, _)| padded.passing.let_pass());
            let all = places.into_iter().enumerate().map(|(lane, place)| {
                place.map(|place| self.lanes[lane].take_unless_kept(place).ok_or(lane)).transpose()
            });
            match all.collect::<Result<_, _>>() {
                Ok(all) => return all,
                Err(kept) => drop(self.lock(kept)),
            }
        }
    }

    fn places<'a>(&'a self, wanted: &impl Fn(usize) -> bool) -> Places<'a> {
        let mut waited = None;
        for _ in 0..POLITE {
            match self.try_places(wanted, waited.take()) {
                Ok(places) => return places,
                // Here no place is kept.
                Err(taken) => waited = Some((taken, self.lanes[taken].line.lock())),
            }
        }
        drop(waited);
        let place = |(lane, padded): (usize, &'a Padded)| wanted(lane).then(|| padded.line.lock());
        self.lanes.iter().enumerate().map(place).collect()
    }

    /// All places, one of which was waited for; or a lane in whose line somebody else is first.
    fn try_places<'a>(
        &'a self,
        wanted: &impl Fn(usize) -> bool,
        mut waited: Option<(usize, MutexGuard<'a, ()>)>,
    ) -> Result<Places<'a>, usize> {
        let place = |(lane, padded): (usize, &'a Padded)| match waited.take_if(|(of, _)| *of == lane) {
            Some((_, place)) => Ok(Some(place)),
            None if wanted(lane) => padded.line.try_lock().map(Some).ok_or(lane),
            None => Ok(None),
        };
        self.lanes.iter().enumerate().map(place).collect()
    }
}
