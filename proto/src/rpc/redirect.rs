//! Redirects to the meta leader, and the classification of gRPC errors for retries.
//!
//! This module does no I/O: the caller keeps the list of servers and decides how long to retry.

use tonic::{Code, Status};

/// The metadata key in which a follower returns the leader's address, as HOST:PORT.
const LEADER_KEY: &str = "x-leader";

/// Returns the error with which a non-leader declines a request without executing it. The error names the
/// leader if it is known; otherwise the client tries the next server.
#[must_use]
pub fn not_leader(leader: Option<&str>) -> Status {
    let Some((address, value)) = leader.and_then(|address| Some((address, address.parse().ok()?))) else {
        return Status::unavailable("this meta server is not the leader and knows of none");
    };
    let mut status =
        Status::failed_precondition(format!("this meta server is not the leader: ask {address}"));
    status.metadata_mut().insert(LEADER_KEY, value);
    status
}

/// Returns the leader's address if `status` is a redirect.
#[must_use]
pub fn leader(status: &Status) -> Option<&str> {
    let address = status.metadata().get(LEADER_KEY)?.to_str().ok()?;
    (!address.is_empty()).then_some(address)
}

/// Returns whether the error means only that this server did not answer, so that another one should be tried.
/// The request may still have been executed, because a connection can break after the request was sent.
#[must_use]
pub fn try_the_next(status: &Status) -> bool {
    match status.code() {
        Code::Unknown | Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded => true,
        Code::Ok
        | Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::ResourceExhausted
        | Code::FailedPrecondition
        | Code::Aborted
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::Internal
        | Code::DataLoss
        | Code::Unauthenticated => false,
    }
}

/// Returns whether the connection or its handshake failed, so that the request was never sent.
#[must_use]
pub fn never_sent(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<tonic::ConnectError>())
}

/// Returns whether the error came from the server rather than from the connection.
#[must_use]
pub fn answered(status: &Status) -> bool {
    causes(status).next().is_none()
}

/// Returns the innermost cause of an error, which is more useful than "transport error".
#[must_use]
pub fn reason(status: &Status) -> String {
    causes(status).last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |error| error.source())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Secret;
    use crate::env::Env;
    use crate::rpc::{transport, v1};

    #[test]
    fn a_follower_names_the_leader_and_without_one_the_next_server_is_tried() {
        assert_eq!(leader(&not_leader(Some("127.0.0.1:7051"))), Some("127.0.0.1:7051"));
        assert!(!try_the_next(&not_leader(Some("127.0.0.1:7051"))));
        assert!(leader(&not_leader(None)).is_none() && try_the_next(&not_leader(None)));
        assert!(try_the_next(&not_leader(Some("not\nASCII"))));
    }

    #[tokio::test]
    async fn a_request_to_a_server_that_is_not_there_was_never_sent() {
        let nobody = std::net::TcpListener::bind("127.0.0.1:0").expect("loopback");
        let address = nobody.local_addr().expect("bound").to_string();
        drop(nobody);
        let channel = transport::channel(&Env::real(), &Secret::NONE, &address).expect("an address");
        let mut admin = v1::admin_client::AdminClient::new(channel);
        let status = admin.members(v1::MembersRequest {}).await.expect_err("nobody listens");
        assert!(try_the_next(&status) && never_sent(&status) && !answered(&status), "{status:?}");
        assert!(reason(&status).contains("refused"), "{}", reason(&status));
    }
}
