//! Answers administrators' questions about this node, which `control/inspection.rs` receives. There is one
//! file for each kind of question. `meta/src/inspection.rs` explains the design.
//!
//! The answers are worked out on the worker threads, so they must not block or hold a lane for long.

mod big_keys;
mod commands;
mod hot_keys;
mod index;
mod login;
mod other_load;
mod restart;
pub(super) mod settings;
mod slot_load;

use crate::control::inspection::AskedQuestion;
use crate::control::standby;
use crate::core::NodeCore;
use capstan_proto::inspection::{ANSWER_TIMEOUT, declined, measuring_time};
use capstan_proto::rpc::v1::{self, question::About};
use std::sync::Arc;
use tokio::task::JoinSet;

/// Answers questions until the node stops. The control thread limits how many are open.
pub(super) async fn run(core: Arc<NodeCore>) {
    let mut answering = JoinSet::new();
    if let Some(mut questions) = core.control.questions.take_receiver() {
        while let Some(asked) = questions.recv().await {
            while answering.try_join_next().is_some() {}
            answering.spawn(answer_in_time(Arc::clone(&core), asked));
        }
    }
    std::future::pending().await
}

/// Gives up on a question once the meta server no longer waits for its answer.
async fn answer_in_time(core: Arc<NodeCore>, AskedQuestion { question, author, answer }: AskedQuestion) {
    let timeout = measuring_time(&question) + ANSWER_TIMEOUT;
    let outcome = tokio::time::timeout(timeout, work_out(&core, question, &author)).await;
    let outcome = outcome.unwrap_or_else(|_| Err("it is too busy to answer in time".to_owned()));
    let _ = answer.send(outcome.unwrap_or_else(declined));
}

/// Returns the answer, or why there is none, as a sentence that calls this node "it".
async fn work_out(core: &Arc<NodeCore>, question: v1::Question, author: &str) -> Result<v1::Answer, String> {
    let duration = measuring_time(&question);
    Ok(match question.about.ok_or("it runs an earlier release that does not know this question")? {
        About::BigKeys(asked) => big_keys::scan(core, &asked).await?.into(),
        About::HotKeys(asked) => hot_keys::measure(core, &asked, duration).await?.into(),
        About::Commands(asked) => commands::report(core, &asked).into(),
        About::Settings(asked) => settings::report(core, &asked).into(),
        About::SettingChange(asked) => settings::change(core, &asked, author).await?.into(),
        About::Restart(_) => restart::predict(core).await?.into(),
        About::Login(_) => login::issue_ticket(core, author).into(),
        About::SlotLoad(asked) => slot_load::measure(core, asked, duration).await.into(),
        About::Index(asked) => index::report(core, &asked)?.into(),
        About::Standby(_) => standby::status::answer(&core.control).await.into(),
        About::Peer(asked) => standby::questions::answer(&core.control, asked).await.into(),
    })
}
