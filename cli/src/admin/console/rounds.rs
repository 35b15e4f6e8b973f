//! Keeps the nodes' answers for live pages, and decides when the nodes are asked again.
//!
//! A live page is rendered every second, and a node that has just died delays its answer for seconds. So a
//! task asks in the background, and the page shows the answers that have arrived. Users of one role share a
//! round, so more users cause no more questions. Roles never share one, because the meta servers remove from
//! an answer what the asking role may not see.

use capstan_proto::access::Role;
use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The minimum time between two rounds on one subject is the larger of these two.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
const INTERVAL_PER_NODE: Duration = Duration::from_millis(50);
/// A round is forgotten this long after the next one was due.
const OVERDUE_MAX: Duration = Duration::from_secs(25);
/// The maximum number of rounds of one kind and role. Beyond that, a page gets no answers until one of them is due.
const ROUNDS_MAX: usize = 64;

/// The latest round of questions on one subject for one role.
struct Round<S, A> {
    role: Role,
    subject: S,
    /// When the next round may begin.
    due: BootInstant,
    answers: watch::Receiver<A>,
    task: JoinHandle<()>,
}

impl<S, A> Round<S, A> {
    fn is_due(&self, now: BootInstant) -> bool {
        self.task.is_finished() && now >= self.due
    }
}

impl<S, A> Drop for Round<S, A> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The rounds of one kind of page, oldest first. `S` is what the nodes are asked about, and `A` their
/// answers.
pub(super) struct Rounds<S, A>(Mutex<Vec<Round<S, A>>>);

impl<S, A> Default for Rounds<S, A> {
    fn default() -> Self {
        Self(Mutex::new(Vec::new()))
    }
}

/// The answers for one page, which may still be arriving.
pub(super) struct Arriving<A> {
    answers: watch::Receiver<A>,
    /// Whether the page has begun a round that has no earlier answers to show.
    is_first: bool,
}

impl<S: PartialEq, A: Clone + Default> Rounds<S, A> {
    /// Returns the answers on `subject` for `role`. If a round is due, spawns the future that `ask` returns.
    /// That future asks `node_count` nodes, and updates the answers of the previous round.
    pub(super) fn current<F: Future<Output = ()> + 'static>(
        &self,
        role: Role,
        subject: S,
        node_count: usize,
        now: BootInstant,
        ask: impl FnOnce(watch::Sender<A>) -> F,
    ) -> Arriving<A> {
        let mut rounds = self.0.lock();
        rounds.retain(|round| now.since(round.due) < OVERDUE_MAX);
        let earlier = match rounds.iter().position(|round| round.role == role && round.subject == subject) {
            Some(at) if !rounds[at].is_due(now) => {
                return Arriving { answers: rounds[at].answers.clone(), is_first: false };
            }
            Some(at) => Some(rounds.remove(at)),
            None => None,
        };
        let known = earlier.as_ref().map(|round| A::clone(&round.answers.borrow()));
        let (sender, answers) = watch::channel(known.unwrap_or_default());
        let has_room =
            |rounds: &[Round<_, _>]| rounds.iter().filter(|round| round.role == role).count() < ROUNDS_MAX;
        if !has_room(&rounds) {
            rounds.retain(|round| !round.is_due(now));
        }
        if has_room(&rounds) {
            let due = now.after(INTERVAL_MIN.max(INTERVAL_PER_NODE.saturating_mul(node_count as u32)));
            let task = tokio::task::spawn_local(ask(sender));
            rounds.push(Round { role, subject, due, answers: answers.clone(), task });
        }
        Arriving { answers, is_first: earlier.is_none() }
    }
}

impl<A: Clone> Arriving<A> {
    /// Returns the answers so far. The page that has begun the first round waits up to `timeout` for its end.
    pub(super) async fn wait(mut self, timeout: Duration) -> A {
        if self.is_first {
            // The task drops the sender when it ends.
            let ended = async { while self.answers.changed().await.is_ok() {} };
            let _ = tokio::time::timeout(timeout, ended).await;
        }
        A::clone(&self.answers.borrow())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use tokio::task::LocalSet;

    const LONG: Duration = Duration::from_secs(60);

    fn at(seconds: u64) -> BootInstant {
        BootInstant::default().after(Duration::from_secs(seconds))
    }

    /// Rounds whose answer is the number of rounds that have begun.
    #[derive(Default)]
    struct Counted {
        rounds: Rounds<usize, u32>,
        begun: Cell<u32>,
    }

    impl Counted {
        /// Returns the answer that a page shows, and then lets the round end.
        async fn show(&self, role: Role, subject: usize, node_count: usize, seconds: u64) -> u32 {
            let ask = |sender: watch::Sender<u32>| {
                self.begun.set(self.begun.get() + 1);
                let number = self.begun.get();
                async move { sender.send_modify(|answer| *answer = number) }
            };
            let shown = self.rounds.current(role, subject, node_count, at(seconds), ask).wait(LONG).await;
            while self.rounds.0.lock().iter().any(|round| !round.task.is_finished()) {
                tokio::task::yield_now().await;
            }
            shown
        }
    }

    #[tokio::test]
    async fn answers_are_shared_within_a_role_and_never_between_roles() {
        let test = async {
            let counted = Counted::default();
            for (role, subject, expected) in
                [(Role::Operator, 0, 1), (Role::Viewer, 0, 2), (Role::Operator, 0, 1), (Role::Viewer, 1, 3)]
            {
                assert_eq!(counted.show(role, subject, 6, 0).await, expected);
            }
        };
        LocalSet::new().run_until(test).await;
    }

    #[tokio::test]
    async fn more_nodes_are_asked_less_often_and_old_answers_are_not_shown() {
        let test = async {
            for (node_count, due) in [(6, 5), (1000, 50)] {
                let counted = Counted::default();
                // The page that begins the second round still shows the first.
                for (seconds, shown, begun) in
                    [(0, 1, 1), (due - 1, 1, 1), (due, 1, 2), (due, 2, 2), (900, 3, 3)]
                {
                    assert_eq!(counted.show(Role::Viewer, 0, node_count, seconds).await, shown);
                    assert_eq!(counted.begun.get(), begun, "{node_count} nodes after {seconds} s");
                }
            }
        };
        LocalSet::new().run_until(test).await;
    }

    #[tokio::test]
    async fn page_beyond_the_limit_asks_only_when_another_round_is_due() {
        let test = async {
            let counted = Counted::default();
            for subject in 0..ROUNDS_MAX {
                counted.show(Role::Viewer, subject, 6, 0).await;
            }
            assert_eq!(counted.show(Role::Viewer, ROUNDS_MAX, 6, 4).await, 0);
            assert_eq!(counted.show(Role::Operator, 0, 6, 4).await as usize, ROUNDS_MAX + 1);
            assert_eq!(counted.show(Role::Viewer, ROUNDS_MAX, 6, 5).await as usize, ROUNDS_MAX + 2);
        };
        LocalSet::new().run_until(test).await;
    }

    #[tokio::test]
    async fn round_that_hangs_is_not_joined_by_another_until_it_is_given_up() {
        let test = async {
            let rounds = Rounds::<(), u32>::default();
            let begins = |seconds| {
                let mut has_begun = false;
                rounds.current(Role::Viewer, (), 6, at(seconds), |_| {
                    has_begun = true;
                    std::future::pending::<()>()
                });
                has_begun
            };
            assert_eq!([0, 29, 30].map(begins), [true, false, true]);
        };
        LocalSet::new().run_until(test).await;
    }
}
