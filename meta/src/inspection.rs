//! Passes administrators' questions to data nodes, and the answers back. This module does no I/O.
//!
//! Usage reports carry the figures that are cheap and always needed. A question asks for anything else, such
//! as a node's largest keys or its settings. Each node keeps a stream of questions open to the meta server
//! that it watches, on the connection of that watch. Nothing enters the Raft log, so questions also work
//! without a quorum. The exception is a change by a token or a certificate, which may have been revoked.
//!
//! The command line and the console could call the nodes themselves. But a client port needs a password,
//! which the console lacks, and a peer port needs the cluster secret, which a user with a token lacks. Both
//! would need a firewall rule from the meta servers to the nodes. With questions, the admin roles apply
//! instead, and an administrator needs only a connection to the meta group to ask any node.
//!
//! Each question is answered within seconds, and leaves no work running on the node. Longer work, such as a
//! scan, is a series of questions with a cursor. So the work stops by itself when the administrator goes
//! away.

use capstan_proto::access::Role;
use capstan_proto::ids::NodeId;
use capstan_proto::inspection::{OPEN_QUESTIONS_MAX, reserved_quarters, unreserved};
use capstan_proto::rpc::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of questions, to all nodes together, whose answers this server waits for.
pub(crate) const WAITING_MAX: usize = 512;

/// The nodes that take questions from this server, and the questions that they have not answered yet.
pub(crate) struct QuestionRouter(Mutex<Routes>);

struct Routes {
    nodes: BTreeMap<NodeId, mpsc::Sender<v1::NumberedQuestion>>,
    waiting: BTreeMap<u64, oneshot::Sender<v1::Answer>>,
    last_number: u64,
}

/// The reason that a question was not passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotAsked {
    NotConnected,
    /// This server or the node has too many open questions.
    Busy,
}

/// A question that was passed on. Dropping it forgets the question.
pub(crate) struct OpenQuestion<'r> {
    router: &'r QuestionRouter,
    number: u64,
    answer: oneshot::Receiver<v1::Answer>,
}

impl QuestionRouter {
    /// `first_number` must differ from the numbers before a restart, so that a late answer matches no
    /// question.
    pub(crate) const fn new(first_number: u64) -> Self {
        Self(Mutex::new(Routes {
            nodes: BTreeMap::new(),
            waiting: BTreeMap::new(),
            last_number: first_number,
        }))
    }

    /// Returns whether `node` takes questions from this server.
    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.0.lock().nodes.get(&node).is_some_and(|sender| !sender.is_closed())
    }

    /// Returns the queue of the questions for `node`, and closes the queue that the node had before.
    pub(crate) fn connect(&self, node: NodeId) -> mpsc::Receiver<v1::NumberedQuestion> {
        let (sender, questions) = mpsc::channel(OPEN_QUESTIONS_MAX);
        let mut routes = self.0.lock();
        routes.nodes.retain(|_, sender| !sender.is_closed());
        routes.nodes.insert(node, sender);
        questions
    }

    /// Queues `question` for `node`. A caller with `role` cannot use up what higher roles need.
    pub(crate) fn ask(
        &self,
        node: NodeId,
        question: v1::Question,
        author: String,
        role: Role,
    ) -> Result<OpenQuestion<'_>, NotAsked> {
        let mut routes = self.0.lock();
        let number = routes.last_number.wrapping_add(1);
        let queue =
            routes.nodes.get(&node).filter(|queue| !queue.is_closed()).ok_or(NotAsked::NotConnected)?;
        let (reserved_quarters, queued) = (reserved_quarters(role), OPEN_QUESTIONS_MAX - queue.capacity());
        if routes.waiting.len() >= unreserved(WAITING_MAX, reserved_quarters)
            || queued >= unreserved(OPEN_QUESTIONS_MAX, reserved_quarters)
        {
            return Err(NotAsked::Busy);
        }
        queue
            .try_send(v1::NumberedQuestion { number, question: Some(question), author, reserved_quarters })
            .map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => NotAsked::Busy,
                mpsc::error::TrySendError::Closed(_) => NotAsked::NotConnected,
            })?;
        let (sender, answer) = oneshot::channel();
        routes.last_number = number;
        routes.waiting.insert(number, sender);
        Ok(OpenQuestion { router: self, number, answer })
    }

    /// Delivers the answer to question `number`, unless nobody waits for it any more.
    pub(crate) fn deliver(&self, number: u64, answer: v1::Answer) {
        let asker = self.0.lock().waiting.remove(&number);
        if let Some(asker) = asker {
            let _ = asker.send(answer);
        }
    }
}

impl OpenQuestion<'_> {
    /// Waits for the answer, which may never come.
    pub(crate) async fn answer(mut self) -> v1::Answer {
        // The sender is dropped only with an answer, or with `self`.
        (&mut self.answer).await.unwrap_or_default()
    }
}

impl Drop for OpenQuestion<'_> {
    fn drop(&mut self) {
        self.router.0.lock().waiting.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::inspection::declined;

    const NODE: NodeId = NodeId([1; 20]);

    fn ask(router: &QuestionRouter, node: NodeId) -> Result<OpenQuestion<'_>, NotAsked> {
        router.ask(node, v1::Question::default(), "ada".to_owned(), Role::Owner)
    }

    #[test]
    fn each_role_leaves_questions_for_the_higher_ones() {
        let router = QuestionRouter::new(0);
        let _questions = router.connect(NODE);
        let admitted = [Role::Viewer, Role::Operator, Role::Owner].map(|role| {
            std::iter::from_fn(|| router.ask(NODE, v1::Question::default(), String::new(), role).ok()).count()
        });
        assert_eq!(admitted, [8, 4, 4]);
    }

    #[tokio::test]
    async fn answers_in_any_order_reach_their_own_questions() {
        let router = QuestionRouter::new(u64::MAX);
        let mut questions = router.connect(NODE);
        let (first, second) = (ask(&router, NODE).unwrap(), ask(&router, NODE).unwrap());
        let numbers = [questions.recv().await.unwrap().number, questions.recv().await.unwrap().number];
        router.deliver(numbers[1], declined("second"));
        router.deliver(numbers[0], declined("first"));
        assert_eq!((first.answer().await, second.answer().await), (declined("first"), declined("second")));
    }

    #[test]
    fn node_is_asked_only_while_its_newest_stream_is_open() {
        let router = QuestionRouter::new(0);
        assert_eq!(ask(&router, NODE).err(), Some(NotAsked::NotConnected));
        let (old, mut new) = (router.connect(NODE), router.connect(NODE));
        drop(old);
        assert!(ask(&router, NODE).is_ok() && new.try_recv().is_ok());
        drop(new);
        assert_eq!(ask(&router, NODE).err(), Some(NotAsked::NotConnected));
    }

    #[test]
    fn open_questions_are_limited_and_abandoned_ones_do_not_count() {
        let router = QuestionRouter::new(0);
        let mut questions = router.connect(NODE);
        let mut open = Vec::from_iter((0..OPEN_QUESTIONS_MAX).map(|_| ask(&router, NODE).unwrap()));
        assert_eq!(ask(&router, NODE).err(), Some(NotAsked::Busy), "the node reads no questions");
        while open.len() < WAITING_MAX {
            questions.try_recv().unwrap();
            open.push(ask(&router, NODE).unwrap());
        }
        questions.try_recv().unwrap();
        assert_eq!(ask(&router, NODE).err(), Some(NotAsked::Busy), "the node answers no questions");
        open.pop();
        assert!(ask(&router, NODE).is_ok());
    }
}
