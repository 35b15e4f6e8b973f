//! The S3 client's configuration, from the `AWS_*` environment variables. No error repeats a value.

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::{BackoffConfig, Certificate, ClientOptions, RetryConfig};
use std::collections::BTreeMap;
use std::time::Duration;

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const CA_BUNDLE: &str = "AWS_CA_BUNDLE";
/// The variables that name the server. The first one that is set counts.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
/// The variables whose values are sent in headers.
const IN_HEADERS: [&str; 5] = [KEY_ID, SECRET_KEY, "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"];
/// The variables that select a source of credentials other than the instance's metadata: each set is one.
const SOURCES: [&[&str]; 4] = [
    &[KEY_ID],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];
pub(super) const SET_CREDENTIALS: &str =
    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; profiles in ~/.aws are not read";

/// How long a request may take, and how often it is retried.
#[derive(Clone, Copy)]
pub(super) enum RetryPolicy {
    /// A failure is probably a mistake in the configuration.
    FirstContact,
    /// A failure is probably temporary, and giving up wastes what has been transferred.
    Transfer,
}

/// Holds secrets, so it does not implement `Debug`.
#[derive(Default)]
pub(super) struct Environment {
    /// The `AWS_*` variables that are not empty.
    variables: BTreeMap<String, String>,
    authorities: Vec<Certificate>,
}

impl Environment {
    pub(super) fn of_process() -> Result<Self, String> {
        let all = std::env::vars_os();
        Self::of(all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?))))
    }

    pub(super) fn of(all: impl IntoIterator<Item = (String, String)>) -> Result<Self, String> {
        // A value that was read from a file often ends in a newline.
        let trimmed = all.into_iter().map(|(name, value)| (name, value.trim().to_owned()));
        let variables =
            trimmed.filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty()).collect();
        let mut environment = Self { variables, authorities: Vec::new() };
        environment.check()?;
        if let Some(path) = environment.get(CA_BUNDLE) {
            let pem = std::fs::read(path).map_err(|why| format!("{CA_BUNDLE} cannot be read: {why}"))?;
            environment.authorities =
                Certificate::from_pem_bundle(&pem)
                    .ok()
                    .filter(|all| !all.is_empty())
                    .ok_or_else(|| format!("{CA_BUNDLE} must name a file of PEM certificates"))?;
        }
        Ok(environment)
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    fn check(&self) -> Result<(), String> {
        for name in IN_HEADERS {
            if self.get(name).is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) {
                return Err(format!("{name} must be printable ASCII without spaces"));
            }
        }
        for (name, url) in ENDPOINTS.iter().filter_map(|name| Some((name, self.get(name)?))) {
            if url.contains(['@', '?']) {
                return Err(format!("{name} cannot hold credentials or options: {SET_CREDENTIALS}"));
            }
            let is_http = url.starts_with("http://") || url.starts_with("https://");
            if !is_http || url.parse::<hyper::Uri>().is_err() || reqwest::Url::parse(url).is_err() {
                return Err(format!("{name} must be a URL such as https://s3.example.com:9000"));
            }
        }
        if self.get(KEY_ID).is_some() != self.get(SECRET_KEY).is_some() {
            return Err(format!("only one of {KEY_ID} and {SECRET_KEY} is set: set both"));
        }
        let is_disabled =
            self.get("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true"));
        match is_disabled && self.needs_instance_credentials() {
            true => Err(format!("there are no credentials: {SET_CREDENTIALS}")),
            false => Ok(()),
        }
    }

    /// Returns whether credentials can only come from the cloud's instance metadata service.
    pub(super) fn needs_instance_credentials(&self) -> bool {
        !SOURCES.iter().any(|names| names.iter().all(|name| self.get(name).is_some()))
    }

    /// Returns the server's URL, or `None` for Amazon S3.
    pub(super) fn endpoint(&self) -> Option<&str> {
        ENDPOINTS.iter().find_map(|name| self.get(name))
    }

    /// Replaces every secret in `text` by the name of its variable.
    pub(super) fn redact(&self, text: &str) -> String {
        let is_secret = |name: &str| ["KEY", "TOKEN", "PROXY_URL"].iter().any(|word| name.contains(word));
        let secrets = self.variables.iter().filter(|(name, _)| is_secret(name) && !name.ends_with("_FILE"));
        secrets.fold(text.to_owned(), |text, (name, value)| text.replace(value, &format!("${name}")))
    }

    pub(super) fn builder(&self, bucket: &str, policy: RetryPolicy) -> AmazonS3Builder {
        let (timeout, max_retries, retry_timeout) = match policy {
            RetryPolicy::FirstContact => (15, 2, 4),
            RetryPolicy::Transfer => (100, 12, 180),
        };
        let is_plain = self.endpoint().is_some_and(|url| url.starts_with("http://"));
        // Where no system certificate is needed, a host that has none must work too.
        let needs_no_roots = is_plain && self.get(KEY_ID).is_some() || !self.authorities.is_empty();
        let options = ClientOptions::new()
            .with_timeout(Duration::from_secs(timeout))
            .with_allow_http(is_plain)
            .with_no_system_certificates(needs_no_roots);
        let options = self.authorities.iter().cloned().fold(options, ClientOptions::with_root_certificate);
        let backoff =
            BackoffConfig { init_backoff: Duration::from_millis(250), base: 3.0, ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries, retry_timeout: Duration::from_secs(retry_timeout) };
        let mut builder = AmazonS3Builder::new().with_client_options(options).with_retry(retry);
        for (name, value) in &self.variables {
            if let Ok(key) = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>() {
                builder = builder.with_config(key, value);
            }
        }
        if let Some(url) = self.get("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
            builder = builder.with_metadata_endpoint(url.trim_end_matches('/'));
        }
        builder.with_bucket_name(bucket)
    }
}
