//! The standard gRPC health service. A server reports `SERVING` while it is in a group that has a leader,
//! unless it is that leader and has stalled.

use crate::host::Host;
use capstan_proto::rpc::v1::{admin_server, watch_server};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_server};

/// The service name for which only the leader reports `SERVING`. Intended for load balancers.
const LEADER: &str = "leader";
/// How often a watched status is checked for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct HealthService(pub(crate) Arc<Host>);

fn status(host: &Host, service: &str) -> ServingStatus {
    let member = host.in_group().ok().filter(|member| member.controller.stall().is_none());
    let raft = member.map(|member| &member.raft).filter(|_| !*host.stopping().borrow());
    let is_serving = match service {
        LEADER => raft.is_some_and(|raft| raft.leads().is_some()),
        "" | admin_server::SERVICE_NAME | watch_server::SERVICE_NAME => {
            raft.is_some_and(|raft| raft.leader_now().0.is_some())
        }
        _ => return ServingStatus::ServiceUnknown,
    };
    if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing }
}

#[tonic::async_trait]
impl health_server::Health for HealthService {
    type WatchStream = ReceiverStream<Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let status = status(&self.0, &request.get_ref().service);
        if status == ServingStatus::ServiceUnknown {
            return Err(Status::not_found("no such service: ask for the empty name, or for leader"));
        }
        Ok(Response::new(HealthCheckResponse { status: status.into() }))
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (host, service) = (Arc::clone(&self.0), request.into_inner().service);
        let (changes, stream) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut told = None;
            while !changes.is_closed() {
                let (is_last, now) = (*host.stopping().borrow(), status(&host, &service));
                if told != Some(now)
                    && changes.try_send(Ok(HealthCheckResponse { status: now.into() })).is_ok()
                {
                    told = Some(now);
                }
                if is_last {
                    return;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
