//! A stream's state for idempotent XADD: the entries that each producer's recent tokens added.

use super::Id;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// Estimates of the B-trees' memory per item, including unused capacity.
const PRODUCER_BYTES: usize = 960;
const TOKEN_BYTES: usize = 128;

/// The settings and counters of idempotent XADD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Idempotency {
    /// How many seconds a producer's token is remembered, counted from the time in the ID of the entry that
    /// it added.
    pub seconds: u64,
    /// The maximum number of tokens kept per producer.
    pub tokens_max: u64,
    /// The number of tokens ever recorded.
    pub added: u64,
    /// The number of duplicates ever detected.
    pub duplicates: u64,
}

impl Idempotency {
    /// The values for a new stream.
    pub const DEFAULT: Self = Self { seconds: 100, tokens_max: 100, added: 0, duplicates: 0 };
    /// The highest value of `seconds`.
    pub const SECONDS_MAX: u64 = 86_400;
    /// The highest value of `tokens_max`.
    pub const TOKENS_MAX: u64 = 10_000;

    /// Returns whether the token of the entry `id` has expired.
    #[must_use]
    pub const fn has_expired(self, id: Id, now_ms: u64) -> bool {
        id.ms.saturating_add(self.seconds.saturating_mul(1000)) <= now_ms
    }
}

/// The tokens that one producer has used for idempotent XADD. Never empty.
#[derive(Debug, Clone, Default)]
pub struct Producer {
    by_token: BTreeMap<Arc<[u8]>, Id>,
    by_age: BTreeSet<(Id, Arc<[u8]>)>,
}

impl Producer {
    /// Returns the ID of the entry that `token` added.
    #[must_use]
    pub fn get(&self, token: &[u8]) -> Option<Id> {
        self.by_token.get(token).copied()
    }

    /// Iterates over the tokens, oldest first.
    pub fn tokens(&self) -> impl ExactSizeIterator<Item = (&[u8], Id)> {
        self.by_age.iter().map(|(id, token)| (&**token, *id))
    }

    pub(super) fn tokens_from(&self, token: &[u8]) -> impl Iterator<Item = (&[u8], Id)> + use<'_> {
        let rest = self.by_token.range::<[u8], _>((Bound::Included(token), Bound::Unbounded));
        rest.map(|(token, id)| (&**token, *id))
    }

    fn oldest(&self) -> Option<Id> {
        self.by_age.first().map(|(id, _)| *id)
    }
}

/// The producers that have used idempotent XADD on a stream, with their tokens.
#[derive(Debug, Clone)]
pub struct Producers {
    pub idempotency: Idempotency,
    by_name: BTreeMap<Arc<[u8]>, Producer>,
    /// The producers, ordered by the ID of their oldest token.
    by_age: BTreeSet<(Id, Arc<[u8]>)>,
    bytes: usize,
}

impl Producers {
    pub(super) const fn new(idempotency: Idempotency) -> Self {
        Self { idempotency, by_name: BTreeMap::new(), by_age: BTreeSet::new(), bytes: 0 }
    }

    /// Returns whether there are no tokens, and the settings and counters have their defaults.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.idempotency == Idempotency::DEFAULT && self.by_name.is_empty()
    }

    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&Producer> {
        self.by_name.get(name)
    }

    /// Iterates over the producers from `name` on.
    pub fn from(&self, name: &[u8]) -> impl Iterator<Item = (&[u8], &Producer)> + use<'_> {
        let rest = self.by_name.range::<[u8], _>((Bound::Included(name), Bound::Unbounded));
        rest.map(|(name, producer)| (&**name, producer))
    }

    /// Returns the producer name, token and entry ID of the oldest token.
    #[must_use]
    pub fn oldest(&self) -> Option<(&[u8], &[u8], Id)> {
        let (_, name) = self.by_age.first()?;
        let (token, id) = self.get(name)?.tokens().next()?;
        Some((name, token, id))
    }

    pub(super) const fn memory(&self) -> usize {
        size_of::<Self>() + self.bytes
    }

    /// Maps a producer's `token` to `id`, or removes the token if `id` is `None`.
    pub(super) fn set(&mut self, name: &[u8], token: &[u8], id: Option<Id>) {
        let (name, mut producer) =
            self.by_name.remove_entry(name).unwrap_or_else(|| (name.into(), Producer::default()));
        if let Some(oldest) = producer.oldest() {
            self.by_age.remove(&(oldest, Arc::clone(&name)));
            self.bytes -= PRODUCER_BYTES + name.len();
        }
        if let Some((token, old)) = producer.by_token.remove_entry(token) {
            self.bytes -= TOKEN_BYTES + token.len();
            producer.by_age.remove(&(old, token));
        }
        if let Some(id) = id {
            self.bytes += TOKEN_BYTES + token.len();
            let token: Arc<[u8]> = token.into();
            producer.by_age.insert((id, Arc::clone(&token)));
            producer.by_token.insert(token, id);
        }
        if let Some(oldest) = producer.oldest() {
            self.bytes += PRODUCER_BYTES + name.len();
            self.by_age.insert((oldest, Arc::clone(&name)));
            self.by_name.insert(name, producer);
        }
    }
}
