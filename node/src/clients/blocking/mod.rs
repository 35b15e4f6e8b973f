//! Clients that wait for an element: BLPOP and its kin.
//!
//! A waiter stands in the queue of each of its keys, under the lane lock, from the moment in which its command found
//! nothing. At the end of the command (or the transaction) that puts something there, still under the lock, the
//! waiters of the key are served in the order in which they came ([`serve`]); nobody can take the element in between.
//! A waiter is answered once: by who pushed, by its timeout, by CLIENT UNBLOCK or when its slot leaves. Whoever takes
//! its sender answers. Its places in the queues are given up afterwards, without waiting for a lane that is held: until
//! they are cleared away others skip them.
//!
//! Nothing waits while lanes are held: inside a transaction these commands answer at once (`Within::may_wait`).

pub mod counts;
pub mod readers;

use self::counts::Terms;
use super::answer::{Answer, IfLeft, Later};
use crate::engine::Engine;
use crate::engine::outbox::Stamp;
use crate::key::Key;
use crate::resp::{Error, Reply, Resp};
use crate::store::deferred_cleanup::{Interest, Left};
use crate::store::log::{logged, take_logged};
use crate::store::object::Kind;
use crate::store::waiting::{self, Ready};
use crate::store::{Access, Data, Entry, Lanes, Locked};
use crate::view::Reached;
use crate::view::route::{self, Intent, Wish};
use crate::view::serving::Tenure;
use capstan_proto::env::UnixMs;
use capstan_proto::slot::Slot;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// Tries to serve a waiter from a key that holds its type; whether there was enough. Writes the reply.
pub type Attempt = Box<dyn Fn(&mut Data<'_>, &mut Reply, Key<'_>) -> Result<bool, Error> + Send + Sync>;

/// What a client waits for.
#[allow(missing_debug_implementations)]
pub struct Wanted {
    /// The type that a key must have.
    pub kind: Kind,
    /// The slot that is written to beside the key's own.
    pub target: Option<Slot>,
    /// What is done once a key has it.
    pub attempt: Attempt,
}

/// One key of a waiter, which outlives its command.
#[derive(Debug, Clone)]
struct OwnKey {
    slot: Slot,
    key: Box<[u8]>,
}

/// A client that waits.
pub struct Waiter {
    client: u64,
    db: u8,
    resp: Resp,
    own_ip: Reached<'static>,
    keys: Vec<OwnKey>,
    wanted: Wanted,
    terms: Terms,
    right: Mutex<Right>,
    /// Asks a reader of streams to look at its keys again.
    nudged: Notify,
}

/// The right to answer a waiter.
struct Right {
    /// It exists once; whoever serves the waiter has it for that time.
    sender: Option<oneshot::Sender<Answer>>,
    /// How the wait was to end while somebody had it.
    end: Option<Result<(), Error>>,
}

impl std::fmt::Debug for Waiter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Waiter")
            .field("client", &self.client)
            .field("keys", &self.keys)
            .finish_non_exhaustive()
    }
}

impl waiting::Waiter for Waiter {
    fn kind(&self) -> Kind {
        self.wanted.kind
    }

    fn is_waiting(&self) -> bool {
        self.right.lock().sender.is_some()
    }

    fn nudge(&self) {
        self.nudged.notify_one();
    }
}

impl Waiter {
    /// Takes the right to answer.
    fn claim(&self) -> Option<oneshot::Sender<Answer>> {
        self.right.lock().sender.take()
    }

    /// Gives the right to answer back, unless the wait was to end meanwhile. Whether it goes on.
    fn give_back(&self, sender: oneshot::Sender<Answer>) -> bool {
        let mut right = self.right.lock();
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

    /// Ends the wait with nothing or with an error, if nobody has answered or does. Whether the client learns it.
    fn dismiss(&self, end: Result<(), Error>) -> bool {
        let mut right = self.right.lock();
        match right.sender.take() {
            // A receiver that is gone is a client that has left: then there is nobody to tell.
            Some(sender) => sender.send(ended(end)).is_ok(),
            None => {
                right.end = Some(end);
                false
            }
        }
    }
}

/// The answer to a client for which nothing came.
fn ended(end: Result<(), Error>) -> Answer {
    Answer::without_data(end.map(|()| None))
}

/// Everybody on this node who waits, by client.
#[derive(Debug, Default)]
pub struct Blocking {
    waiting: Mutex<BTreeMap<u64, Arc<Waiter>>>,
}

/// What CLIENT UNBLOCK makes of the wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unblock {
    /// As if its time were over.
    Timeout,
    /// An error.
    Error,
}

impl Blocking {
    /// How many wait.
    #[must_use]
    pub fn count(&self) -> usize {
        self.waiting.lock().len()
    }

