//! Decides whether a switchover may begin, and how one has ended. It does no I/O.

use crate::admin::finding::Finding;
use crate::admin::standby::ask::Peer;
use crate::admin::standby::report::{Link, Report, Trouble, lag_text};
use crate::admin::standby::side::uncopied_slots;
use crate::admin::standby::stop::Stop;
use crate::admin::view::View;
use crate::output::{self, counted, printable};
use capstan_proto::pairing::{PairGeneration, PairRole, Pairing, SWITCHOVER_TIMEOUT};

/// The highest lag at which a switchover begins. Writes are paused until the standby has caught up.
const LAG_MS_MAX: u64 = 5000;
/// The most characters that are shown of a text from the other cluster.
const TROUBLE_CHARS_MAX: usize = 500;

const _: () = assert!((LAG_MS_MAX as u128) < SWITCHOVER_TIMEOUT.as_millis());

/// The reason that a switchover may not begin.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The obstacle needs an operator or much time, so the checks are not repeated.
    Lasting(String),
    /// The obstacle may be gone in a moment, as after a failover, so the checks are repeated.
    Passing(String),
}

/// Checks this standby: its copy, its `errors` according to `capstan status`, and its slots.
pub(super) fn check_standby(view: &View, own: &Pairing, errors: &[Finding]) -> Result<(), Obstacle> {
    if let Some(stop) = Stop::of(own, &[]) {
        return Err(Obstacle::Lasting(stop.with_advice()));
    }
    if !own.uncopied.is_empty() {
        let slots = counted(uncopied_slots(own).into(), "slot");
        return Err(Obstacle::Lasting(format!("the first copy is not complete: it lacks {slots}")));
    }
    if !view.topology.migrations.is_empty() || !view.topology.open.is_empty() {
        let why = "slots are moving in this cluster: see `capstan migrations` and `capstan check`";
        return Err(Obstacle::Passing(why.to_owned()));
    }
    match errors.first() {
        Some(error) => Err(Obstacle::Passing(format!("this cluster is not healthy: {}", error.line()))),
        None => Ok(()),
    }
}

/// Checks that `source` can hand over to this standby, and can follow it afterwards.
pub(super) fn check_source(view: &View, own: &Pairing, source: &Peer) -> Result<(), Obstacle> {
    let Some(theirs) = source.side_of(own) else {
        return Err(Obstacle::Lasting(
            "the other cluster is no longer the source of this one: it was detached, or replaced by a new cluster. \
             `capstan standby detach` makes this cluster writable"
                .to_owned(),
        ));
    };
    if let Some(stop) = Stop::of(own, std::slice::from_ref(theirs)) {
        return Err(Obstacle::Lasting(stop.with_advice()));
    }
    let (own_level, their_level) = (view.topology.level.0, source.summary.level);
    if own_level != their_level {
        return Err(Obstacle::Lasting(format!(
            "this cluster is at feature level {own_level}, and the source at {their_level}: finish the upgrade of both"
        )));
    }
    let why = if theirs.role != PairRole::Active || theirs.generation != own.generation {
        format!(
            "the other cluster has the role {} in generation {}",
            theirs.role.name(),
            theirs.generation.number
        )
    } else if !source.failure.is_empty() {
        format!("this cluster cannot call every primary of the source: {}", source.failure)
    } else if source.summary.is_moving_slots {
        "slots are moving in the source: see `capstan migrations` and `capstan check` there".to_owned()
    } else if !source.summary.call_trouble.is_empty() {
        format!(
            "the source cannot call this cluster, and so could not follow it: {}. Check the `standby-*` settings \
             of the source's nodes",
            printable(&String::from_iter(source.summary.call_trouble.chars().take(TROUBLE_CHARS_MAX)))
        )
    } else {
        return Ok(());
    };
    Err(Obstacle::Passing(why))
}

/// Checks that every slot is followed closely.
pub(super) fn check_links(report: &Report) -> Result<(), Obstacle> {
    let down = report.links.iter().filter(|link| !link.is_up).find_map(Link::problem);
    let trouble = || report.trouble.first().map(Trouble::sentence);
    let unfollowed = || {
        let range = report.ranges.iter().find(|range| !range.is_followed)?;
        Some(format!("the slots {} lag behind, because they are being copied again", range.slots))
    };
    let lag = || {
        let (lag, limit) = (lag_text(report.lag_ms), output::duration(LAG_MS_MAX));
        let is_high = report.lag_ms.is_none_or(|lag_ms| lag_ms > LAG_MS_MAX);
        is_high.then(|| format!("the lag is {lag}, and must be at most {limit}"))
    };
    down.or_else(trouble).or_else(unfollowed).or_else(lag).map_or(Ok(()), |why| Err(Obstacle::Passing(why)))
}

/// Returns whether the source has committed the switchover from the generation `from` (rule `source-decides`).
pub(super) fn is_decided(from: PairGeneration, source: &Peer) -> bool {
    let next = PairGeneration { number: from.number.saturating_add(1), ..from };
    source
        .pairing
        .as_ref()
        .is_some_and(|theirs| theirs.role == PairRole::Standby && theirs.generation == next)
}

