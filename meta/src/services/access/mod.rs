//! Admin roles. [`gate`] checks each route against the [`table`], and the services use this module to
//! identify their caller.
//!
//! Without roles, even `capstan status` would need the cluster secret, which opens all data and cannot be
//! revoked. The secret's handshake also keeps standard gRPC clients out. So administrators can use a token or
//! a certificate that has a role instead.
//!
//! The gate sees only the headers, and a request's body may arrive much later. So each service checks again
//! that the caller still has the role.
//!
//! Raft, the nodes' routes and peer ports take only the cluster secret, even from an owner: a caller there
//! can forge any state, so a revocation would mean nothing. The CLI draws a token and sends only its hash, so
//! the request can be repeated and no server returns a secret. Roles are not written into certificates or
//! signed tokens, which could be revoked only by a list like this state. A certificate has no role until an
//! owner gives it one, because one CA often signs nodes, clients and administrators.
//!
//! Administrators use the meta port, because with a port of their own a follower would need a second address
//! of its leader. Unauthenticated clients can thus reach its HTTP/2 parser if it has TLS. Tokens need TLS
//! beyond loopback, and a process that poses as a meta server can collect them. A challenge would not help: no
//! standard gRPC client speaks it, and a plain connection could still be taken over.

mod failures;
mod gate;
mod table;

pub(crate) use gate::Gate;

use super::read_status;
use bytes::Bytes;
use capstan_proto::access::{Credential, Kind, Role};
use capstan_proto::rpc::v1;
use capstan_proto::topology::Row;
use gate::Guard;
use prost::Message;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use table::{ChangeRequest, Requirement};
use tonic::{Request, Status};

/// How often an open gRPC stream checks whether its caller's credential was revoked or changed.
const REVOCATION_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The name shown for a caller that logged in with the cluster secret: as its kind of login in WhoAmI, and as
/// the author of its changes if it names none.
const SECRET: &str = "secret";

/// The authenticated caller of a request.
#[derive(Clone)]
pub(super) enum Caller {
    /// A caller with the cluster secret: a server, or an administrator, who then has the `Owner` role.
    Secret,
    Admin(Arc<Admin>),
}

/// A caller with a token or a certificate.
pub(super) struct Admin {
    /// The credential as it was when the call began.
    credential: Credential,
    from: SocketAddr,
    guard: Arc<Guard>,
}

