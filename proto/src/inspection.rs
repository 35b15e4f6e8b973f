//! Questions of administrators to single data nodes: their limits, and the type of the answer to each.
//! `meta/src/inspection.rs` explains the design.

use crate::access::Role;
use crate::rpc::v1::{self, answer, question};
use std::time::Duration;

/// The longest time for which a question may make a node measure or scan.
pub const WORK_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a meta server waits for an answer, in addition to the measurement that the question asks for.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of questions that a node works on at the same time.
pub const OPEN_QUESTIONS_MAX: usize = 16;

/// Returns how many quarters of each limit on open questions are left for the roles above `role`.
#[must_use]
pub const fn reserved_quarters(role: Role) -> u32 {
    match role {
        Role::Viewer => 2,
        Role::Operator => 1,
        Role::Owner => 0,
    }
}

/// Returns the part of `limit` that is not reserved for higher roles.
#[must_use]
pub const fn unreserved(limit: usize, reserved_quarters: u32) -> usize {
    limit.saturating_sub(limit / 4 * reserved_quarters as usize)
}

/// One kind of question.
pub trait Question: Into<v1::Question> {
    type Answer;

    /// Returns the contents of `answer`, or `None` if it answers another kind of question.
    fn answer_in(answer: answer::About) -> Option<Self::Answer>;
}

/// Each row has a variant of `Question` and `Answer`, its two messages, the lowest role that may ask it, and
/// a description for the error that a lower role gets.
macro_rules! questions {
    ($($variant:ident: $question:ident -> $answer:ident, $role:ident, $what:literal;)+) => {
        $(
            impl From<v1::$question> for v1::Question {
                fn from(question: v1::$question) -> Self {
                    Self { about: Some(question::About::$variant(question)) }
                }
            }

            impl From<v1::$answer> for v1::Answer {
                fn from(answer: v1::$answer) -> Self {
                    Self { about: Some(answer::About::$variant(answer)) }
                }
            }

            impl Question for v1::$question {
                type Answer = v1::$answer;

                fn answer_in(answer: answer::About) -> Option<Self::Answer> {
                    if let answer::About::$variant(answer) = answer { Some(answer) } else { None }
                }
            }
        )+

        /// Returns the lowest role that may ask `question`, and a description of the question.
        #[must_use]
        pub const fn required_role(question: &v1::Question) -> (Role, &'static str) {
            match &question.about {
                $(Some(question::About::$variant(_)) => (Role::$role, $what),)+
                None => (Role::Owner, "an unknown question"),
            }
        }
    };
}

questions! {
    BigKeys: BigKeysQuestion -> BigKeysAnswer, Operator, "listing the largest keys";
    HotKeys: HotKeysQuestion -> HotKeysAnswer, Operator, "listing the busiest keys";
    Commands: CommandsQuestion -> CommandsAnswer, Viewer, "listing slow commands";
    Settings: SettingsQuestion -> SettingsAnswer, Viewer, "reading a node's settings";
    SettingChange: SettingChangeQuestion -> SettingChangeAnswer, Owner, "changing a node's setting";
    SlotLoad: SlotLoadQuestion -> SlotLoadAnswer, Viewer, "measuring the load of slots";
    Index: IndexQuestion -> IndexAnswer, Viewer, "reading the state of a search index";
    Standby: StandbyQuestion -> StandbyAnswer, Viewer, "reading the state of a standby's links";
    Peer: PeerQuestion -> PeerAnswer, Owner, "calling another cluster";
    Restart: RestartQuestion -> RestartAnswer, Viewer, "predicting a node's settings after a restart";
    Login: LoginQuestion -> LoginAnswer, Owner, "logging in to a node's client port";
}

/// Returns how long `question` asks a node to measure, or to wait for another cluster, before it answers. The
/// result is at most [`WORK_TIME_MAX`].
#[must_use]
pub fn measuring_time(question: &v1::Question) -> Duration {
    let millis = match &question.about {
        Some(question::About::HotKeys(asked)) => asked.duration_ms,
        Some(question::About::SlotLoad(asked)) => asked.duration_ms,
        Some(question::About::Peer(_)) => return WORK_TIME_MAX,
        Some(
            question::About::BigKeys(_)
            | question::About::Commands(_)
            | question::About::Settings(_)
            | question::About::SettingChange(_)
            | question::About::Index(_)
            | question::About::Restart(_)
            | question::About::Login(_)
            | question::About::Standby(_),
        )
        | None => 0,
    };
    Duration::from_millis(millis).min(WORK_TIME_MAX)
}

/// Returns the answer with which a node declines a question.
#[must_use]
pub fn declined(why: impl Into<String>) -> v1::Answer {
    v1::Answer { about: Some(answer::About::Refused(why.into())) }
}
