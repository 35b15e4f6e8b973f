//! Holds back a request that only tells a follower of a commit, in case entries follow that can carry the news.
//!
//! Requests to one follower travel one at a time. In a run of changes, a notice after each would double the
//! messages, and the next entry would have to wait for its reply.

use crate::raft::types::TypeConfig;
use openraft::raft::AppendEntriesRequest;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::Sleep;
use tokio_stream::Stream;

/// The longest time for which a notice is held back. The followers' watchers see a change this much later.
const HOLD_MAX: Duration = Duration::from_millis(2);

type Request = AppendEntriesRequest<TypeConfig>;

/// The requests of `input`, without each notice that another request follows within [`HOLD_MAX`].
pub(super) struct MergedNotices<S> {
    /// `None` once it has ended.
    input: Option<S>,
    held: Option<(Request, Pin<Box<Sleep>>)>,
}

impl<S> MergedNotices<S> {
    pub(super) fn new(input: S) -> Self {
        Self { input: Some(input), held: None }
    }

    fn release(&mut self) -> Poll<Option<Request>> {
        Poll::Ready(self.held.take().map(|(notice, _)| notice))
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for MergedNotices<S> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Request>> {
        while let Some(input) = &mut self.input {
            match Pin::new(input).poll_next(context) {
                Poll::Ready(Some(notice)) if notice.entries.is_empty() => {
                    let timer = self.held.take().map(|(_, timer)| timer);
                    self.held =
                        Some((notice, timer.unwrap_or_else(|| Box::pin(tokio::time::sleep(HOLD_MAX)))));
                }
                Poll::Ready(Some(entries)) => {
                    self.held = None;
                    return Poll::Ready(Some(entries));
                }
                // A heartbeat or a probe is alone in its stream, and so is sent at once.
                Poll::Ready(None) => self.input = None,
                Poll::Pending => {
                    let Some((_, timer)) = &mut self.held else { return Poll::Pending };
                    ready!(timer.as_mut().poll(context));
                    break;
                }
            }
        }
        self.release()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::Vote;
    use openraft::testing::{blank_ent, log_id};
    use tokio_stream::StreamExt;

    fn request(committed: u64, entries: &[u64]) -> Request {
        Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: entries.iter().map(|index| blank_ent::<TypeConfig>(1, 1, *index)).collect(),
            leader_commit: Some(log_id::<TypeConfig>(1, 1, committed)),
        }
    }

    /// Returns the commit index of the next request, if one comes within `limit`.
    async fn next_commit(
        requests: &mut (impl Stream<Item = Request> + Unpin),
        limit: Duration,
    ) -> Option<u64> {
        Some(tokio::time::timeout(limit, requests.next()).await.ok()??.leader_commit?.index)
    }

    #[tokio::test(start_paused = true)]
    async fn entries_replace_a_notice_and_the_last_notice_is_sent_after_the_hold() {
        let input = [request(1, &[]), request(2, &[3, 4]), request(3, &[]), request(4, &[])];
        let mut merged = MergedNotices::new(tokio_stream::iter(input).chain(tokio_stream::pending()));
        assert_eq!(next_commit(&mut merged, Duration::ZERO).await, Some(2));
        assert_eq!(next_commit(&mut merged, HOLD_MAX / 2).await, None);
        assert_eq!(next_commit(&mut merged, HOLD_MAX).await, Some(4));
        assert_eq!(next_commit(&mut merged, 100 * HOLD_MAX).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_is_not_held_back() {
        let mut merged = MergedNotices::new(tokio_stream::once(request(7, &[])));
        assert_eq!(next_commit(&mut merged, Duration::ZERO).await, Some(7));
        assert!(merged.next().await.is_none());
    }
}