    /// Whether a client does.
    #[must_use]
    pub fn has(&self, client: u64) -> bool {
        self.waiting.lock().contains_key(&client)
    }

    /// Whether a client was served, and its connection has not taken the answer yet.
    pub(crate) fn owes_an_answer(&self) -> bool {
        self.waiting.lock().values().any(|waiter| waiter.right.lock().sender.is_none())
    }

    /// Ends a client's wait; whether it waited.
    pub fn unblock(&self, client: u64, how: Unblock) -> bool {
        let waiter = self.waiting.lock().get(&client).cloned();
        let end = match how {
            Unblock::Timeout => Ok(()),
            Unblock::Error => Err(Error::Custom("UNBLOCKED client unblocked via CLIENT UNBLOCK".into())),
        };
        waiter.is_some_and(|waiter| waiter.dismiss(end))
    }
}

/// Why everybody is sent away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    /// The role of this node has changed: all waits end.
    RoleChanged,
    /// Slots have left: the waits for keys in them end with the way to their new owner.
    SlotsLeft,
}

/// What a client hears that waited for something only a primary has.
#[must_use]
pub fn role_changed() -> Error {
    let text = "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";
    Error::Custom(text.into())
}

/// Ends the waits that can no longer be served here. May block for a moment on a lane: not for I/O workers.
pub fn release_all(core: &Engine, blocking: &Blocking, why: Why) {
    let waiting: Vec<_> = blocking.waiting.lock().values().cloned().collect();
    for waiter in waiting {
        let error = match why {
            Why::RoleChanged => Some(role_changed()),
            Why::SlotsLeft => waiter.keys.iter().find_map(|key| redirect(core, key.slot, &waiter.own_ip)),
        };
        if let Some(error) = error {
            waiter.dismiss(Err(error));
        }
    }
}

/// Where a client has to go with a slot that this node does not serve any more.
fn redirect(core: &Engine, slot: Slot, own_ip: &Reached<'_>) -> Option<Error> {
    let access = core.lanes.lock(core.lanes.of(slot)).slot(slot).access();
    // A slot whose clients are held for a hand-over is still ours, and may stay so; one that is open serves those who wait.
    if access.is_served() || access == Access::Held {
        return None;
    }
    let view = core.view();
    let refusal = route::decide(view.guide(), slot, access, Intent::Write, Wish::PrimariesOnly).err()?;
    Some(refusal.error(&view, slot, own_ip))
}

/// Lets a client's command wait for one of these keys, whose lanes are held. Not inside a transaction.
pub fn wait<'k>(
    node: (&Arc<Lanes>, &Arc<Blocking>),
    client: (u64, Resp, Reached<'static>),
    data: &mut Data<'_>,
    keys: impl Iterator<Item = Key<'k>>,
    wanted: Wanted,
    timeout: Option<Duration>,
) -> Later {
    let terms = Terms { has_timeout: timeout.is_some(), ends_without_key: false };
    let (place, receiver) = enqueue(node, client, data, keys, wanted, terms);
    Later::new(IfLeft::GivenUp, until_served(place, receiver, timeout))
}

fn enqueue<'k>(
    (lanes, blocking): (&Arc<Lanes>, &Arc<Blocking>),
    (client, resp, own_ip): (u64, Resp, Reached<'static>),
    data: &mut Data<'_>,
    keys: impl Iterator<Item = Key<'k>>,
    wanted: Wanted,
    terms: Terms,
) -> (Place, oneshot::Receiver<Answer>) {
    let (sender, receiver) = oneshot::channel();
    let mut seen = BTreeSet::new();
    let keys: Vec<OwnKey> = keys
        .filter(|key| seen.insert(key.bytes))
        .map(|key| OwnKey { slot: key.slot, key: key.bytes.into() })
        .collect();
    let waiter = Arc::new(Waiter {
        client,
        db: data.db(),
        resp,
        own_ip,
        keys,
        wanted,
        terms,
        right: Mutex::new(Right { sender: Some(sender), end: None }),
        nudged: Notify::new(),
    });
    for key in &waiter.keys {
        data.lane(key.slot).waiting.add(waiter.db, &key.key, waiter.clone());
    }
    blocking.waiting.lock().insert(waiter.client, waiter.clone());
    (Place { lanes: lanes.clone(), blocking: blocking.clone(), waiter }, receiver)
}

/// A waiter's places in the queues, given up when this is dropped: served, timed out, or the client has left.
struct Place {
    lanes: Arc<Lanes>,
    blocking: Arc<Blocking>,
    waiter: Arc<Waiter>,
}

