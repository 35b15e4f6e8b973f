//! The access check in front of all services. It identifies the caller, and passes a call on only if the
//! table allows it.
//!
//! The check uses only the headers, so the body of an unauthenticated request is never decoded, except for
//! health and reflection.

use super::failures::Failures;
use super::table::{self, Requirement};
use super::{Admin, Caller};
use crate::host::Host;
use crate::raft::ReadError;
use capstan_proto::access::{Credential, Identity, Kind, ON_BEHALF_HEADER, Role, Token, TokenHash};
use capstan_proto::rpc::authenticator::Refusals;
use capstan_proto::rpc::guests::{CALLS_MAX, Guest};
use capstan_proto::rpc::redirect;
use capstan_proto::rpc::transport::{MESSAGE_MAX, Origin};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response, header};
use tonic::codegen::{BoxFuture, Service};
use tonic::service::Routes;
use tonic::{Code, Status};

/// The maximum size in bytes of a request from a caller with the `Viewer` role. Such requests contain only a
/// few numbers and ids.
const VIEWER_MESSAGE_MAX: usize = 4 << 10;
/// The maximum size in bytes of a request from a caller with the `Operator` role. A request to move every
/// second slot needs about a third of it.
const OPERATOR_MESSAGE_MAX: usize = 1 << 20;

/// All services of a meta server, behind the access check.
#[derive(Clone)]
pub(crate) struct Gate {
    /// The services are built once per role, each with its own message size limit. The decoder must enforce
    /// the limit, because it allocates a message's declared length before the bytes arrive.
    for_viewers: Routes,
    for_operators: Routes,
    for_owners: Routes,
    guard: Arc<Guard>,
}

/// The state shared by the access checks of all calls.
pub(super) struct Guard {
    pub(super) host: Arc<Host>,
    failures: Mutex<(Failures, Refusals)>,
    denials: Mutex<Refusals>,
}

/// The credential that decides a caller's role. A token takes precedence over a certificate.
enum PresentedCredential<'a> {
    /// `None` if the `authorization` header is not a well-formed bearer token.
    Token(Option<TokenHash>),
    Certificate(&'a str),
    /// The administrator for whom a caller with the cluster secret acts, or `None` if the header is malformed.
    OnBehalf(Option<Identity>),
    Nothing,
}

impl<'a> PresentedCredential<'a> {
    fn of(headers: &HeaderMap, guest: &'a Guest) -> Self {
        let Some(value) = headers.get(header::AUTHORIZATION) else {
            return guest.certificate.as_deref().map_or(Self::Nothing, Self::Certificate);
        };
        let words = value.to_str().ok().and_then(|text| text.split_once(' '));
        let token = words.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        Self::Token(token.and_then(|(_, text)| Token::from_text(text)).map(|token| token.hash()))
    }

    /// Returns the credential, unless it is unknown or has expired.
    fn find(&self, host: &Host) -> Option<Credential> {
        let state = host.machine.state();
        let found = match self {
            Self::Token(hash) => state.credentials().with_hash((*hash)?),
            Self::Certificate(name) => state.credentials().get(&Identity::new(Kind::Certificate, name).ok()?),
            Self::OnBehalf(identity) => state.credentials().get(identity.as_ref()?),
            Self::Nothing => None,
        };
        found.filter(|credential| !credential.has_expired(host.env.clock.wall())).cloned()
    }

    fn why_unknown(&self) -> String {
        match self {
            Self::Token(_) | Self::OnBehalf(_) => {
                "the token is not known, or was revoked, or has expired: ask an owner for a new one".to_owned()
            }
            Self::Certificate(name) => format!(
                "the certificate name '{}' has no role: pass --secret-file or --token-file, or have an owner run `capstan access grant-cert`",
                String::from_iter(name.escape_debug().take(128))
            ),
            Self::Nothing => {
                "log in with the header `authorization: Bearer TOKEN`, or with a client certificate that has one common name".to_owned()
            }
        }
    }
}

