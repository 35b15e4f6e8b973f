//! The sender's side of a key-by-key move. The caller holds back the writes to the keys until the move has finished.

use super::durable::POLL_INTERVAL;
use super::link::{self, DoubtfulKey, Reply, Request, Step};
use super::ticket::{MoveId, Ticket};
use super::verdict::Verdict;
use super::{KeyMoves, MOVES_MAX};
use crate::engine::offload::Offload;
use crate::view::lease::PrimaryRole;
use capstan_node_store::{Access, Data, digest};
use capstan_proto::ids::{BatchNumber, NodeId, Position, ShardEpoch};
use capstan_proto::slot::Slot;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// The maximum number of keys in one request, and the size of their names beyond which no key is added.
const PAGE_KEYS_MAX: usize = 256;
const PAGE_BYTES_MAX: usize = 1 << 20;
/// A key with a longer name, in bytes, is not reconciled, because its request would be too large.
const NAME_BYTES_MAX: usize = 128 << 20;
/// A request is repeated on a new connection if it has had no reply for this long.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for the question whether a slot is empty, which the receiver answers at once.
const EMPTINESS_TIMEOUT: Duration = Duration::from_secs(2);

/// A request that fails this many times in a row is logged, once.
const FAILURES_BEFORE_WARNING: u32 = 20;

/// Why a move cannot begin.
#[derive(Debug, thiserror::Error)]
pub enum BeginError {
    #[error("the keys of {MOVES_MAX} MIGRATE commands are still being moved: try again later")]
    TooManyMoves,
    #[error("no key was sent, because this node cannot connect to the peer port of the target: {0}")]
    Unreachable(io::Error),
}

/// Lists a move among the unfinished ones until it is dropped.
struct Registration(Arc<KeyMoves>, u64);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.unfinished.lock().remove(&self.1);
    }
}

/// One move of some keys of a slot to another shard. A method that returns `None` has given up, as
/// [`Self::receiver`] describes.
#[derive(Clone)]
#[allow(missing_debug_implementations)]
pub struct KeyMove {
    moves: Arc<KeyMoves>,
    ticket: Ticket,
    slot: Slot,
    /// Whether the move reconciles a whole slot, for a new primary or a resumed move.
    is_inherited: bool,
    /// Whether this node may have deleted keys that it has not handed over yet.
    has_deleted: Arc<AtomicBool>,
    _registration: Option<Arc<Registration>>,
}

/// The names of some keys of one slot.
type Names = Vec<Box<[u8]>>;

impl KeyMoves {
    /// Begins to move keys of `slot` to `node`. Returns `None` unless that is a member of another shard.
    pub async fn begin(
        self: &Arc<Self>,
        slot: Slot,
        node: NodeId,
        connect_timeout: Duration,
    ) -> Result<Option<KeyMove>, BeginError> {
        let topology = self.engine.topology_snapshot();
        let shard = topology.nodes.get(&node).and_then(|row| topology.shards.get(&row.shard?));
        let role = self.state.lock().as_ref().map(|state| state.role);
        let Some((role, shard)) = role.zip(shard).filter(|(role, shard)| role.shard != shard.id) else {
            return Ok(None);
        };
        // Without the link, the keys would be sent and could then not be reconciled.
        let connected = tokio::time::timeout(connect_timeout, link::prepare(self, node)).await;
        connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(BeginError::Unreachable)?;
        let key_move = KeyMove::new(self, role, PrimaryRole { shard: shard.id, epoch: shard.epoch }, slot);
        let (number, mut unfinished) = (key_move.ticket.id.number, self.unfinished.lock());
        if unfinished.len() >= MOVES_MAX {
            return Err(BeginError::TooManyMoves);
        }
        unfinished.insert(number, slot);
        Ok(Some(KeyMove {
            _registration: Some(Arc::new(Registration(Arc::clone(self), number))),
            ..key_move
        }))
    }
}

/// Reconciles `slots`, which are migrating to `receiver`, and then lets clients use them.
pub(super) async fn reconcile_inherited(
    moves: Arc<KeyMoves>,
    role: PrimaryRole,
    receiver: PrimaryRole,
    slots: Vec<Slot>,
) {
    for slot in slots {
        tracing::info!(%slot, "the slot is migrating: its clients wait until its keys have been compared with the target's");
        let mut key_move = KeyMove::new(&moves, role, receiver, slot);
        // The cluster state with the new role may not have taken effect yet.
        (key_move.is_inherited, key_move.ticket.is_from_owner) = (true, true);
        if key_move.reconcile_whole_slot().await.is_some() {
            tracing::info!(%slot, "each key of the migrating slot has one copy: its clients are resumed");
        }
        if let Some(hold) = moves.with_state(role, |state| state.unreconciled.remove(&slot)).flatten() {
            hold.end();
        }
    }
}

