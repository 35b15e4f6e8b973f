//! Tells a login that the meta servers reject from an outage. It does no I/O.
//!
//! A wrong or missing secret fails in the handshake, so gRPC reports it like a server that is down. One such
//! server must not end a subcommand, because the fault may be that server's, and the others may serve.

use capstan_proto::auth::AuthError;
use std::error::Error;
use std::io;
use tonic::Status;

/// The reason that a running server has rejected a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum LoginFailure {
    #[error("this cluster requires its secret: pass --secret-file, or an admin token with --token-file")]
    MissingSecret,
    #[error("the cluster secrets differ: pass the meta servers' secret with --secret-file")]
    WrongSecret,
    #[error("this cluster has no secret, but the command has read one (see --secret-file in --help)")]
    UnexpectedSecret,
    #[error("{}", AuthError::NeedsTls)]
    MissingTls,
}

impl LoginFailure {
    /// Returns the failure that has caused `status`, for a client that logs in with a secret or without one.
    pub(super) fn of(status: &Status, has_secret: bool) -> Option<Self> {
        let handshake = std::iter::successors(status.source(), |&error| error.source())
            .find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref::<AuthError>())?;
        match handshake {
            AuthError::OneSided if has_secret => Some(Self::UnexpectedSecret),
            AuthError::OneSided => Some(Self::MissingSecret),
            AuthError::Mismatch => Some(Self::WrongSecret),
            AuthError::NeedsTls => Some(Self::MissingTls),
            AuthError::EmptySecret
            | AuthError::Foreign
            | AuthError::TriedTls
            | AuthError::Tls(_)
            | AuthError::Slow
            | AuthError::Crowded
            | AuthError::Io(_) => None,
        }
    }

    /// Returns the failure that explains why none of `server_count` servers has accepted the client, or
    /// `None` if that is an outage. `failures` has one item for each server that has rejected the client.
    ///
    /// One server suffices to show that a secret is needed. Any other failure needs a majority, because a
    /// single misconfigured server may be all that is left of the group.
    pub(super) fn of_group(failures: &[Self], server_count: usize) -> Option<Self> {
        let count = |failure: &Self| failures.iter().filter(|other| *other == failure).count();
        failures.iter().copied().find(|it| *it == Self::MissingSecret || count(it) * 2 > server_count)
    }
}

#[cfg(test)]
mod tests {
    use super::LoginFailure::{self, MissingSecret, WrongSecret};

    #[test]
    fn wrong_secret_needs_a_majority_and_a_missing_one_a_single_server() {
        assert_eq!(LoginFailure::of_group(&[], 3), None);
        assert_eq!(LoginFailure::of_group(&[WrongSecret], 3), None);
        assert_eq!(LoginFailure::of_group(&[WrongSecret; 2], 3), Some(WrongSecret));
        assert_eq!(LoginFailure::of_group(&[MissingSecret], 3), Some(MissingSecret));
    }
}
