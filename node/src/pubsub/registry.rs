//! The subscriptions of this node's clients, by name and by client. This module does no I/O.

use super::Kind;
use crate::clients::Client;
use capstan_node_engine::engine::outbox::Outbox;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// The approximate memory that one subscription occupies in addition to its name, in bytes.
const OVERHEAD: usize = 256;
/// A table of channel names or patterns is not shrunk while its capacity is at most this.
const RETAINED_CAPACITY: usize = 64;

/// The outboxes of the subscribers of one channel or pattern, by client id.
pub(super) type Audience = Mutex<BTreeMap<u64, Arc<Outbox>>>;

struct Subscriber {
    client: Arc<Client>,
    names: [BTreeSet<Arc<[u8]>>; 3],
    size: usize,
}

/// All subscriptions. It never contains a name without subscribers or a client without subscriptions.
#[derive(Default)]
pub(super) struct Registry {
    audiences: [HashMap<Arc<[u8]>, Audience>; 3],
    subscribers: BTreeMap<u64, Subscriber>,
}

impl Registry {
    /// Adds a subscription. Returns whether it is the first one to `name`.
    pub(super) fn add(&mut self, client: &Arc<Client>, kind: Kind, name: &[u8]) -> bool {
        let Some(outbox) = client.outbox() else { return false };
        let audiences = &mut self.audiences[kind as usize];
        let known = audiences.get_key_value(name).map(|(name, _)| name.clone());
        let is_first = known.is_none();
        let name = known.unwrap_or_else(|| name.into());
        audiences.entry(name.clone()).or_default().get_mut().insert(client.id, outbox.clone());
        let new = || Subscriber { client: client.clone(), names: Default::default(), size: 0 };
        let subscriber = self.subscribers.entry(client.id).or_insert_with(new);
        let size = name.len() + OVERHEAD;
        if subscriber.names[kind as usize].insert(name) {
            subscriber.size += size;
        }
        is_first
    }

    /// Removes a subscription. Returns whether it was the last one to `name`.
    pub(super) fn remove(&mut self, client: u64, kind: Kind, name: &[u8]) -> bool {
        let Some(subscriber) = self.subscribers.get_mut(&client) else { return false };
        if !subscriber.names[kind as usize].remove(name) {
            return false;
        }
        subscriber.size -= name.len() + OVERHEAD;
        if subscriber.size == 0 {
            self.subscribers.remove(&client);
        }
        let audiences = &mut self.audiences[kind as usize];
        let Some(members) = audiences.get_mut(name).map(Mutex::get_mut) else { return false };
        members.remove(&client);
        if !members.is_empty() {
            return false;
        }
        audiences.remove(name);
        // Shrink a mostly empty table, because every published message iterates over the table of patterns,
        // including its empty buckets.
        if audiences.capacity() > RETAINED_CAPACITY.max(8 * audiences.len()) {
            audiences.shrink_to(2 * audiences.len());
        }
        true
    }

    #[inline]
    pub(super) fn audience(&self, kind: Kind, name: &[u8]) -> Option<&Audience> {
        self.audiences[kind as usize].get(name)
    }

    pub(super) fn all(&self, kind: Kind) -> impl Iterator<Item = (&Arc<[u8]>, &Audience)> {
        self.audiences[kind as usize].iter()
    }

    /// Returns the clients that subscribe to exactly `name`.
    pub(super) fn members(&self, kind: Kind, name: &[u8]) -> Vec<Arc<Client>> {
        let Some(audience) = self.audience(kind, name) else { return Vec::new() };
        audience.lock().keys().filter_map(|id| Some(self.subscribers.get(id)?.client.clone())).collect()
    }

    pub(super) fn len(&self, kind: Kind) -> usize {
        self.audiences[kind as usize].len()
    }

    pub(super) fn clients(&self) -> usize {
        self.subscribers.len()
    }

    pub(super) fn counts_of(&self, client: u64) -> [usize; 3] {
        self.subscribers.get(&client).map_or([0; 3], |it| it.names.each_ref().map(BTreeSet::len))
    }

    pub(super) fn size_of(&self, client: u64) -> usize {
        self.subscribers.get(&client).map_or(0, |it| it.size)
    }

    pub(super) fn names_of(&self, client: u64, kind: Kind) -> Vec<Arc<[u8]>> {
        self.subscribers.get(&client).iter().flat_map(|it| &it.names[kind as usize]).cloned().collect()
    }

    pub(super) fn size_with<'n>(
        &self,
        client: u64,
        kind: Kind,
        names: impl Iterator<Item = &'n [u8]>,
    ) -> usize {
        let subscriber = self.subscribers.get(&client);
        let new = names.filter(|name| subscriber.is_none_or(|it| !it.names[kind as usize].contains(*name)));
        subscriber.map_or(0, |it| it.size) + new.map(|name| name.len() + OVERHEAD).sum::<usize>()
    }
}