impl Caller {
    /// Returns the caller of `request`, or an error if its credential was revoked after it passed the gate.
    pub(super) fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let caller = request.extensions().get::<Self>().cloned();
        let caller = caller.ok_or_else(|| Status::unauthenticated("this call needs a login"))?;
        caller.is_valid().map(|()| caller)
    }

    /// Checks that the credential has not expired, or been revoked or changed, according to the state
    /// applied on this server.
    pub(super) fn is_valid(&self) -> Result<(), Status> {
        let Self::Admin(admin) = self else { return Ok(()) };
        let identity = &admin.credential.identity;
        if admin.credential.has_expired(admin.guard.host.env.clock.wall()) {
            return Err(Status::unauthenticated(format!(
                "{identity} has expired: ask an owner for a new one"
            )));
        }
        match admin.guard.host.machine.state().credentials().get(identity) == Some(&admin.credential) {
            true => Ok(()),
            false => Err(Status::unauthenticated(format!("the role of {identity} was revoked or changed"))),
        }
    }

    /// Like [`Caller::is_valid`], but according to the current cluster state, also on a follower. A token or
    /// a certificate therefore needs a quorum.
    pub(super) async fn is_valid_now(&self) -> Result<(), Status> {
        let Self::Admin(admin) = self else { return Ok(()) };
        let is_current = match admin.guard.host.in_group() {
            Ok(member) => member.raft.catch_up().await.is_ok(),
            Err(_) => false,
        };
        if !is_current {
            return Err(Status::failed_precondition(format!(
                "no quorum of the meta group confirms that {} is still valid: try again, or use the cluster secret",
                admin.credential.identity
            )));
        }
        self.is_valid()
    }

    /// Waits until the credential is revoked or changed, and returns the error for the caller. Never returns
    /// for the cluster secret.
    pub(super) async fn revoked(&self) -> Status {
        while let Self::Admin(_) = self {
            match self.is_valid() {
                Ok(()) => tokio::time::sleep(REVOCATION_POLL_INTERVAL).await,
                Err(why) => return why,
            }
        }
        std::future::pending().await
    }

    pub(super) fn role(&self) -> Role {
        match self {
            Self::Secret => Role::Owner,
            Self::Admin(admin) => admin.credential.role,
        }
    }

    /// Checks that the caller has at least the role `least`, which the operation `what` needs.
    pub(super) fn require(&self, least: Role, what: &str) -> Result<(), Status> {
        match self {
            Self::Admin(admin) if admin.credential.role < least => {
                Err(admin.guard.deny(admin, Requirement::Role(least), what))
            }
            Self::Admin(_) | Self::Secret => Ok(()),
        }
    }

    /// Returns the caller's name for a log.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Secret => SECRET.to_owned(),
            Self::Admin(admin) => admin.credential.identity.to_string(),
        }
    }

    pub(super) fn is_owner(&self) -> bool {
        self.role() == Role::Owner
    }

    /// Returns the part of `row` that the caller may see. `encoded` is the whole row in wire format.
    pub(super) fn visible_part(&self, row: &Row, encoded: &Bytes) -> Option<Bytes> {
        if self.is_owner() || !matches!(row, Row::User(_) | Row::Pairing(_)) {
            return Some(encoded.clone());
        }
        let mut rows = vec![row.into()];
        self.remove_secrets(&mut rows);
        rows.first().map(|row| row.encode_to_vec().into())
    }

    /// Removes what only the `Owner` role may see from a reply: the rows of ACL users, whose rules contain password
    /// hashes, and the pairing's token.
    pub(super) fn remove_secrets(&self, rows: &mut Vec<v1::Row>) {
        if self.is_owner() {
            return;
        }
        rows.retain_mut(|row| {
            if let Some(v1::row::Row::Pairing(pairing)) = &mut row.row {
                pairing.call_token.clear();
            }
            !matches!(row.row, Some(v1::row::Row::User(_)))
        });
    }

    /// Returns the reply to WhoAmI.
    pub(super) fn shown(&self) -> v1::Credential {
        match self {
            Self::Secret => {
                v1::Credential { kind: SECRET.into(), role: Role::Owner.word().into(), ..Default::default() }
            }
            Self::Admin(admin) => admin.credential.shown(),
        }
    }
}

/// Returns the author to record in the history for a caller with the cluster secret. The caller may claim any
/// name. A name that looks like that of a token or certificate gets the prefix `secret:`, so that it is not
/// mistaken for one.
fn author_with_secret(claimed: String) -> String {
    match Kind::of_author(&claimed) {
        Some(_) => format!("{SECRET}:{claimed}"),
        None if claimed.is_empty() => SECRET.to_owned(),
        None => claimed,
    }
}

/// Checks that the caller's role allows the requested change, and returns the message with its author set
/// from the login.
pub(super) async fn authorize<T: ChangeRequest>(request: Request<T>) -> Result<T, Status> {
    let (caller, mut message) = (Caller::of(&request)?, request.into_inner());
    let author = match &caller {
        Caller::Secret => author_with_secret(std::mem::take(message.author())),
        Caller::Admin(admin) => {
            // Catch up before checking the credential again: a new leader may not yet have applied a
            // revocation that its predecessor has acknowledged.
            admin.guard.host.in_group()?.raft.read_index().await.map_err(read_status)?;
            caller.is_valid()?;
            let (least, what) = message.required_role();
            caller.require(least, what)?;
            caller.name()
        }
    };
    *message.author() = author;
    Ok(message)
}
