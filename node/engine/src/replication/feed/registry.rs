//! The running feeds of a node, for INFO and for the limit on their number, and the followers that could not
//! load their last file.

use crate::persistence::dump::{Format, NotLoadable};
use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Each feed copies all data and translates the whole log, so their number is limited.
pub(super) const FEEDS_MAX: usize = 16;
/// How long a follower is refused after a file that it could not load. A Redis replica reconnects at once when
/// a transfer breaks, and each attempt begins a snapshot.
const REFUSAL_DURATION: Duration = Duration::from_secs(10);

/// How far a feed has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeedFacts {
    /// The client's IP address, and the port on which it says that it listens.
    pub address: SocketAddr,
    /// Whether the client has loaded the RDB file.
    pub is_online: bool,
    /// The newest batch whose commands were sent.
    pub batch: u64,
    /// The bytes of commands that were sent, and that the client has not acknowledged.
    pub unacknowledged_bytes: u64,
}

/// A feed's entry in [`Feeds`], which lasts until this is dropped.
pub type Progress = Arc<Mutex<FeedFacts>>;

/// The running feeds.
#[derive(Debug, Default)]
pub struct Feeds {
    running: Mutex<Vec<Weak<Mutex<FeedFacts>>>>,
    /// The latest refusals, at most [`FEEDS_MAX`].
    refusals: Mutex<VecDeque<Refusal>>,
}

#[derive(Debug)]
struct Refusal {
    follower: (SocketAddr, Format),
    reason: NotLoadable,
    until: BootInstant,
}

impl Feeds {
    /// Records that the follower with this address and format cannot load the node's data. A client that
    /// states no port cannot be told from others, and is not recorded.
    pub fn refuse_for_a_while(&self, follower: (SocketAddr, Format), reason: NotLoadable, now: BootInstant) {
        if follower.0.port() != 0 {
            let mut refusals = self.refusals.lock();
            refusals.push_front(Refusal { follower, reason, until: now.after(REFUSAL_DURATION) });
            refusals.truncate(FEEDS_MAX);
        }
    }

    /// Fails if the follower with this address and format was recently refused.
    pub fn check_not_refused(
        &self,
        follower: (SocketAddr, Format),
        now: BootInstant,
    ) -> Result<(), NotLoadable> {
        let refusals = self.refusals.lock();
        let refusal = refusals.iter().find(|refusal| refusal.follower == follower && now < refusal.until);
        refusal.map_or(Ok(()), |refusal| Err(refusal.reason))
    }

    /// Adds a feed, or returns `None` if there are too many.
    #[must_use]
    pub fn add(&self, address: SocketAddr) -> Option<Progress> {
        let mut all = self.running.lock();
        all.retain(|feed| feed.strong_count() > 0);
        (all.len() < FEEDS_MAX).then(|| {
            let progress = Arc::new(Mutex::new(FeedFacts {
                address,
                is_online: false,
                batch: 0,
                unacknowledged_bytes: 0,
            }));
            all.push(Arc::downgrade(&progress));
            progress
        })
    }

    /// Returns the state of each feed, oldest first.
    #[must_use]
    pub fn facts(&self) -> Vec<FeedFacts> {
        self.running.lock().iter().filter_map(Weak::upgrade).map(|feed| *feed.lock()).collect()
    }
}
