//! Decides when a connection is sent the node's maintenance notifications (`view/notices.rs`): immediately,
//! or just before a reply.
//!
//! Libraries that pool idle connections read a push only with their next reply, and an unread push in the
//! socket harms them: they mistake a closed connection for an open one, and threads of redis-py 8.1 can
//! deadlock when one finds a push before the reply to CLUSTER SLOTS. These libraries get notifications only
//! before replies to data commands. They get SMIGRATING and FAILING_OVER only while they are paused, because
//! the timeout that they apply afterwards would cut a long BLPOP short.
//!
//! node-redis gets no notifications, and follows MOVED instead. On SMIGRATED, its version 6.4 fails every
//! command that is still waiting on the source five seconds later, whatever its slot, and raises an error if
//! it knows the destination as a replica.

use crate::commands::framework::Flags;
use crate::commands::framework::lookup::Command;
use crate::core::NodeCore;
use capstan_node_engine::view::notices::{Board, NoticeCursor};
use capstan_node_resp::{Reply, Resp};
use capstan_proto::env::{BootInstant, Clock};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Name prefixes of the client libraries that pool idle connections.
const POOLING_LIBRARIES: [&str; 3] = ["redis-py", "go-redis", "jedis"];
/// Name prefixes of the client libraries that any notification would harm.
const EXCLUDED_LIBRARIES: [&str; 1] = ["node-redis"];
/// How long pushes to an idle client are delayed in case it still sends its library's name, which decides
/// when it may be notified. Libraries enable notifications before they send their name.
const LIBRARY_NAME_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of times that a client is notified while it sends no command. Such a client may not be
/// reading its socket, so further notifications wait for its next command.
const UNANSWERED_MAX: u32 = 128;

/// When a client may be sent notifications.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NotifyWhen {
    /// At any time. Pushes to an idle client wait until `from`, because the client may still name a library
    /// that needs one of the other variants.
    Always {
        from: BootInstant,
    },
    /// Only just before a reply.
    BeforeReplies,
    Never,
}

/// The state of a connection that has enabled maintenance notifications.
pub struct NoticeSubscription {
    clock: Arc<dyn Clock>,
    board: watch::Receiver<Board>,
    sent: NoticeCursor,
    when: NotifyWhen,
    unanswered: u32,
    /// Whether the replies to the pipeline that enabled notifications have yet to be sent.
    is_new: bool,
}

impl std::fmt::Debug for NoticeSubscription {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NoticeSubscription").field("when", &self.when).finish_non_exhaustive()
    }
}

impl NoticeSubscription {
    /// Subscribes to notifications. The client is also notified of migrations and failovers that are already
    /// in progress.
    pub(crate) fn new(core: &NodeCore, is_tls: bool) -> Self {
        let mut board = core.control.notices.subscribe();
        board.mark_changed();
        let mut sent = board.borrow().new_cursor();
        sent.is_tls = is_tls;
        let reads = NotifyWhen::Always { from: core.now().after(LIBRARY_NAME_WAIT) };
        Self {
            clock: Arc::clone(&core.engine.env.clock),
            board,
            sent,
            when: reads,
            unanswered: 0,
            is_new: true,
        }
    }

    /// Sets when this connection may be sent maintenance notifications, which depends on its client library.
    /// `name` is that library's name; an empty one changes nothing.
    pub(crate) fn set_library(&mut self, name: &str) {
        if EXCLUDED_LIBRARIES.iter().any(|spared| name.starts_with(spared)) {
            self.when = NotifyWhen::Never;
        } else if POOLING_LIBRARIES.iter().any(|pooling| name.starts_with(pooling)) {
            self.when = NotifyWhen::BeforeReplies;
        } else if !name.is_empty() {
            self.when = NotifyWhen::Always { from: BootInstant::default() };
        }
    }

    /// Waits until there may be new notifications for an idle client, and returns them as encoded pushes.
    /// Cancel safe.
    pub(crate) async fn idle_pushes(&mut self) -> Vec<u8> {
        let NotifyWhen::Always { from } = self.when else { return std::future::pending().await };
        if self.unanswered >= UNANSWERED_MAX || self.board.changed().await.is_err() {
            return std::future::pending().await;
        }
        let now = self.clock.boot();
        if now < from {
            self.board.mark_changed();
            tokio::time::sleep(from.since(now)).await;
        }
        self.unanswered += 1;
        self.pushes(false)
    }

