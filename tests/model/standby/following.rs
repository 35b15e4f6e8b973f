//! One slot with a list, two shards of the source, and one shard of the standby with a link to each.
//!
//! Every write is a push, so an effect that is repeated or skipped gives a list that the source never had. A
//! link can break at any time, and its last commit can arrive after its sender has failed.

use super::Rule;
use stateright::{Model, Property};

pub(super) const STATE_OF_THE_SOURCE: &str = "the slot has a state that the source had";
pub(super) const NO_NEW_COPY: &str = "an ordinary failover needs no new copy";
pub(super) const NOT_EMPTIED: &str = "an empty source does not empty the standby";
const FINAL_IS_COMPLETE: &str = "a final bookmark has every write";

/// A list, with one decimal digit for each element.
type List = u16;
const FIRST_LIST: List = 1;

#[derive(Debug, Clone, Copy)]
pub(super) struct Following {
    pub(super) pushes: u8,
    /// The number of failovers, moves and losses together.
    pub(super) faults: u8,
    pub(super) without: Option<Rule>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Step {
    Push,
    /// The shard's replica gets the whole log.
    Replicate(usize),
    /// The shard's replica is promoted.
    FailOver(usize),
    /// A replica of the owner is promoted that lacks the last batch below the watermark.
    PromoteOutdated,
    /// The owner restarts without its data.
    Lose,
    AcceptLoss,
    /// The second shard becomes the owner.
    Move,
    /// The first shard logs its release of the slot.
    Release,
    /// The source stops its writes for a switchover.
    Demote,
    /// The standby opens a link to the shard, in place of the earlier one.
    Open(usize),
    BeginCopy(usize),
    Send(usize),
    Apply(usize),
    /// The standby's replica gets the whole log.
    ReplicateStandby,
    /// The standby's replica gets the data's batch, and not yet that of the bookmark.
    ReplicateOnlyData,
    FailOverStandby,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Change {
    OpenEpoch,
    Push(u8),
    Acquire(List),
    Release,
}

impl Change {
    fn apply(self, list: List) -> List {
        match self {
            Self::OpenEpoch => list,
            Self::Push(element) => list * 10 + List::from(element),
            Self::Acquire(list) => list,
            Self::Release => 0,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Position {
    epoch: u8,
    batches: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Shard {
    /// The batches, each with its epoch.
    log: Vec<(u8, Change)>,
    epoch: u8,
    /// The number of batches that the replica has.
    watermark: usize,
}

impl Shard {
    fn new(first: Change) -> Self {
        Self { log: vec![(0, first)], epoch: 0, watermark: 1 }
    }

    fn append(&mut self, change: Change) {
        self.log.push((self.epoch, change));
    }

    fn list_after(&self, batches: usize) -> List {
        self.log[..batches].iter().fold(0, |list, (_, change)| change.apply(list))
    }

    fn holds(&self, position: Position) -> bool {
        self.log.get(position.batches - 1).is_some_and(|(epoch, _)| *epoch == position.epoch)
    }
}

/// The source's side of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Session {
    Idle,
    /// The copy has its marker after this many batches.
    Copying(usize),
    /// This many batches have been relayed.
    Following(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Bookmark {
    shard: usize,
    position: Position,
    is_final: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Commit {
    Joined(List, Bookmark),
    /// Without a bookmark, the slot leaves after these changes.
    Relayed(Vec<Change>, Option<Bookmark>),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
struct Link {
    session: Option<Session>,
    in_flight: Option<Commit>,
}

/// What a node of the standby has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Stored {
    list: Option<List>,
    bookmark: Option<Bookmark>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    shards: [Shard; 2],
    owner: usize,
    is_demoting: bool,
    losses: u8,
    accepted_losses: u8,
    links: [Link; 2],
    primary: Stored,
    replica: Stored,
    pushes: u8,
    faults: u8,
    /// Every list that the slot's owner has had.
    history: Vec<List>,
    /// Whether a failover has undone a batch below the watermark.
    is_watermark_undone: bool,
    has_diverged: bool,
    /// Whether a copy has emptied the standby's list although no loss was accepted.
    is_emptied: bool,
}

impl World {
    fn list(&self) -> List {
        let owner = &self.shards[self.owner];
        owner.list_after(owner.log.len())
    }

    fn promote(&mut self, at: usize, batches: usize) {
        let shard = &mut self.shards[at];
        self.is_watermark_undone |= batches < shard.watermark;
        shard.log.truncate(batches);
        (shard.epoch, shard.watermark) = (shard.epoch + 1, batches);
        shard.append(Change::OpenEpoch);
        self.links[at].session = None;
    }

    /// Mirrors `Session::begin`.
    fn open(&mut self, at: usize) {
        let (session, in_flight) = match self.primary.bookmark.filter(|bookmark| bookmark.shard == at) {
            None => (Session::Idle, None),
            Some(Bookmark { position, .. }) if self.shards[at].holds(position) => {
                (Session::Following(position.batches), None)
            }
            Some(_) => {
                self.has_diverged = true;
                (Session::Idle, Some(Commit::Relayed(Vec::new(), None)))
            }
        };
        self.links[at] = Link { session: Some(session), in_flight };
    }

    /// Mirrors `Commit::apply`.
    fn apply(&mut self, at: usize) -> Option<()> {
        self.primary = match self.links[at].in_flight.take()? {
            Commit::Joined(list, bookmark) => {
                self.is_emptied |= list == 0 && self.primary.list > Some(0) && self.accepted_losses == 0;
                if let Some(displaced) = self.primary.bookmark.filter(|other| other.shard != at) {
                    self.links[displaced.shard] = Link::default();
                }
                Stored { list: Some(list), bookmark: Some(bookmark) }
            }
            Commit::Relayed(changes, bookmark) => {
                let list = changes.iter().fold(self.primary.list?, |list, change| change.apply(list));
                Stored { list: Some(list), bookmark }
            }
        };
        Some(())
    }
}

impl Following {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn admits(&self, world: &World) -> bool {
        world.losses == world.accepted_losses || !self.has(Rule::LossStopsStandby)
    }

    /// Mirrors one step of `Session::run`.
    fn send(&self, world: &mut World, at: usize) -> Option<()> {
        let (shard, session) = (&world.shards[at], world.links[at].session?);
        let end = if self.has(Rule::SendBelowWatermark) { shard.watermark } else { shard.log.len() };
        let (Session::Copying(from) | Session::Following(from)) = session else { return None };
        let unread = shard.log.get(from..end)?.iter().map(|(_, change)| *change);
        let stays = |change: &Change| *change != Change::Release || !self.has(Rule::MoveEndsFollowing);
        let changes: Vec<Change> = unread.take_while(stays).collect();
        let bookmark = (from + changes.len() == end).then(|| Bookmark {
            shard: at,
            position: Position { epoch: shard.log[end - 1].0, batches: end },
            // The owner matters for a slot that joins, too: its release may not be in the log yet.
            is_final: world.is_demoting && end == shard.log.len() && world.owner == at,
        });
        let in_flight = match session {
            Session::Copying(_) => bookmark.map(|bookmark| Commit::Joined(shard.list_after(end), bookmark)),
            Session::Idle | Session::Following(_) => Some(Commit::Relayed(changes, bookmark)),
        };
        let session = Some(bookmark.map_or(Session::Idle, |_| Session::Following(end)));
        world.links[at] = Link { session, in_flight };
        Some(())
    }

    fn take(&self, world: &mut World, step: Step) -> Option<()> {
        let owner = world.owner;
        match step {
            Step::Push => {
                world.pushes += 1;
                world.shards[owner].append(Change::Push(world.pushes + 1));
            }
            Step::Replicate(at) => world.shards[at].watermark = world.shards[at].log.len(),
            Step::FailOver(at) => world.promote(at, world.shards[at].watermark),
            Step::PromoteOutdated => {
                let kept = world.shards[owner].watermark - 1;
                // The shard's floor keeps the arrival of a slot.
                matches!(world.shards[owner].log[kept].1, Change::Push(_)).then_some(())?;
                world.promote(owner, kept);
            }
            Step::Lose => {
                world.promote(owner, 0);
                world.shards[owner].watermark = 1;
                world.losses += 1;
            }
            Step::AcceptLoss => {
                (world.accepted_losses, world.links) = (world.losses, Default::default());
            }
            Step::Move => {
                let list = world.list();
                world.shards[1].append(Change::Acquire(list));
                (world.shards[1].watermark, world.owner) = (world.shards[1].log.len(), 1);
            }
            Step::Release => world.shards[0].append(Change::Release),
            Step::Demote => world.is_demoting = true,
            Step::Open(at) => world.open(at),
            Step::BeginCopy(at) => {
                world.links[at].session = Some(Session::Copying(world.shards[at].log.len()));
            }
            Step::Send(at) => self.send(world, at)?,
            Step::Apply(at) => world.apply(at)?,
            Step::ReplicateStandby => world.replica = world.primary,
            Step::ReplicateOnlyData => world.replica.list = world.primary.list,
            Step::FailOverStandby => (world.primary, world.links) = (world.replica, Default::default()),
        }
        let is_fault = matches!(
            step,
            Step::FailOver(_) | Step::PromoteOutdated | Step::Lose | Step::Move | Step::FailOverStandby
        );
        world.faults += u8::from(is_fault);
        if world.faults == self.faults {
            // No failover is left that could tell the replica's states apart.
            world.replica = Stored::default();
        }
        if !world.history.contains(&world.list()) {
            world.history.push(world.list());
        }
        Some(())
    }
}

impl Model for Following {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World {
            shards: [Shard::new(Change::Acquire(FIRST_LIST)), Shard::new(Change::OpenEpoch)],
            owner: 0,
            is_demoting: false,
            losses: 0,
            accepted_losses: 0,
            links: Default::default(),
            primary: Stored::default(),
            replica: Stored::default(),
            pushes: 0,
            faults: 0,
            history: vec![FIRST_LIST],
            is_watermark_undone: false,
            has_diverged: false,
            is_emptied: false,
        }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let mut offer = |is_possible: bool, step| steps.extend(is_possible.then_some(step));
        let may_fail = world.faults < self.faults;
        let is_released = world.shards[0].log.iter().any(|(_, change)| *change == Change::Release);
        offer(!world.is_demoting && world.pushes < self.pushes, Step::Push);
        offer(!world.is_demoting, Step::Demote);
        offer(may_fail && !world.is_demoting && world.owner == 0, Step::Move);
        offer(world.owner == 1 && !is_released, Step::Release);
        offer(may_fail, Step::PromoteOutdated);
        offer(may_fail, Step::Lose);
        offer(world.losses != world.accepted_losses, Step::AcceptLoss);
        offer(may_fail && world.replica != world.primary, Step::ReplicateStandby);
        offer(may_fail && !self.has(Rule::BookmarkWithData), Step::ReplicateOnlyData);
        offer(may_fail, Step::FailOverStandby);
        // The second shard matters only once it has the slot.
        for at in 0..=world.owner {
            let (shard, link, admits) = (&world.shards[at], &world.links[at], self.admits(world));
            offer(shard.watermark < shard.log.len(), Step::Replicate(at));
            offer(may_fail, Step::FailOver(at));
            offer(admits, Step::Open(at));
            offer(admits && at == world.owner && link.session == Some(Session::Idle), Step::BeginCopy(at));
            offer(admits && link.session.is_some() && link.in_flight.is_none(), Step::Send(at));
            offer(link.in_flight.is_some(), Step::Apply(at));
        }
    }

    fn next_state(&self, last: &World, step: Step) -> Option<World> {
        let mut world = last.clone();
        self.take(&mut world, step)?;
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let (always, sometimes) = (Property::always, Property::sometimes);
        vec![
            always(STATE_OF_THE_SOURCE, |_: &Self, world: &World| {
                world.primary.list.is_none_or(|list| world.history.contains(&list))
            }),
            always(NO_NEW_COPY, |_: &Self, world: &World| !world.has_diverged || world.is_watermark_undone),
            always(NOT_EMPTIED, |_: &Self, world: &World| !world.is_emptied),
            always(FINAL_IS_COMPLETE, |_: &Self, world: &World| {
                let is_final = world.primary.bookmark.is_some_and(|bookmark| bookmark.is_final);
                !is_final || world.is_watermark_undone || world.primary.list == Some(world.list())
            }),
            sometimes("a diverged slot is copied again", |_: &Self, world: &World| {
                world.has_diverged && world.primary.list == Some(world.list())
            }),
            sometimes("a moved slot gets its last write", |model: &Self, world: &World| {
                world.pushes == model.pushes
                    && world.primary.bookmark.is_some_and(|it| it.shard == 1 && it.is_final)
            }),
        ]
    }
}
