//! Identifies the user of a request.
//!
//! A browser presents its token once, and gets a cookie that names the token and is signed with the cluster
//! secret. So the cookie does not reveal the token, and outlasts a restart of the server. The token is looked
//! up again for every request and every update, which makes a revocation or an expiry end the session.

use crate::output::Ended;
use axum::http::{HeaderMap, header};
use capstan_proto::access::{Credential, Identity, Kind, Role, Token};
use capstan_proto::auth::Secret;
use capstan_proto::env::{Env, UnixMs};
use capstan_proto::rpc::v1;
use std::path::Path;

/// How long a session lasts.
const SESSION_SECONDS: u64 = 12 * 3600;

/// A user who is logged in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct User {
    /// The user's token in the cluster state. `None` for the token of `capstan dev`, and in a cluster
    /// without a secret.
    pub(super) identity: Option<Identity>,
    pub(super) role: Role,
    /// Whether the user had to log in.
    pub(super) has_session: bool,
}

impl User {
    pub(super) fn may_act(&self) -> bool {
        self.role >= Role::Operator
    }
}

/// Checks tokens, and signs and checks cookies.
pub(super) struct Sessions {
    /// The key of the signatures, or `None` if the cluster has no secret and so needs no login.
    key: Option<Secret>,
    /// The token of `capstan dev`, which the cluster state does not have.
    local: Option<Credential>,
}

impl Sessions {
    pub(super) fn new(env: &Env, secret: &Secret, token_file: Option<&Path>) -> Result<Self, Ended> {
        let read = |path: &Path| {
            let token = std::fs::read_to_string(path).ok().as_deref().and_then(Token::from_text);
            let identity = Identity::new(Kind::Token, "capstan-dev").ok();
            let found = identity
                .zip(token)
                .map(|(name, token)| Credential::asked(name, Role::Operator, Some(token.hash())));
            found.ok_or_else(|| Ended::refused(format!("{} holds no token for the console", path.display())))
        };
        // A signed cookie would let its holder guess a short secret offline. So sign with a random key, with
        // which sessions end at a restart.
        let key = match secret.is_short() {
            true => Secret::from_text(Token::draw(&*env.random).reveal()).map_err(Ended::refused)?,
            false => secret.clone(),
        };
        Ok(Self { key: secret.is_set().then_some(key), local: token_file.map(read).transpose()? })
    }

    /// Returns the user of a request with these `headers`, which have a session's cookie or a bearer token.
    /// `known` are the credentials in the cluster state.
    pub(super) fn user<'a>(
        &'a self,
        headers: &HeaderMap,
        known: impl Iterator<Item = &'a Credential>,
        now: UnixMs,
    ) -> Option<User> {
        let Some(key) = &self.key else {
            return Some(User { identity: None, role: Role::Owner, has_session: false });
        };
        let mut valid = self.valid(known, now);
        let credential = match read_bearer_token(headers) {
            Some(token) => {
                let hash = token.hash();
                valid.find(|credential| credential.hash == Some(hash))?
            }
            None => {
                let (ends_ms, signature, name) =
                    read_cookie(headers).filter(|(ends_ms, ..)| *ends_ms > now.0)?;
                let identity = Identity::new(Kind::Token, name).ok()?;
                valid.find(|it| {
                    it.identity == identity && key.has_signed(&signed_text(it, ends_ms), &signature)
                })?
            }
        };
        let identity = (Some(credential) != self.local.as_ref()).then(|| credential.identity.clone());
        Some(User { identity, role: credential.role, has_session: true })
    }

    /// Returns the cookie of a new session, or `None` if `token` is not valid.
    pub(super) fn log_in<'a>(
        &'a self,
        token: &str,
        known: impl Iterator<Item = &'a Credential>,
        now: UnixMs,
    ) -> Option<Cookie> {
        let Some(key) = &self.key else { return Some(Cookie::ended()) };
        let hash = Token::from_text(token)?.hash();
        let credential = self.valid(known, now).find(|credential| credential.hash == Some(hash))?;
        let ends_ms = now.0 + SESSION_SECONDS * 1000;
        let signature =
            String::from_iter(key.sign(&signed_text(credential, ends_ms)).map(|byte| format!("{byte:02x}")));
        let name = v1::Credential::from(&credential.identity).name;
        Some(Cookie { value: format!("{ends_ms}.{signature}.{name}"), seconds: SESSION_SECONDS })
    }

    fn valid<'a>(
        &'a self,
        known: impl Iterator<Item = &'a Credential>,
        now: UnixMs,
    ) -> impl Iterator<Item = &'a Credential> {
        self.local.iter().chain(known).filter(move |credential| !credential.has_expired(now))
    }
}

/// The value and the lifetime of a session's cookie.
pub(super) struct Cookie {
    value: String,
    seconds: u64,
}

impl Cookie {
    /// Returns the cookie that removes a session from the browser.
    pub(super) const fn ended() -> Self {
        Self { value: String::new(), seconds: 0 }
    }