    /// Returns the pushes to send before the replies to a pipeline, if any. `last_command` is the pipeline's
    /// last command, and `is_held` is true if the client is about to wait for a pause.
    pub(crate) fn pushes_before_replies(
        &mut self,
        last_command: Option<Command>,
        is_held: bool,
    ) -> Option<Vec<u8>> {
        self.unanswered = 0;
        // Send nothing before the replies to the pipeline that enabled notifications. They may include the
        // reply to HELLO 3, which no push may precede.
        if std::mem::take(&mut self.is_new) || self.when == NotifyWhen::Never {
            return None;
        }
        if !is_held && !self.board.has_changed().ok()? {
            return None;
        }
        let last = last_command?;
        last.spec.flags.intersects(Flags::READONLY.union(Flags::WRITE)).then(|| self.pushes(is_held))
    }

    fn pushes(&mut self, is_held: bool) -> Vec<u8> {
        let (board, mut out) = (self.board.borrow_and_update(), Reply::over(Vec::new(), Resp::Three));
        board.write_ends(&mut self.sent, &mut out);
        if self.when != NotifyWhen::BeforeReplies || is_held {
            board.write_starts(&mut self.sent, &mut out);
        }
        out.into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::test_harness::TestNode;
    use capstan_node_engine::view::samples::{arrived, moving};
    use capstan_node_engine::view::samples::{cluster, seen_by};

    fn listening(library: &str) -> (Arc<NodeCore>, NoticeSubscription) {
        let core = Arc::clone(&TestNode::new().core);
        let mut listening = NoticeSubscription::new(&core, false);
        listening.set_library(library);
        assert_eq!(ahead(&mut listening, b"client", false), "");
        (core, listening)
    }

    fn ahead(listening: &mut NoticeSubscription, command: &[u8], is_held: bool) -> String {
        let command = crate::commands::table().command(command);
        String::from_utf8_lossy(&listening.pushes_before_replies(command, is_held).unwrap_or_default())
            .into_owned()
    }

    async fn is_notified(listening: &mut NoticeSubscription) -> bool {
        let unasked = tokio::task::unconstrained(listening.idle_pushes());
        tokio::time::timeout(Duration::ZERO, unasked).await.is_ok()
    }

    #[tokio::test]
    async fn pool_gets_start_notice_while_paused_and_end_notice_with_a_data_reply() {
        let (core, mut pool) = listening("go-redis(,go1.26)");
        let [before, during, after] = [cluster(), moving(1), arrived()].map(|state| seen_by(1, state));
        core.control.notices.send_if_modified(|board| board.follow(&before, &during));
        assert_eq!(ahead(&mut pool, b"blpop", false), "");
        assert!(ahead(&mut pool, b"get", true).contains("SMIGRATING"));
        core.control.notices.send_if_modified(|board| board.follow(&during, &after));
        assert!(!is_notified(&mut pool).await);
        assert_eq!(ahead(&mut pool, b"cluster", false), "");
        assert!(ahead(&mut pool, b"get", false).contains("SMIGRATED"));
    }

    #[tokio::test]
    async fn node_redis_gets_no_notifications() {
        let (core, mut spared) = listening("node-redis(tag)");
        let [before, during, after] = [cluster(), moving(1), arrived()].map(|state| seen_by(1, state));
        for (from, to) in [(&before, &during), (&during, &after)] {
            core.control.notices.send_if_modified(|board| board.follow(from, to));
            assert!(!is_notified(&mut spared).await);
            assert_eq!(ahead(&mut spared, b"get", true), "");
        }
    }

    #[tokio::test]
    async fn pushes_do_not_pile_up_for_an_idle_client() {
        let (core, mut silent) = listening("Lettuce");
        let [before, after] = [cluster(), arrived()].map(|state| seen_by(1, state));
        for told in 0..=UNANSWERED_MAX {
            core.control.notices.send_if_modified(|board| board.follow(&before, &after));
            assert_eq!(is_notified(&mut silent).await, told < UNANSWERED_MAX);
        }
        ahead(&mut silent, b"ping", false);
        assert!(is_notified(&mut silent).await);
    }
}