impl Guard {
    /// Authenticates the caller, and checks that its role satisfies `need`.
    async fn check(
        self: &Arc<Self>,
        need: Requirement,
        what: &str,
        shown: &PresentedCredential<'_>,
        from: SocketAddr,
    ) -> Result<Admin, Status> {
        let admin = |credential| Admin { credential, from, guard: Arc::clone(self) };
        let is_enough =
            |credential: &Credential| matches!(need, Requirement::Role(least) if credential.role >= least);
        if let Some(credential) = shown.find(&self.host).filter(is_enough) {
            return Ok(admin(credential));
        }
        // This server may not have applied a newly granted credential yet. The leader catches up with a
        // linearizable read, and a follower adds the leader's address to its error.
        let leader = match shown {
            PresentedCredential::Token(None)
            | PresentedCredential::OnBehalf(None)
            | PresentedCredential::Nothing => None,
            PresentedCredential::Token(Some(_))
            | PresentedCredential::Certificate(_)
            | PresentedCredential::OnBehalf(Some(_)) => match self.host.in_group()?.raft.read_index().await {
                Ok(_) => None,
                Err(ReadError::NotLeader { leader: Some(leader) }) => Some(leader),
                Err(why) => {
                    let why = Status::unavailable(format!("{why}, so it cannot check this login"));
                    return Err(self.failed(from, why).await);
                }
            },
        };
        let mut status = match shown.find(&self.host) {
            Some(credential) if is_enough(&credential) => return Ok(admin(credential)),
            Some(credential) => self.deny(&admin(credential), need, what),
            None => self.failed(from, Status::unauthenticated(shown.why_unknown())).await,
        };
        if let Some(leader) = leader {
            *status.metadata_mut() = redirect::not_leader(Some(&leader)).metadata().clone();
        }
        Err(status)
    }

    /// Logs a failed login (rate-limited), waits for the penalty delay, and returns `why`.
    async fn failed(&self, from: SocketAddr, why: Status) -> Status {
        let now = self.host.env.clock.boot();
        let (delay, told) = {
            let (failures, refusals) = &mut *self.failures.lock();
            (failures.add(from.ip().to_canonical(), now), refusals.add(now))
        };
        if let Some(others) = told {
            tracing::warn!(%from, why = why.message(), others, "an admin login failed");
        }
        tokio::time::sleep(delay).await;
        why
    }

    /// Logs a denied request (rate-limited), and returns an error that names the required role.
    pub(super) fn deny(&self, admin: &Admin, need: Requirement, what: &str) -> Status {
        let Credential { identity, role, .. } = &admin.credential;
        let needed = match need {
            Requirement::Role(least) => format!("the role {least}"),
            Requirement::Nothing | Requirement::Secret => "the cluster secret".to_owned(),
        };
        let why = format!("{what} needs {needed}, but {identity} has the role {role}");
        if let Some(others) = self.denials.lock().add(self.host.env.clock.boot()) {
            tracing::warn!(from = %admin.from, why, others, "an admin request was denied");
        }
        Status::new(Code::PermissionDenied, why)
    }
}

impl Gate {
    /// Creates the gate. `routes` builds the services for a given maximum request size in bytes.
    pub(crate) fn new(host: Arc<Host>, routes: impl Fn(usize) -> Routes) -> Self {
        Self {
            for_viewers: routes(VIEWER_MESSAGE_MAX),
            for_operators: routes(OPERATOR_MESSAGE_MAX),
            for_owners: routes(MESSAGE_MAX),
            guard: Arc::new(Guard { host, failures: Mutex::default(), denials: Mutex::default() }),
        }
    }

    async fn answer(mut self, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        let origin = request.extensions().get::<Origin>().cloned();
        let Origin { from, guest } = origin.ok_or_else(|| Status::internal("a call without a connection"))?;
        let Some(guest) = guest else {
            let on_behalf = request
                .headers()
                .get(ON_BEHALF_HEADER)
                .map(|name| name.to_str().ok().and_then(Identity::parse));
            let caller = match on_behalf.map(PresentedCredential::OnBehalf) {
                None => Caller::Secret,
                Some(shown) => {
                    let (need, what) = table::route(request.uri().path());
                    Caller::Admin(Arc::new(self.guard.check(need, what, &shown, from).await?))
                }
            };
            request.extensions_mut().insert(caller);
            let Ok(response) = self.for_owners.call(request).await;
            return Ok(response);
        };
        let full = || Status::resource_exhausted(format!("a connection may have {CALLS_MAX} calls at once"));
        let place = guest.place_for_call().ok_or_else(full)?;
        let (need, what) = table::route(request.uri().path());
        let mut routes = self.for_viewers;
        if need != Requirement::Nothing {
            let shown = PresentedCredential::of(request.headers(), &guest);
            let admin = self.guard.check(need, what, &shown, from).await?;
            if admin.credential.role == Role::Viewer {
                guest.mark_logged_in_as_viewer();
            } else {
                guest.mark_logged_in();
            }
            match admin.credential.role {
                Role::Viewer => {}
                Role::Operator => routes = self.for_operators,
                Role::Owner => routes = self.for_owners,
            }
            request.extensions_mut().insert(Caller::Admin(Arc::new(admin)));
        }
        let Ok(response) = routes.call(request).await;
        // Move the permit that counts against the connection's limit of concurrent calls into the response
        // body, so that it is held until streaming ends.
        Ok(response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let _held = &place;
                frame
            }))
        }))
    }
}

impl Service<Request<Body>> for Gate {
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<Response<Body>, !>;

    /// Routes are always ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let answer = self.clone().answer(request);
        Box::pin(async move { Ok(answer.await.unwrap_or_else(Status::into_http)) })
    }
}
