//! Admin roles (decision 0056): [`gate`] checks each route by the [`table`], and the services ask here who their caller is.
//!
//! The gate sees only headers, and a request's body may come much later. So a service checks again that the role still holds.

mod failures;
mod gate;
mod table;

pub(crate) use gate::Gate;

use super::read_status;
use capstan_proto::access::{Credential, Kind, Role};
use capstan_proto::rpc::v1;
use capstan_proto::topology::Row;
use gate::Guard;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use table::{Asking, Need};
use tonic::{Request, Status};

/// How often an idle stream looks whether its credential was revoked.
const REVOKED_LOOK_EVERY: Duration = Duration::from_millis(200);
/// The kind of login, and the author of a holder of the secret who names none.
const SECRET: &str = "secret";

/// Who has made a call.
#[derive(Clone)]
pub(super) enum Caller {
    /// A holder of the cluster secret: a server, or an owner.
    Secret,
    Admin(Arc<Admin>),
}

/// A caller with a token or a certificate.
pub(super) struct Admin {
    /// As it was when the call began.
    credential: Credential,
    from: SocketAddr,
    guard: Arc<Guard>,
}

impl Caller {
    /// The caller of a request, unless its credential has been revoked since the gate.
    pub(super) fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let caller = request.extensions().get::<Self>().cloned();
        let caller = caller.ok_or_else(|| Status::unauthenticated("this call needs a login"))?;
        caller.is_valid().map(|()| caller)
    }

    /// Whether the credential is still what it was, as far as this server has applied the log.
    pub(super) fn is_valid(&self) -> Result<(), Status> {
        let Self::Admin(admin) = self else { return Ok(()) };
        let identity = &admin.credential.identity;
        match admin.guard.host.machine.state().credentials().get(identity) == Some(&admin.credential) {
            true => Ok(()),
            false => Err(Status::unauthenticated(format!("the role of {identity} was revoked or changed"))),
        }
    }

    /// Returns when it no longer is.
    pub(super) async fn revoked(&self) -> Status {
        while let Self::Admin(_) = self {
            match self.is_valid() {
                Ok(()) => tokio::time::sleep(REVOKED_LOOK_EVERY).await,
                Err(why) => return why,
            }
        }
        std::future::pending().await
    }

    pub(super) fn is_owner(&self) -> bool {
        match self {
            Self::Secret => true,
            Self::Admin(admin) => admin.credential.role == Role::Owner,
        }
    }

    /// Only owners see ACL users, whose rules contain password hashes.
    pub(super) fn may_see(&self, row: &Row) -> bool {
        self.is_owner() || !matches!(row, Row::User(_))
    }

    /// Removes what [`Caller::may_see`] forbids from the rows of an answer.
    pub(super) fn conceal(&self, rows: &mut Vec<v1::Row>) {
        rows.retain(|row| self.is_owner() || !matches!(row.row, Some(v1::row::Row::User(_))));
    }

    /// The answer to WhoAmI.
    pub(super) fn shown(&self) -> v1::Credential {
        match self {
            Self::Secret => {
                v1::Credential { kind: SECRET.into(), role: Role::Owner.word().into(), ..Default::default() }
            }
            Self::Admin(admin) => admin.credential.shown(),
        }
    }
}

/// The author of a holder of the secret is whom it names, but never a token or a certificate.
fn author_with_secret(claimed: String) -> String {
    match Kind::of_author(&claimed) {
        Some(_) => format!("{SECRET}:{claimed}"),
        None if claimed.is_empty() => SECRET.to_owned(),
        None => claimed,
    }
}

/// The message of a request for a change, with its true author, if the caller's role allows it.
pub(super) async fn admit<T: Asking>(request: Request<T>) -> Result<T, Status> {
    let (caller, mut message) = (Caller::of(&request)?, request.into_inner());
    let author = match &caller {
        Caller::Secret => author_with_secret(std::mem::take(message.author())),
        Caller::Admin(admin) => {
            // A new leader may not yet have applied a revocation that its predecessor has answered.
            admin.guard.host.in_group()?.raft.read_index().await.map_err(read_status)?;
            caller.is_valid()?;
            let (least, what) = message.needs();
            if admin.credential.role < least {
                return Err(admin.guard.deny(admin, Need::Role(least), what));
            }
            admin.credential.identity.to_string()
        }
    };
    *message.author() = author;
    Ok(message)
}
