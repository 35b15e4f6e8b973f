//! Clients that are blocked waiting for an element, as in BLPOP.
//!
//! When a command finds nothing, it adds a waiter to the queue of each of its keys, under the lane lock. At
//! the end of a command or transaction that adds an element, still under the lock, the key's waiters are
//! served in arrival order ([`serve`]), so no other client can take the element in between.
//!
//! A waiter is answered exactly once: by a push, its timeout, CLIENT UNBLOCK, or its slot moving away. The
//! task that takes the waiter's sender sends the answer. The waiter is removed from the queues afterwards,
//! without waiting for a locked lane; until then it is skipped.
//!
//! No command waits while it holds lanes: inside a transaction, these commands reply at once
//! (`Within::may_wait`).

pub mod counts;
pub mod last_read;
pub mod readers;
mod serving;

pub use serving::{serve, serve_all};

use self::counts::EndConditions;
use super::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use capstan_node_engine::engine::Engine;
use capstan_node_engine::view::LocalEndpoint;
use capstan_node_engine::view::route::{self, Intent, ReadPreference};
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply, Resp};
use capstan_node_store::deferred_cleanup::{Interest, StaleInterest};
use capstan_node_store::object::Kind;
use capstan_node_store::waiting;
use capstan_node_store::{Access, Data, Lanes};
use capstan_proto::slot::Slot;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// Tries to serve a blocked client from a key of the wanted type, and writes the reply. Returns `false` if
/// the key has too few elements to serve it.
pub type ServeFn = Box<dyn Fn(&mut Data<'_>, &mut Reply, Key<'_>) -> Result<bool, Error> + Send + Sync>;

/// What a client waits for.
#[allow(missing_debug_implementations)]
pub struct Wanted {
    /// The type that a key must have.
    pub kind: Kind,
    /// The number of elements that a list must have. Only BLMOVEM with EXACTLY needs more than 1.
    pub list_len_min: usize,
    /// The slot of a destination key that is also written, as in BLMOVE.
    pub target: Option<Slot>,
    /// Serves the client once a key has a value of that type.
    pub attempt: ServeFn,
}

/// An owned copy of a waiter's key, which outlives the command's arguments.
#[derive(Debug, Clone)]
struct OwnedKey {
    slot: Slot,
    key: Box<[u8]>,
}

/// The client that receives the answer to a wait.
#[derive(Debug)]
pub struct Recipient {
    /// The client's id.
    pub id: u64,
    pub kind: super::ClientKind,
    /// The protocol version of the answer.
    pub resp: Resp,
    /// The address at which the client reached this node, for redirects.
    pub own_ip: LocalEndpoint<'static>,
}

/// A blocked client.
pub struct Waiter {
    client: Recipient,
    db: u8,
    keys: Vec<OwnedKey>,
    wanted: Wanted,
    terms: EndConditions,
    reply_slot: Mutex<ReplySlot>,
    /// Notified to make a client that is blocked in a read, such as XREAD, check its keys again.
    nudged: Notify,
}

/// Holds the channel for a blocked client's answer. Taking the channel out gives a task the exclusive right
/// to answer.
struct ReplySlot {
    /// The channel to the client. A task takes it out while it tries to serve the waiter.
    sender: Option<oneshot::Sender<Answer>>,
    /// A timeout (`Ok`) or an error that arrived while `sender` was taken out.
    end: Option<Result<(), Error>>,
}

impl std::fmt::Debug for Waiter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Waiter")
            .field("client", &self.client.id)
            .field("keys", &self.keys)
            .finish_non_exhaustive()
    }
}

impl waiting::Waiter for Waiter {
    fn kind(&self) -> Kind {
        self.wanted.kind
    }

    fn list_len_min(&self) -> usize {
        self.wanted.list_len_min
    }

    fn is_waiting(&self) -> bool {
        self.reply_slot.lock().sender.is_some()
    }

    fn nudge(&self) {
        self.nudged.notify_one();
    }

    fn note_removal(&self) {
        // A nudge is not enough: the key may exist again by the time that the reader checks it.
        if self.wanted.kind == Kind::Registered {
            self.dismiss(Ok(()));
        }
    }
}

impl Waiter {
    /// Takes the sender, and with it the right to answer. Returns `None` if another task has taken it.
    fn claim(&self) -> Option<oneshot::Sender<Answer>> {
        self.reply_slot.lock().sender.take()
    }

    /// Puts back the sender after the client could not be served, and returns `true`. If `dismiss` ended the
    /// wait meanwhile, sends that timeout or error instead and returns `false`.
    fn give_back(&self, sender: oneshot::Sender<Answer>) -> bool {
        let mut right = self.reply_slot.lock();
        match right.end.take() {
            Some(end) => {
                let _ = sender.send(ended(end));
                false
            }
            None => {
                right.sender = Some(sender);
                true
            }
        }
    }