impl KeyMove {
    pub(super) fn new(moves: &Arc<KeyMoves>, role: PrimaryRole, receiver: PrimaryRole, slot: Slot) -> Self {
        let id = MoveId { epoch: role.epoch, number: moves.begun.fetch_add(1, SeqCst) + 1 };
        let is_from_owner = moves.engine.topology().owner(slot) == Some(role.shard);
        let ticket = Ticket {
            sender: role.shard,
            id,
            receiver: receiver.shard,
            receiver_epoch: receiver.epoch,
            is_from_owner,
        };
        Self {
            moves: Arc::clone(moves),
            ticket,
            slot,
            is_inherited: false,
            has_deleted: Arc::default(),
            _registration: None,
        }
    }

    #[must_use]
    pub const fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    /// Deletes those of the keys that an earlier move has already taken to the receiver. A shard that does not own
    /// the slot calls this before it sends keys, because it does not reconcile the slot after a failover.
    pub async fn delete_already_moved(&self, names: Names) -> Option<()> {
        for page in pages(names) {
            let keys = page
                .iter()
                .map(|name| DoubtfulKey { name: name.clone(), digest: None, is_unsent: true })
                .collect();
            self.follow_verdicts(page, Step::Reconcile(keys)).await?;
        }
        Some(())
    }

    /// Waits until the keys that were sent are durable at the receiver. Also returns `None` if the receiver has had a
    /// failover since the move began.
    pub async fn until_stored(&self) -> Option<()> {
        let is_same_primary = |epoch| epoch == self.ticket.receiver_epoch;
        self.ask(Step::Store, is_same_primary).await.map(drop)
    }

    /// Asks the receiver once whether it has emptied the slot. Returns `false` if there is no answer.
    pub(super) async fn is_receiver_empty(&self) -> bool {
        let _permit = self.moves.emptiness_requests.acquire().await;
        let Some((node, receiver_epoch)) = self.receiver() else { return false };
        let request =
            Request { ticket: self.ticket, slot: self.slot, receiver_epoch, step: Step::ConfirmEmpty };
        let reply = tokio::time::timeout(EMPTINESS_TIMEOUT, link::ask(&self.moves, node, &request)).await;
        matches!(reply, Ok(Ok(Reply::Done(_))))
    }

    /// Waits until this node's replicas have its writes so far. A deletion will then become durable soon.
    pub async fn until_replicas_follow(&self) -> Option<()> {
        self.moves.until_replicated(self.ticket.sender_role(), self.moves.newest_batch()).await
    }

    /// Records that the caller has deleted keys that are durable at the receiver.
    pub fn record_deletion(&self) {
        self.has_deleted.store(true, SeqCst);
    }

    /// Ends the move. It reconciles the keys in `doubtful`, which may have arrived but were not deleted here, and hands
    /// over the deleted ones.
    pub async fn finish(self, doubtful: Names) -> Option<()> {
        self.reconcile(doubtful).await?;
        if self.has_deleted.load(SeqCst) { self.hand_over(Step::HandOver).await } else { Some(()) }
    }

