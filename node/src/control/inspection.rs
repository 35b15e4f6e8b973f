//! Takes administrators' questions from the meta server that this node watches, and returns the answers.
//! `server/inspection/` works them out on the worker threads, so that no question delays a heartbeat.

use super::incarnation::IncarnationContext;
use bytes::Bytes;
use capstan_proto::inspection::{ANSWER_TIMEOUT, OPEN_QUESTIONS_MAX, declined, unreserved};
use capstan_proto::rpc::transport::MESSAGE_MAX;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::inspection_client::InspectionClient;
use capstan_proto::usage::SAMPLE_INTERVAL;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tonic::Status;
use tonic::transport::Channel;

/// How often the node checks whether its watch has moved to another server, and the delay after a failure.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A question, and where its answer goes.
pub(crate) struct AskedQuestion {
    pub(crate) question: v1::Question,
    /// The administrator who asks.
    pub(crate) author: String,
    pub(crate) answer: oneshot::Sender<v1::Answer>,
}

/// The queue of questions from the control thread to the worker threads.
pub(crate) struct Questions {
    sender: mpsc::Sender<AskedQuestion>,
    receiver: parking_lot::Mutex<Option<mpsc::Receiver<AskedQuestion>>>,
}

impl Default for Questions {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(OPEN_QUESTIONS_MAX);
        Self { sender, receiver: Some(receiver).into() }
    }
}

impl Questions {
    /// Returns the receiving end to the first caller.
    pub(crate) fn take_receiver(&self) -> Option<mpsc::Receiver<AskedQuestion>> {
        self.receiver.lock().take()
    }
}

/// Takes questions until the incarnation ends.
pub(super) async fn run(incarnation: Arc<IncarnationContext>) {
    let mut answering = JoinSet::new();
    loop {
        let mut delay = CHECK_INTERVAL;
        if let Ok((address, channel)) = incarnation.watch_group.pick() {
            let server = InspectionClient::new(channel).max_encoding_message_size(MESSAGE_MAX);
            tokio::select! {
                biased;
                () = until_watch_leaves(&incarnation, &address) => continue,
                ended = take_questions(&incarnation, server, &mut answering) => if let Err(status) = ended {
                    tracing::debug!(%status, address, "cannot take questions from this meta server");
                    if status.code() == tonic::Code::Unimplemented {
                        delay = SAMPLE_INTERVAL;
                    }
                },
            }
        }
        tokio::time::sleep(delay).await;
    }
}

async fn until_watch_leaves(incarnation: &IncarnationContext, address: &str) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if !incarnation.watch_group.pick().is_ok_and(|(watched, _)| watched == address) {
            return;
        }
    }
}

/// Starts a task in `answering` for each question from `server`, until the stream ends.
async fn take_questions(
    incarnation: &IncarnationContext,
    mut server: InspectionClient<Channel>,
    answering: &mut JoinSet<()>,
) -> Result<(), Status> {
    let request = v1::QuestionsRequest { node: Bytes::copy_from_slice(&incarnation.node.0) };
    let mut questions = server.questions(request).await?.into_inner();
    while let Some(numbered) = questions.message().await? {
        while answering.try_join_next().is_some() {}
        if incarnation.is_ahead() {
            let ahead = declined("it has seen changes that the meta group lacks: see `capstan check`");
            reply(&mut server, numbered.number, ahead).await;
        } else if answering.len() >= unreserved(OPEN_QUESTIONS_MAX, numbered.reserved_quarters) {
            let busy = declined("it is working on too many other questions: try again later");
            reply(&mut server, numbered.number, busy).await;
        } else {
            answering.spawn(answer(incarnation.core.questions.sender.clone(), server.clone(), numbered));
        }
    }
    Ok(())
}

async fn answer(
    workers: mpsc::Sender<AskedQuestion>,
    mut server: InspectionClient<Channel>,
    v1::NumberedQuestion { number, question, author, .. }: v1::NumberedQuestion,
) {
    let (answer, answered) = oneshot::channel();
    // A failure drops `answer`.
    let _ = workers.send(AskedQuestion { question: question.unwrap_or_default(), author, answer }).await;
    reply(&mut server, number, answered.await.unwrap_or_else(|_| declined("it is stopping"))).await;
}

/// Sends an answer once. If it is lost, the meta server tells the administrator so.
async fn reply(server: &mut InspectionClient<Channel>, number: u64, answer: v1::Answer) {
    let sending = server.reply(v1::NumberedAnswer { number, answer: Some(answer) });
    if let Ok(Err(status)) = tokio::time::timeout(ANSWER_TIMEOUT, sending).await {
        tracing::debug!(%status, "the answer to a question was not taken");
    }
}
