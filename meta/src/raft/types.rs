//! openraft's type configuration and async runtime.
//!
//! The runtime takes its randomness from `Env`, so that a simulation seed reproduces an election.

use crate::state::{Command, Outcome};
use capstan_proto::env::Random;
use openraft::{AsyncRuntime, TokioRuntime};
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::fmt;
use std::io::Cursor;
use std::time::Duration;

openraft::declare_raft_types!(
    /// openraft's type parameters.
    pub TypeConfig:
        D = Command,
        R = Reply,
        NodeId = u64,
        Node = MetaNode,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = MetaRuntime
);

pub type Raft = openraft::Raft<TypeConfig>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(super) type Entry = openraft::Entry<TypeConfig>;
pub(super) type Vote = openraft::Vote<u64>;
pub(super) type StorageError = openraft::StorageError<u64>;
pub(super) type SnapshotMeta = openraft::SnapshotMeta<u64, MetaNode>;
pub(super) type StoredMembership = openraft::StoredMembership<u64, MetaNode>;

/// A random token that identifies a meta server's data directory. A server that lost its directory gets a new
/// token, so it is not mistaken for the member whose votes and log it no longer has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct StoreToken(pub [u8; 16]);

impl StoreToken {
    /// Generates a random token.
    #[must_use]
    pub fn generate(random: &dyn Random) -> Self {
        let mut token = [0; 16];
        random.fill(&mut token);
        Self(token)
    }
}

impl fmt::Display for StoreToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for StoreToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A member of the group, as the Raft membership records it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MetaNode {
    /// The member's address, as HOST:PORT.
    pub address: String,
    /// The token of the member's data directory.
    pub store: StoreToken,
}

impl fmt::Display for MetaNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

/// The result of applying a log entry, which is returned to its proposer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The entry was internal to Raft: a blank entry or a membership change.
    Nothing,
    /// The entry was a command.
    Applied {
        outcome: Outcome,
        /// The command had already been applied under the same request id.
        repeated: bool,
        /// For a `Body::Batch`, whether each of its commands had already been applied.
        members_repeated: Vec<bool>,
    },
}

/// The tokio runtime, with random numbers seeded from `Env`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct MetaRuntime;

thread_local! {
    static CHANCE: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// Seeds the random numbers that openraft draws on this thread. openraft draws only once, at startup, for an
/// election timer that `election` replaces. So a thread that was never seeded does no harm.
pub(super) fn seed_rng(seed: u64) {
    CHANCE.with_borrow_mut(|chance| *chance = Some(SmallRng::seed_from_u64(seed)));
}

/// The thread-local random number generator that [`seed_rng`] seeds.
#[derive(Debug)]
pub struct SeededRng;

impl RngCore for SeededRng {
    fn next_u32(&mut self) -> u32 {
        (self.next_u64() >> 32) as u32
    }

    fn next_u64(&mut self) -> u64 {
        CHANCE.with_borrow_mut(|chance| chance.get_or_insert_with(|| SmallRng::seed_from_u64(0)).next_u64())
    }

    fn fill_bytes(&mut self, dest: &mut [u8]) {
        rand_core_fill(self, dest);
    }

    fn try_fill_bytes(&mut self, dest: &mut [u8]) -> Result<(), rand::Error> {
        self.fill_bytes(dest);
        Ok(())
    }
}

fn rand_core_fill(chance: &mut SeededRng, dest: &mut [u8]) {
    for chunk in dest.chunks_mut(8) {
        chunk.copy_from_slice(&chance.next_u64().to_le_bytes()[..chunk.len()]);
    }
}

impl AsyncRuntime for MetaRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: openraft::OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + openraft::OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SeededRng;
    type OneshotSender<T: openraft::OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;
    type OneshotReceiver<T: openraft::OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + openraft::OptionalSend + 'static,
        T::Output: openraft::OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + openraft::OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + openraft::OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SeededRng
    }

    fn oneshot<T>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>)
    where
        T: openraft::OptionalSend,
    {
        TokioRuntime::oneshot()
    }
}