    /// Ends the wait as a timeout (`Ok`) or with an error. If another task has taken the sender to serve the
    /// client, stores the result, which `give_back` sends if serving fails. Returns whether this call
    /// answered the client.
    fn dismiss(&self, end: Result<(), Error>) -> bool {
        let mut right = self.reply_slot.lock();
        match right.sender.take() {
            // Sending fails only if the client has disconnected.
            Some(sender) => sender.send(ended(end)).is_ok(),
            None => {
                right.end = Some(end);
                false
            }
        }
    }
}

/// Returns the answer for a wait that ended without an element.
fn ended(end: Result<(), Error>) -> Answer {
    Answer::without_data(end.map(|()| None))
}

/// All blocked clients of this node, by client id.
#[derive(Debug, Default)]
pub struct Blocking {
    waiting: Mutex<BTreeMap<u64, Arc<Waiter>>>,
}

/// How CLIENT UNBLOCK ends a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unblock {
    /// As if the wait had timed out.
    Timeout,
    /// With an `UNBLOCKED` error.
    Error,
}

impl Blocking {
    /// Returns the number of blocked clients.
    #[must_use]
    pub fn count(&self) -> usize {
        self.waiting.lock().len()
    }

    /// Returns whether `client` is blocked.
    #[must_use]
    pub fn has(&self, client: u64) -> bool {
        self.waiting.lock().contains_key(&client)
    }

    /// Returns whether any client has been served, but its connection has not yet taken the answer.
    pub(crate) fn has_undelivered_answer(&self) -> bool {
        self.waiting.lock().values().any(|waiter| waiter.reply_slot.lock().sender.is_none())
    }

    /// Ends the wait of a gateway's `link` as a change of role does, so that the gateway decides whether to send the
    /// command again.
    pub(crate) fn return_to_gateway(&self, link: u64) {
        let waiter = self.waiting.lock().get(&link).cloned();
        if let Some(waiter) = waiter {
            waiter.dismiss(Err(role_changed()));
        }
    }

    /// Ends the wait of `client`. Returns whether it was waiting.
    pub fn unblock(&self, client: u64, how: Unblock) -> bool {
        let waiter = self.waiting.lock().get(&client).cloned();
        let end = match how {
            Unblock::Timeout => Ok(()),
            Unblock::Error => Err(Error::Custom("UNBLOCKED client unblocked via CLIENT UNBLOCK".into())),
        };
        waiter.is_some_and(|waiter| waiter.dismiss(end))
    }
}

/// Why `release_all` unblocks clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseReason {
    /// The role of this node has changed: all waits end.
    RoleChanged,
    /// Slots have moved away: waits for their keys end with a redirection to the new owner.
    SlotsLeft,
}

/// Returns the error for a blocked client whose node has changed its role.
#[must_use]
pub fn role_changed() -> Error {
    let text = "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";
    Error::Custom(text.into())
}

/// Unblocks, with an error, the blocked clients that this node can no longer serve. May block briefly on a
/// lane, so do not call this on a worker thread.
pub fn release_all(core: &Engine, blocking: &Blocking, why: ReleaseReason) {
    let waiting: Vec<_> = blocking.waiting.lock().values().cloned().collect();
    for waiter in waiting {
        let error = match why {
            ReleaseReason::RoleChanged => Some(role_changed()),
            ReleaseReason::SlotsLeft => waiter.keys.iter().find_map(|key| redirect(core, key.slot, &waiter)),
        };
        if let Some(error) = error {
            waiter.dismiss(Err(error));
        }
    }
}

/// Returns the error that redirects a client for `slot`, or `None` if the client can keep waiting on this
/// node.
fn redirect(core: &Engine, slot: Slot, waiter: &Waiter) -> Option<Error> {
    let (client, access) = (&waiter.client, core.lanes.lock(core.lanes.of(slot)).slot(slot).access());
    if access == Access::Migrating && follows_open_slot(core, waiter) {
        if !matches!(waiter.wanted.kind, Kind::Stream | Kind::Registered) {
            return Some(role_changed());
        }
        // A reader redirects itself if its keys are missing.
        waiter.nudged.notify_one();
    }
    // The client keeps waiting if the slot is served here, even as an open slot, or is paused: a paused slot
    // still belongs to this node, and may stay here. The clients of a cluster that has become a standby are
    // disconnected (`departure.rs`).
    if access.serves_reads() || access == Access::Paused {
        return None;
    }
    if core.is_in_plain_group() {
        // A replica serves XREAD. The direct clients that blocked before a demotion are disconnected (`departure.rs`).
        return (access != Access::Replica || client.kind == super::ClientKind::Link).then(role_changed);
    }
    let view = core.view();
    let refusal =
        route::decide(view.for_redirects(), slot, access, Intent::Write, ReadPreference::PrimariesOnly)
            .err()?;
    Some(refusal.error(&view, slot, &client.own_ip))
}

/// Returns whether a gateway must send the command of `waiter` again when its slot opens, because new keys are then
/// created at the slot's target. That target refuses a command with several keys, which is worse than waiting for the slot
/// to close, unless the command could time out meanwhile and so report no element.
fn follows_open_slot(core: &Engine, waiter: &Waiter) -> bool {
    let has_one_key = waiter.keys.len() == 1 && waiter.wanted.target.is_none();
    waiter.client.kind == super::ClientKind::Link
        && core.lanes.home(waiter.db).is_none()
        && (has_one_key || waiter.terms.has_timeout)
}

