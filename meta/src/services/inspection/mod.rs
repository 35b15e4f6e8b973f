//! The Inspection service: checks who asks a data node what, and waits for the answer. [`crate::inspection`]
//! explains the design.

mod redact;

use super::access::Caller;
use crate::host::Host;
use crate::inspection::NotAsked;
use capstan_proto::ids::NodeId;
use capstan_proto::inspection::{ANSWER_TIMEOUT, measuring_time, required_role};
use capstan_proto::rpc::v1;
use std::pin::Pin;
use std::sync::Arc;
use tokio_stream::wrappers::{ReceiverStream, WatchStream};
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status};

pub(crate) struct InspectionService(pub(crate) Arc<Host>);

fn node_in(bytes: &[u8]) -> Result<NodeId, Status> {
    NodeId::from_slice(bytes).map_err(|why| Status::invalid_argument(format!("node: {why}")))
}

#[tonic::async_trait]
impl v1::inspection_server::Inspection for InspectionService {
    type QuestionsStream = Pin<Box<dyn Stream<Item = Result<v1::NumberedQuestion, Status>> + Send>>;

    async fn inspect(
        &self,
        request: Request<v1::InspectRequest>,
    ) -> Result<Response<v1::InspectReply>, Status> {
        let (caller, request) = (Caller::of(&request)?, request.into_inner());
        let node = node_in(&request.node)?;
        let question = request.question.filter(|question| question.about.is_some()).ok_or_else(|| {
            Status::invalid_argument("the question is missing, or this meta server is too old to know it")
        })?;
        let (role, what) = required_role(&question);
        caller.require(role, what)?;
        if matches!(
            question.about,
            Some(v1::question::About::SettingChange(_) | v1::question::About::Login(_))
        ) {
            // A server that is cut off must not refuse a change that another server can pass on.
            if !self.0.inspection.is_connected(node) {
                return Ok(Response::new(v1::InspectReply { answer: None }));
            }
            caller.is_valid_now().await?;
        }
        let timeout = measuring_time(&question) + ANSWER_TIMEOUT;
        let open = match self.0.inspection.ask(node, question, caller.name(), caller.role()) {
            Ok(open) => open,
            Err(NotAsked::NotConnected) => return Ok(Response::new(v1::InspectReply { answer: None })),
            Err(NotAsked::Busy) => {
                return Err(Status::resource_exhausted("too many questions are open: try again later"));
            }
        };
        let mut answer = tokio::time::timeout(timeout, open.answer()).await.map_err(|_| {
            Status::deadline_exceeded(format!("it has not answered within {} s", timeout.as_secs()))
        })?;
        caller.is_valid()?;
        redact::for_role(&mut answer, caller.role());
        Ok(Response::new(v1::InspectReply { answer: Some(answer) }))
    }

    async fn questions(
        &self,
        request: Request<v1::QuestionsRequest>,
    ) -> Result<Response<Self::QuestionsStream>, Status> {
        let node = node_in(&request.get_ref().node)?;
        if !self.0.in_group()?.raft.state().topology().nodes.contains_key(&node) {
            return Err(Status::unavailable("this meta server does not know the node yet"));
        }
        let questions = ReceiverStream::new(self.0.inspection.connect(node)).map(Some);
        // `None` ends the stream: once the node has opened a newer one, or the server stops.
        let stops = WatchStream::new(self.0.stopping()).filter(|stopping| *stopping).map(|_| None);
        let stream = questions.chain(tokio_stream::once(None)).merge(stops).map_while(|next| next.map(Ok));
        Ok(Response::new(Box::pin(stream)))
    }

    async fn reply(
        &self,
        request: Request<v1::NumberedAnswer>,
    ) -> Result<Response<v1::AnswerReceipt>, Status> {
        let v1::NumberedAnswer { number, answer } = request.into_inner();
        self.0.inspection.deliver(number, answer.unwrap_or_default());
        Ok(Response::new(v1::AnswerReceipt {}))
    }
}