impl Drop for Place {
    fn drop(&mut self) {
        let waiter = &self.waiter;
        // Nobody serves it from now on.
        waiter.dismiss(Ok(()));
        for OwnKey { slot, key } in &waiter.keys {
            let what = Interest::Waited(waiter.clone());
            self.lanes.leave(self.lanes.of(*slot), Left { db: waiter.db, key: key.clone(), what });
        }
        let mut waiting = self.blocking.waiting.lock();
        if waiting.get(&waiter.client).is_some_and(|there| Arc::ptr_eq(there, waiter)) {
            waiting.remove(&waiter.client);
        }
    }
}

async fn until_served(
    place: Place,
    mut receiver: oneshot::Receiver<Answer>,
    timeout: Option<Duration>,
) -> Answer {
    let served = match timeout {
        None => (&mut receiver).await,
        Some(timeout) => match tokio::time::timeout(timeout, &mut receiver).await {
            Ok(served) => served,
            Err(_) => {
                // If somebody is serving it at this moment, that is the answer, or there is none if it comes to nothing.
                place.waiter.dismiss(Ok(()));
                receiver.await
            }
        },
    };
    // A sender is never dropped without an answer.
    served.unwrap_or_else(|_| ended(Ok(())))
}

/// Serves those who wait for what the command that has just run has put there, while its lanes are held; lets go of them,
/// and answers.
#[cold]
pub fn serve(lanes: &Arc<Lanes>, tenure: Tenure, mut data: Data<'_>) {
    let (mut served, mut elsewhere) = (Vec::new(), Vec::new());
    while let Some(ready) = data.take_ready() {
        data.set_db(ready.db);
        if let Some(target) = serve_key(&mut data, &ready, &mut served) {
            elsewhere.push((ready, target));
        }
    }
    let now = data.now();
    drop(data);
    // Which batch holds what they took is known once the lanes are free.
    let stamp = Stamp { batch: logged(), under_lease: true, tenure };
    for (sender, reply) in served {
        // If the client has left at this moment, the element is gone with it, as in Redis.
        let _ = sender.send(Answer { reply: reply.map(Some), stamp });
    }
    for (ready, target) in elsewhere {
        serve_across(lanes.clone(), tenure, ready, target, now);
    }
}

/// An answer that is due once the lanes are free.
type Due = (oneshot::Sender<Answer>, Result<Vec<u8>, Error>);

/// Serves the waiters of one key. A slot whose lane is not held, if one of them needs it.
fn serve_key(data: &mut Data<'_>, ready: &Ready, served: &mut Vec<Due>) -> Option<Slot> {
    let key = ready.key();
    loop {
        let kind = data.peek(key).map(Entry::kind)?;
        if kind == Kind::Stream {
            readers::serve_key(data, ready, served);
            return None;
        }
        let waiter = data.lane(key.slot).waiting.first(ready.db, key.bytes, kind)?;
        let waiter: Arc<Waiter> = Arc::downcast(waiter).ok()?;
        let target = waiter.wanted.target.filter(|slot| !data.holds(*slot));
        if target.is_some() {
            return target;
        }
        data.lane(key.slot).waiting.remove(ready.db, key.bytes, &*waiter);
        let Some(sender) = waiter.claim() else { continue };
        let mut out = Reply::over(Vec::new(), waiter.resp);
        match (waiter.wanted.attempt)(data, &mut out, key) {
            Ok(true) => served.push((sender, Ok(out.into_bytes()))),
            Err(error) => served.push((sender, Err(error))),
            Ok(false) if !waiter.give_back(sender) => {}
            Ok(false) => {
                // It stays the first: what is there is not enough for it, and so for nobody behind it.
                data.lane(key.slot).waiting.put_back(ready.db, key.bytes, waiter);
                return None;
            }
        }
    }
}

/// BLMOVE of an emulated node to a slot of another lane: both lanes are taken anew, by a thread that may block. In a
/// cluster both keys are in one slot.
fn serve_across(lanes: Arc<Lanes>, tenure: Tenure, ready: Ready, target: Slot, now: UnixMs) {
    tokio::task::spawn_blocking(move || {
        take_logged();
        let wanted = [lanes.of(ready.slot), lanes.of(target)];
        let held = lanes.lock_several(|lane| wanted.contains(&lane));
        let mut data = Data::new(&lanes, Locked::Many(held), ready.db, now);
        data.note_ready(ready.key());
        serve(&lanes, tenure, data);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An attempt to read a stream fails if there is nothing new for that reader.
    #[tokio::test]
    async fn a_wait_that_was_to_end_while_somebody_tried_in_vain_to_serve_it_ends_then() {
        let (sender, receiver) = oneshot::channel();
        let waiter = Waiter {
            client: 1,
            db: 0,
            resp: Resp::Two,
            own_ip: Reached::default(),
            keys: Vec::new(),
            wanted: Wanted { kind: Kind::List, target: None, attempt: Box::new(|_, _, _| Ok(false)) },
            terms: Terms { has_timeout: false, ends_without_key: false },
            right: Mutex::new(Right { sender: Some(sender), end: None }),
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