    /// Formats the `Set-Cookie` header for the response to a request with these `headers`.
    pub(super) fn header(&self, headers: &HeaderMap) -> String {
        let is_https =
            headers.get(header::ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
        let (name, secure) = (cookie_name(headers), if is_https { "; Secure" } else { "" });
        format!("{name}={}; Max-Age={}; Path=/; HttpOnly; SameSite=Lax{secure}", self.value, self.seconds)
    }
}

/// Returns the admin token in an `Authorization` header. Any other content of that header is ignored, because a
/// proxy with a login of its own passes its credentials on.
fn read_bearer_token(headers: &HeaderMap) -> Option<Token> {
    headers.get_all(header::AUTHORIZATION).iter().find_map(|value| {
        let (scheme, text) = value.to_str().ok()?.split_once(' ')?;
        Token::from_text(text).filter(|_| scheme.eq_ignore_ascii_case("bearer"))
    })
}

/// Returns the cookie's name. It has the port, because a browser shares cookies between the ports of a host.
fn cookie_name(headers: &HeaderMap) -> String {
    let authority = headers.get(header::HOST).and_then(|value| value.to_str().ok());
    let port = authority.and_then(|authority| authority.rsplit_once(':')?.1.parse::<u16>().ok());
    format!("capstan-session-{}", port.unwrap_or(0))
}

/// Returns the end of the session in Unix milliseconds, the signature, and the token's name.
fn read_cookie(headers: &HeaderMap) -> Option<(u64, Vec<u8>, &str)> {
    let prefix = cookie_name(headers) + "=";
    let cookies =
        headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let value = cookies
        .filter_map(|cookie| str::from_utf8(cookie).ok())
        .find_map(|it| it.trim().strip_prefix(&prefix))?;
    let (ends_ms, rest) = value.split_once('.')?;
    let (digits, name) = rest.split_once('.')?;
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    Some((ends_ms.parse().ok()?, (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?, name))
}

/// Returns what a cookie's signature covers. With the token's hash, it fails for a new token of the same
/// name.
fn signed_text(credential: &Credential, ends_ms: u64) -> Vec<u8> {
    let hash = credential.hash.iter().flat_map(|hash| *hash.as_bytes());
    ends_ms
        .to_le_bytes()
        .into_iter()
        .chain(hash)
        .chain(credential.identity.to_string().into_bytes())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::env::RealRandom;

    fn sessions(secret: &str) -> Sessions {
        Sessions::new(&Env::real(), &Secret::from_text(secret).unwrap(), None).unwrap()
    }

    fn credential(name: &str, role: Role, token: &Token) -> Credential {
        Credential::asked(Identity::new(Kind::Token, name).unwrap(), role, Some(token.hash()))
    }

    fn with_cookie(value: &str) -> HeaderMap {
        HeaderMap::from_iter([(header::COOKIE, format!("a=b; capstan-session-0={value}").parse().unwrap())])
    }

    #[test]
    fn session_lasts_only_while_its_own_token_is_valid() {
        let (token, other_token) = (Token::draw(&RealRandom), Token::draw(&RealRandom));
        let (ada, secret) = (credential("ada.l", Role::Viewer, &token), "a secret that is long enough");
        let cookie = sessions(secret).log_in(token.reveal(), [&ada].into_iter(), UnixMs(0)).unwrap().value;
        let role = |known: &[Credential], now_ms| {
            sessions(secret).user(&with_cookie(&cookie), known.iter(), UnixMs(now_ms)).map(|user| user.role)
        };
        let expiring = [Credential { expires: Some(UnixMs(50)), ..ada.clone() }];
        assert_eq!([role(&expiring, 49), role(&expiring, 50)], [Some(Role::Viewer), None]);
        assert_eq!(role(&[ada], SESSION_SECONDS * 1000), None);
        assert_eq!([role(&[], 0), role(&[credential("ada.l", Role::Owner, &other_token)], 0)], [None, None]);
    }

    #[test]
    fn changed_cookie_is_refused() {
        let (token, sessions) = (Token::draw(&RealRandom), sessions("short"));
        let known = [
            credential("ada", Role::Viewer, &token),
            credential("bob", Role::Owner, &Token::draw(&RealRandom)),
        ];
        let cookie = sessions.log_in(token.reveal(), known.iter(), UnixMs(0)).unwrap().value;
        let is_accepted = |value: &str| sessions.user(&with_cookie(value), known.iter(), UnixMs(0)).is_some();
        assert!(is_accepted(&cookie) && !cookie.contains(token.reveal()));
        for changed in
            [cookie.replace(".ada", ".bob"), format!("9{cookie}"), "43200000..ada".into(), "1.f.ada".into()]
        {
            assert!(!is_accepted(&changed), "{changed}");
        }
    }

    #[test]
    fn cookie_is_used_unless_authorization_has_an_admin_token() {
        let ([ada, bob, unknown], sessions) = ([(); 3].map(|()| Token::draw(&RealRandom)), sessions("short"));
        let known = [credential("ada", Role::Operator, &ada), credential("bob", Role::Viewer, &bob)];
        let cookie = sessions.log_in(ada.reveal(), known.iter(), UnixMs(0)).unwrap().value;
        let role = |cookie: &str, authorization: &str| {
            let mut headers = with_cookie(cookie);
            headers.insert(
                header::AUTHORIZATION,
                axum::http::HeaderValue::from_bytes(authorization.as_bytes()).unwrap(),
            );
            sessions.user(&headers, known.iter(), UnixMs(0)).map(|user| user.role)
        };
        for foreign in ["Basic YWRhOm1hZGUtdXA=", "Bearer eyJhbGciOiJub25lIn0.e30.", "Negotiate", "", "é"] {
            assert_eq!(
                [role(&cookie, foreign), role("", foreign)],
                [Some(Role::Operator), None],
                "{foreign}"
            );
        }
        assert_eq!(role(&cookie, &format!("bearer {}", bob.reveal())), Some(Role::Viewer));
        assert_eq!(role(&cookie, &format!("Bearer {}", unknown.reveal())), None);
    }
}