/// How far a switchover has come, according to this cluster's own state.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Running,
    Done,
    /// This cluster has ended its attempt. Only the source knows whether it had decided before that.
    GivenUp,
    /// The pairing has changed in another way, as by a promotion of the other cluster.
    Overtaken,
}

pub(super) fn progress(from: PairGeneration, own: Option<&Pairing>) -> Progress {
    let Some(own) = own.filter(|own| own.generation.pair == from.pair) else { return Progress::Overtaken };
    match own.role {
        PairRole::Active | PairRole::Demoting if own.generation.number > from.number => Progress::Done,
        PairRole::Standby if own.generation == from && own.switchover.is_some() => Progress::Running,
        PairRole::Standby if own.generation == from => Progress::GivenUp,
        PairRole::Active | PairRole::Demoting | PairRole::Standby | PairRole::Fenced => Progress::Overtaken,
    }
}

/// Returns whether the source accepts writes in the generation `from`, so that an attempt which this cluster
/// has given up can no longer succeed.
pub(super) fn is_still_source(from: PairGeneration, source: &Peer) -> bool {
    source.pairing.as_ref().is_some_and(|theirs| theirs.role == PairRole::Active && theirs.generation == from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::finding::{Kind, Subject};
    use crate::admin::standby::fixtures::{
        following, own, paired, peer, range, report, theirs, unpaired_peer,
    };
    use capstan_proto::pairing::Handover;

    #[track_caller]
    fn assert_obstacle(result: Result<(), Obstacle>, phrase: &str) {
        let has_phrase =
            matches!(&result, Err(Obstacle::Lasting(why) | Obstacle::Passing(why)) if why.contains(phrase));
        assert!(has_phrase, "{result:?} lacks {phrase:?}");
    }

    #[test]
    fn standby_must_be_complete_and_healthy() {
        let mut view = paired(PairRole::Standby);
        let mut pairing = own(&mut view).clone();
        assert_eq!(check_standby(&view, &pairing, &[]), Ok(()));
        let error = Finding::new(Kind::Dead, Subject::Cluster, "a replica has exited");
        assert_obstacle(check_standby(&view, &pairing, &[error]), "is not healthy");
        pairing.uncopied = vec![range(0, 0)];
        assert_obstacle(check_standby(&view, &pairing, &[]), "first copy is not complete");
    }

    #[test]
    fn source_must_be_able_to_hand_over_and_to_follow() {
        let with = |change: fn(&mut Peer)| {
            let (mut view, mut source) = (paired(PairRole::Standby), peer(PairRole::Active, 1));
            let pairing = own(&mut view).clone();
            change(&mut source);
            check_source(&view, &pairing, &source)
        };
        assert_eq!(with(|_| {}), Ok(()));
        assert_obstacle(with(|it| *it = unpaired_peer()), "no longer the source");
        assert_obstacle(with(|it| theirs(it).losses = 1), "has lost data");
        assert_obstacle(with(|it| theirs(it).role = PairRole::Demoting), "demoting");
        assert_obstacle(with(|it| it.summary.level = 11), "feature level");
        assert_obstacle(with(|it| it.summary.is_moving_slots = true), "slots are moving");
        assert_obstacle(with(|it| it.failure = "refused".to_owned()), "every primary");
        assert_obstacle(with(|it| it.summary.call_trouble = "WRONGPASS".to_owned()), "WRONGPASS");
    }

    #[test]
    fn every_slot_must_be_followed_closely() {
        let view = paired(PairRole::Standby);
        assert_eq!(check_links(&report(&view, following(LAG_MS_MAX))), Ok(()));
        assert_obstacle(check_links(&report(&view, following(LAG_MS_MAX + 1))), "the lag is");
        let (mut down, mut untimed, mut unfollowed) = (following(1), following(1), following(1));
        down.links[0].is_up = false;
        untimed.slots[0].as_of_ms = 0;
        unfollowed.slots[0].is_followed = false;
        assert_obstacle(check_links(&report(&view, down)), "is down");
        assert_obstacle(check_links(&report(&view, untimed)), "the lag is unknown");
        assert_obstacle(check_links(&report(&view, unfollowed)), "copied again");
    }

    #[test]
    fn own_pairing_shows_the_progress() {
        let mut pairing = own(&mut paired(PairRole::Standby)).clone();
        let from = pairing.generation;
        assert_eq!(progress(from, Some(&pairing)), Progress::GivenUp);
        pairing.switchover = Some(Handover::default());
        assert_eq!(progress(from, Some(&pairing)), Progress::Running);
        (pairing.role, pairing.generation.number) = (PairRole::Active, 2);
        assert_eq!(progress(from, Some(&pairing)), Progress::Done);
        pairing.role = PairRole::Fenced;
        assert_eq!(
            (progress(from, Some(&pairing)), progress(from, None)),
            (Progress::Overtaken, Progress::Overtaken)
        );
    }

    #[test]
    fn only_the_source_settles_an_attempt_that_was_given_up() {
        let from = own(&mut paired(PairRole::Standby)).generation;
        let verdict = |source: Peer| (is_decided(from, &source), is_still_source(from, &source));
        assert_eq!(verdict(peer(PairRole::Active, 1)), (false, true));
        assert_eq!(verdict(peer(PairRole::Demoting, 1)), (false, false));
        assert_eq!(verdict(peer(PairRole::Standby, 2)), (true, false));
    }
}
