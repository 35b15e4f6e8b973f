//! One call to one meta server, and the classification of its result.

use super::login_failure::LoginFailure;
use super::{Admin, CALL_TIMEOUT_MIN, Call};
use capstan_proto::rpc::redirect;
use std::time::Duration;
use tonic::Status;

pub(super) const TOO_SLOW: &str = "no answer in time. Check that the meta servers are not frozen or cut off";

/// The result of one call to one server.
pub(super) enum CallResult<T> {
    Reply(T),
    /// The server is not the leader, and redirects to this address.
    Redirect(String),
    /// The server has answered that it cannot serve the request now. A change may still be applied.
    Unavailable(String),
    /// The server gave no reply. `sent` is `true` if the request may have arrived.
    NoReply {
        why: String,
        sent: bool,
    },
    /// The server runs, but has rejected the connection. The request was not sent.
    LoginFailed(LoginFailure),
    Refused(String),
}

/// A connection to one meta server.
pub(super) struct Server {
    /// The gRPC client, or why the server's address is invalid.
    pub(super) admin: Result<Admin, String>,
    /// Whether the client logs in with a cluster secret.
    pub(super) has_secret: bool,
}

impl Server {
    pub(super) async fn call<T>(&self, call: &Call<T>, timeout: Duration) -> CallResult<T> {
        let admin = match self.admin.clone() {
            Ok(admin) => admin,
            Err(why) => return CallResult::Refused(why),
        };
        // Wait long enough for the connection attempt to fail by itself: only then is it certain that nothing
        // was sent.
        match tokio::time::timeout(timeout.max(CALL_TIMEOUT_MIN), call(admin)).await {
            Ok(Ok(response)) => CallResult::Reply(response.into_inner()),
            Ok(Err(status)) => match (LoginFailure::of(&status, self.has_secret), classify_status(&status)) {
                (Some(failure), _) => CallResult::LoginFailed(failure),
                (None, CallResult::NoReply { why, sent: false }) => {
                    CallResult::NoReply { why: with_advice(why), sent: false }
                }
                (None, answer) => answer,
            },
            Err(_) => CallResult::NoReply { why: TOO_SLOW.into(), sent: true },
        }
    }
}

/// Returns the connection error `why`, with advice on what to do about it. A TLS error already has advice.
fn with_advice(why: String) -> String {
    match why.contains("TLS") {
        true => why,
        false => {
            format!("{why}. Check that --meta names running meta servers (default port 7050), not data nodes")
        }
    }
}

/// Classifies an error status as a redirect, a retryable failure or a refusal.
fn classify_status<T>(status: &Status) -> CallResult<T> {
    if let Some(leader) = redirect::leader(status) {
        return CallResult::Redirect(leader.to_owned());
    }
    if redirect::try_the_next(status) {
        let why = redirect::reason(status);
        return match redirect::answered(status) {
            true => CallResult::Unavailable(why),
            false => CallResult::NoReply { why, sent: !redirect::never_sent(status) },
        };
    }
    if status.code() == tonic::Code::Unimplemented && status.message().is_empty() {
        return CallResult::Refused(
            "the meta server runs an earlier release that does not support this request: upgrade it".into(),
        );
    }
    CallResult::Refused(status.message().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_is_followed_and_a_refusal_is_final() {
        let status = redirect::not_leader(Some("127.0.0.1:7051"));
        assert!(matches!(classify_status::<()>(&status), CallResult::Redirect(to) if to == "127.0.0.1:7051"));
        assert!(
            matches!(classify_status::<()>(&Status::invalid_argument("no")), CallResult::Refused(why) if why == "no")
        );
        assert!(matches!(classify_status::<()>(&Status::unavailable("x")), CallResult::Unavailable(_)));
    }
}
