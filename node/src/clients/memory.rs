//! `maxmemory-clients`: which clients to disconnect when the buffers of all of them together are too large.

use super::Client;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

impl Client {
    /// Returns the total bytes of the client's request buffer, queued transaction, unsent replies,
    /// subscriptions and fieldsets.
    #[must_use]
    pub fn buffer_bytes(&self) -> usize {
        let stored = self.queued.load(Relaxed) + self.fieldset_bytes.load(Relaxed);
        self.query_size() + stored + self.waiting() + self.subscription_bytes()
    }
}

/// Returns the clients to disconnect, with their sizes and largest first, so that the others fit into `limit`
/// bytes. As in Redis, clients under CLIENT NO-EVICT count towards the limit but are never chosen.
#[must_use]
pub(crate) fn over_limit(clients: Vec<Arc<Client>>, limit: usize) -> Vec<(usize, Arc<Client>)> {
    let alive = clients.into_iter().filter(|client| !client.is_killed());
    let mut sized: Vec<_> = alive.map(|client| (client.buffer_bytes(), client)).collect();
    let mut total: usize = sized.iter().map(|(bytes, _)| bytes).sum();
    if total <= limit {
        return Vec::new();
    }
    sized.retain(|(bytes, client)| *bytes > 0 && !client.no_evict.load(Relaxed));
    sized.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    sized.retain(|(bytes, _)| {
        let goes = total > limit;
        total -= bytes;
        goes
    });
    sized
}

#[cfg(test)]
mod tests {
    use super::super::Clients;
    use super::super::tests::enter;
    use super::*;
    use capstan_proto::env::BootInstant;

    #[test]
    fn largest_unprotected_clients_are_evicted_until_the_rest_fits() {
        let clients = Arc::new(Clients::default());
        let places = [100, 900, 0, 300, 500].map(|bytes| {
            let place = enter(&clients, 9, BootInstant(0)).expect("room");
            place.client().note_waiting(bytes);
            place
        });
        let chosen = |limit| over_limit(clients.list(), limit).iter().map(|it| it.0).collect::<Vec<_>>();
        assert!(chosen(1800).is_empty());
        assert_eq!(chosen(899), [900, 500]);
        places[1].client().set_no_evict(true);
        assert_eq!(chosen(1300), [500]);
        assert_eq!(chosen(1), [500, 300, 100]);
    }
}