/// Blocks a client on `keys`, whose lanes must be locked. Must not be called inside a transaction.
pub fn wait<'k>(
    lanes: &Arc<Lanes>,
    blocking: &Arc<Blocking>,
    client: Recipient,
    data: &mut Data<'_>,
    keys: impl Iterator<Item = Key<'k>>,
    wanted: Wanted,
    timeout: Option<Duration>,
) -> DeferredReply {
    let terms = EndConditions { has_timeout: timeout.is_some(), ends_without_key: false };
    let (place, receiver) = enqueue(lanes, blocking, client, data, keys, wanted, terms);
    DeferredReply::new(OnDisconnect::Cancel, until_served(place, receiver, timeout))
}

fn enqueue<'k>(
    lanes: &Arc<Lanes>,
    blocking: &Arc<Blocking>,
    client: Recipient,
    data: &mut Data<'_>,
    keys: impl Iterator<Item = Key<'k>>,
    wanted: Wanted,
    terms: EndConditions,
) -> (WaiterGuard, oneshot::Receiver<Answer>) {
    let (sender, receiver) = oneshot::channel();
    let mut seen = BTreeSet::new();
    let keys: Vec<OwnedKey> = keys
        .filter(|key| seen.insert(key.bytes))
        .map(|key| OwnedKey { slot: key.slot, key: key.bytes.into() })
        .collect();
    let waiter = Arc::new(Waiter {
        client,
        db: data.db(),
        keys,
        wanted,
        terms,
        reply_slot: Mutex::new(ReplySlot { sender: Some(sender), end: None }),
        nudged: Notify::new(),
    });
    for key in &waiter.keys {
        data.lane(key.slot).waiting.add(waiter.db, &key.key, waiter.clone());
    }
    blocking.waiting.lock().insert(waiter.client.id, waiter.clone());
    (WaiterGuard { lanes: lanes.clone(), blocking: blocking.clone(), waiter }, receiver)
}

/// Removes a waiter from all queues on drop: after it was served or timed out, or when its client
/// disconnects.
struct WaiterGuard {
    lanes: Arc<Lanes>,
    blocking: Arc<Blocking>,
    waiter: Arc<Waiter>,
}

impl Drop for WaiterGuard {
    fn drop(&mut self) {
        let waiter = &self.waiter;
        // Prevent any further attempt to serve the waiter.
        waiter.dismiss(Ok(()));
        for OwnedKey { slot, key } in &waiter.keys {
            let what = Interest::Waited(waiter.clone());
            self.lanes.leave(
                self.lanes.of(*slot),
                StaleInterest { db: waiter.db, key: key.clone(), interest: what },
            );
        }
        let mut waiting = self.blocking.waiting.lock();
        if waiting.get(&waiter.client.id).is_some_and(|there| Arc::ptr_eq(there, waiter)) {
            waiting.remove(&waiter.client.id);
        }
    }
}

async fn until_served(
    place: WaiterGuard,
    mut receiver: oneshot::Receiver<Answer>,
    timeout: Option<Duration>,
) -> Answer {
    let served = match timeout {
        None => (&mut receiver).await,
        Some(timeout) => match tokio::time::timeout(timeout, &mut receiver).await {
            Ok(served) => served,
            Err(_) => {
                // If another task is serving the client right now, the answer is that task's result, or the
                // timeout if it finds nothing to serve.
                place.waiter.dismiss(Ok(()));
                receiver.await
            }
        },
    };
    // A sender is never dropped without an answer.
    served.unwrap_or_else(|_| ended(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An attempt to read a stream fails if there is nothing new for that reader.
    #[tokio::test]
    async fn wait_dismissed_during_a_failed_attempt_ends_afterwards() {
        let (sender, receiver) = oneshot::channel();
        let waiter = Waiter {
            client: Recipient {
                id: 1,
                kind: Default::default(),
                resp: Resp::Two,
                own_ip: LocalEndpoint::default(),
            },
            db: 0,
            keys: Vec::new(),
            wanted: Wanted {
                kind: Kind::List,
                list_len_min: 1,
                target: None,
                attempt: Box::new(|_, _, _| Ok(false)),
            },
            terms: EndConditions { has_timeout: false, ends_without_key: false },
            reply_slot: Mutex::new(ReplySlot { sender: Some(sender), end: None }),
            nudged: Notify::new(),
        };
        let served = waiter.claim().expect("nobody has answered");
        assert!(waiter.give_back(served), "in vain: it waits on");
        let served = waiter.claim().expect("nobody has answered");
        assert!(!waiter.dismiss(Ok(())), "its time is over while somebody tries");
        assert!(!waiter.give_back(served));
        assert!(matches!(receiver.await, Ok(Answer { reply: Ok(None), .. })));
    }
}
