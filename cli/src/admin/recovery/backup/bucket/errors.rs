//! Explains a failed request to a bucket, with the remedy.
//!
//! The body of an error reply can repeat the request's headers, and so a session token. Only its code is
//! shown.

use super::environment::{Environment, SET_CREDENTIALS};
use object_store::client::HttpError;
use std::error::Error;

/// A longer `<Code>` is not one of S3's.
const CODE_LENGTH_MAX: usize = 40;

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &(dyn Error + 'static)), |error| (*error).source())
}

/// What a server has answered.
struct Refusal {
    status: Option<u16>,
    code: Option<String>,
}

impl Refusal {
    fn of(error: &object_store::Error) -> Self {
        let text = error.to_string();
        let after = |marker: &str| text.split_once(marker).map(|(_, rest)| rest);
        let code =
            after("<Code>").or_else(|| after("(code: ")).and_then(|rest| rest.split(['<', ')']).next());
        let is_code =
            |it: &&str| it.len() <= CODE_LENGTH_MAX && it.chars().all(|c| c.is_ascii_alphanumeric());
        let status = match after("Received redirect") {
            Some(_) => Some(301),
            None => after("status code: ").and_then(|rest| rest.get(..3)?.parse().ok()),
        };
        Self { status, code: code.filter(is_code).map(str::to_owned) }
    }

    fn label(&self) -> Option<String> {
        self.code.clone().or_else(|| self.status.map(|status| format!("HTTP status {status}")))
    }
}

/// Returns the server's code or status, or else the innermost cause.
fn cause(error: &object_store::Error, environment: &Environment) -> String {
    Refusal::of(error).label().unwrap_or_else(|| {
        let innermost = causes(error).last().map(ToString::to_string).unwrap_or_default();
        environment.redact(innermost.split(['<', '\n']).next().unwrap_or_default())
    })
}

/// Returns whether the server lacks the feature that a request needs.
pub(super) fn is_unsupported(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotImplemented { .. }) || Refusal::of(error).status == Some(501)
}

pub(super) fn no_credentials(error: &object_store::Error, environment: &Environment) -> String {
    let cause = cause(error, environment);
    match environment.needs_instance_credentials() {
        true => format!(
            "there are no credentials in the environment, and the instance metadata gave none ({cause}): {SET_CREDENTIALS}"
        ),
        false => format!(
            "the role's credentials cannot be fetched ({cause}): check the role, or {SET_CREDENTIALS}"
        ),
    }
}

pub(super) fn explain(error: &object_store::Error, environment: &Environment) -> String {
    let (refusal, cause) = (Refusal::of(error), cause(error, environment));
    let server = environment.endpoint().unwrap_or("Amazon S3");
    match (refusal.code.as_deref().unwrap_or_default(), refusal.status) {
        ("NoSuchBucket", _) => {
            format!("the bucket does not exist at {server}: create it, or correct the URL")
        }
        ("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "ExpiredToken", _)
        | (_, Some(401)) => {
            format!(
                "{server} refused the credentials ({cause}): check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and \
                 AWS_SESSION_TOKEN"
            )
        }
        ("RequestTimeTooSkewed", _) => {
            format!("this machine's clock is too far from that of {server}: set it")
        }
        ("AuthorizationHeaderMalformed" | "PermanentRedirect", _) | (_, Some(301)) => {
            format!("the bucket is in another region ({cause}): set AWS_REGION")
        }
        ("InvalidObjectState", _) => "the object is archived: have the server restore it first".to_owned(),
        (_, Some(403)) => format!(
            "{server} denied access ({cause}): check the credentials, and that they may list the bucket and get, put \
             and delete its objects"
        ),
        ("NoSuchKey", _) => "it does not exist any more: see `capstan backup list`".to_owned(),
        (_, Some(_)) => {
            format!("{server} answered with {cause}: check AWS_ENDPOINT_URL, and the server's log")
        }
        _ if cause.contains("certificate") => format!(
            "TLS with {server} failed ({cause}): install the system's CA certificates, or name the server's CA in \
             AWS_CA_BUNDLE"
        ),
        _ if causes(error).any(|it| it.is::<HttpError>()) => {
            format!(
                "{server} cannot be reached ({cause}): check AWS_ENDPOINT_URL, AWS_REGION and the network"
            )
        }
        _ => format!("the request to {server} failed ({cause}): check the AWS_* variables"),
    }
}
