//! How far a replica has applied its primary's log. The log itself ends later while a batch is being applied.

use capstan_proto::ids::Position;
use tokio::sync::watch;

/// The position of the newest received batch whose effects clients can read.
#[derive(Debug, Default)]
pub struct Applied(watch::Sender<Position>);

impl Applied {
    /// Records that the data is complete up to `position`.
    pub fn set(&self, position: Position) {
        self.0.send_replace(position);
    }

    /// Returns whether the batch at `position` is applied. So is every batch of an earlier epoch, unless a
    /// failover has lost it.
    #[must_use]
    pub fn has_reached(&self, position: Position) -> bool {
        *self.0.borrow() >= position
    }

    /// Waits until [`Self::has_reached`] is true.
    pub async fn until_reached(&self, position: Position) {
        // The channel cannot close, because `self` is its sender.
        let _ = self.0.subscribe().wait_for(|applied| *applied >= position).await;
    }
}