    async fn reconcile_whole_slot(&self) -> Option<()> {
        let slot = self.slot;
        let list = move |this: &Self, data: &mut Data<'_>| -> Names {
            let mut names: Names =
                data.lane(slot).slot(slot).entries().map(|entry| entry.key().into()).collect();
            // Clients were redirected for an expired key, so the receiver's copy is a new one.
            names.retain(|name| data.peek(this.moves.key(slot, name)).is_some());
            names
        };
        self.reconcile(self.with_slot(list).await?).await?;
        self.hand_over(Step::HandOverEarlierMoves).await
    }

    async fn reconcile(&self, names: Names) -> Option<()> {
        for page in pages(names) {
            let names = page.clone();
            let with_digests = move |this: &Self, data: &mut Data<'_>| {
                let mut digest =
                    |name: &[u8]| data.peek_value(this.moves.key(this.slot, name)).map(digest::of_entry);
                names
                    .iter()
                    .map(|name| DoubtfulKey { digest: digest(name), name: name.clone(), is_unsent: false })
                    .collect()
            };
            self.follow_verdicts(page, Step::Reconcile(self.with_slot(with_digests).await?)).await?;
        }
        Some(())
    }

    /// Sends `step`, which asks about the keys in `page`, and deletes those that have moved.
    async fn follow_verdicts(&self, page: Names, step: Step) -> Option<()> {
        let version_of = |this: &Self, data: &mut Data<'_>| data.lane(this.slot).slot(this.slot).version;
        let version = self.with_slot(version_of).await?;
        let verdicts = self.ask(step, |_| true).await?;
        let has_moved = |verdict: &Verdict| match *verdict {
            Verdict::NotMoved | Verdict::Withdrawn => false,
            Verdict::Moved => true,
            Verdict::MovedIfDeletionLost(position) => {
                position.epoch != self.ticket.id.epoch && !self.moves.engine.log.holds(position)
            }
        };
        let moved: Names =
            page.into_iter().zip(&verdicts).filter(|(_, it)| has_moved(it)).map(|it| it.0).collect();
        if moved.is_empty() {
            return Some(());
        }
        let delete = move |this: &Self, data: &mut Data<'_>| {
            // If the slot has changed its owner and come back, its keys are no longer the ones that were judged.
            let is_reacquired = version_of(this, data) != version && is_owned(data, this.slot);
            (!is_reacquired && this.receiver().is_some()).then(|| {
                this.record_deletion();
                moved.iter().for_each(|name| this.moves.delete(data, this.moves.key(this.slot, name)));
            })
        };
        self.with_slot(delete).await?
    }

    /// Waits until the deletions are durable, and until the receiver knows their position.
    async fn hand_over(&self, step: fn(Position) -> Step) -> Option<()> {
        let (engine, newest) = (&self.moves.engine, self.moves.newest_batch());
        let has_replicas =
            engine.topology().shards.get(&self.ticket.sender).is_some_and(|it| !it.replicas.is_empty());
        // Report a batch at or after every deletion, and before every later write. Without a log, that is the next batch.
        let batch = BatchNumber(newest + u64::from(!has_replicas && !engine.log.wal().is_on()));
        let told = self.ask(step(Position { epoch: self.ticket.id.epoch, batch }), |_| true);
        let durable = self.moves.until_durable(self.ticket.sender_role(), newest);
        let (told, durable) = tokio::join!(told, durable);
        told.and(durable)
    }

    /// Repeats a request until the receiver's primary has carried it out, for as long as its epoch is `is_wanted`.
    async fn ask(&self, step: Step, is_wanted: impl Fn(ShardEpoch) -> bool) -> Option<Vec<Verdict>> {
        let mut request =
            Request { ticket: self.ticket, slot: self.slot, receiver_epoch: ShardEpoch(0), step };
        let mut failures = 0_u32;
        loop {
            let (node, epoch) = self.receiver().filter(|(_, epoch)| is_wanted(*epoch))?;
            request.receiver_epoch = epoch;
            let until_replaced = async {
                while self.receiver() == Some((node, epoch)) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                reply = tokio::time::timeout(ATTEMPT_TIMEOUT, link::ask(&self.moves, node, &request)) => match reply {
                    Ok(Ok(Reply::Done(verdicts))) => return Some(verdicts),
                    Ok(Ok(Reply::Unavailable)) | Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
                    Ok(Err(error)) => {
                        failures = failures.saturating_add(1);
                        if failures == FAILURES_BEFORE_WARNING {
                            let peer = self.moves.engine.topology().node_name(node);
                            tracing::warn!(slot = %self.slot, %peer, %error, "cannot reach the peer port of the other shard of an open slot: some of its clients wait");
                        }
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                },
                () = until_replaced => {}
            }
        }
    }

    /// Calls `act` with the slot's lane locked, as soon as this node may change the slot's keys.
    async fn with_slot<T: Send + 'static>(
        &self,
        act: impl Fn(&Self, &mut Data<'_>) -> T + Send + Sync + 'static,
    ) -> Option<T> {
        let act = Arc::new(act);
        loop {
            let (this, act) = (self.clone(), Arc::clone(&act));
            let attempt =
                move || this.moves.with_slot(this.ticket.sender_role(), this.slot, |data| act(&this, data));
            if let Some(done) = Offload::of(&self.moves.engine.env).run(attempt).await? {
                return Some(done);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            self.receiver()?;
        }
    }

    /// Returns the receiver's primary and its epoch. Returns `None` if the move must be given up: this node's role has
    /// ended, the receiver has left the cluster, or its primary has failed and the slot is closed here.
    fn receiver(&self) -> Option<(NodeId, ShardEpoch)> {
        let is_still_needed = self.moves.with_state(self.ticket.sender_role(), |state| {
            !self.is_inherited || state.unreconciled.contains_key(&self.slot)
        })?;
        let topology = self.moves.engine.topology();
        let shard = topology.shards.get(&self.ticket.receiver)?;
        let is_closed = topology.owner(self.slot) != Some(shard.id)
            && !topology.open.contains_key(&(self.slot, self.ticket.sender));
        let has_failed = topology.nodes.get(&shard.primary).is_none_or(|row| row.is_failed());
        (is_still_needed && !(is_closed && has_failed)).then_some((shard.primary, shard.epoch))
    }
}

fn is_owned(data: &mut Data<'_>, slot: Slot) -> bool {
    matches!(data.lane(slot).slot(slot).access(), Access::Mine | Access::Migrating)
}

/// Splits `names` into the lists for single requests.
fn pages(names: Names) -> impl Iterator<Item = Names> {
    let mut names = names.into_iter().filter(|name| name.len() <= NAME_BYTES_MAX).peekable();
    std::iter::from_fn(move || {
        let (mut page, mut bytes) = (Names::new(), 0);
        while let Some(name) = names.next_if(|_| page.len() < PAGE_KEYS_MAX && bytes < PAGE_BYTES_MAX) {
            bytes += name.len();
            page.push(name);
        }
        (!page.is_empty()).then_some(page)
    })
}
