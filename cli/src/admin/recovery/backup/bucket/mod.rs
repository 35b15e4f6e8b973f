//! Backups in an S3 bucket.
//!
//! A backup on a host of the cluster is lost with that host, and a container has no disk to stage one on. So
//! the files are streamed to and from the bucket.
//!
//! [`environment`] configures the client, and [`errors`] explains its failures without showing a secret.
//! [`upload`] and [`download`] stream the files of shards. This file has the requests for small objects.
//!
//! A bucket has no rename, so a manifest counts even if the marker `unfinished` is still beside it. Uploads
//! finish before the primaries are paused, so that they do not lengthen the pause. A killed process leaves
//! parts that only the bucket's lifecycle rule removes.
//!
//! All data passes through the CLI, because each node would otherwise need the bucket's credentials and a
//! route to it. Directories do not go through `object_store`, because a backup needs their fsyncs and file
//! modes.

mod download;
mod environment;
mod errors;
#[cfg(test)]
mod tests;
mod upload;

pub(super) use download::Download;
pub(super) use upload::Uploads;

use super::folder::{Entries, error_at};
use crate::output::Ended;
use environment::{Environment, RetryPolicy};
use futures_util::StreamExt;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use std::fmt::{self, Display};
use std::sync::Arc;

/// A path in a bucket, with the client that reaches it.
#[derive(Clone)]
pub(crate) struct Prefix {
    bucket: Arc<Bucket>,
    /// Has no slash at either end.
    path: String,
}

struct Bucket {
    name: String,
    store: Box<dyn ObjectStore>,
    environment: Environment,
}

impl Prefix {
    /// Gets credentials and lists the prefix once, with few retries, so that a mistake is reported quickly.
    pub(super) async fn connect(name: &str, path: &str) -> Result<Self, Ended> {
        let url = format!("s3://{name}");
        let environment = Environment::of_process().map_err(error_at(&url))?;
        let explain = |error: object_store::Error| error_at(&url)(errors::explain(&error, &environment));
        // The servers use this provider too, which is deprecated for its lack of post-quantum key exchange.
        // Installing fails only if a provider is installed already.
        #[allow(deprecated)]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let probe = environment.builder(name, RetryPolicy::FirstContact).build().map_err(explain)?;
        if let Err(error) = probe.credentials().get_credential().await {
            return Err(error_at(&url)(errors::no_credentials(&error, &environment)));
        }
        let key = Path::parse(path).map_err(error_at(&url))?;
        probe.list(Some(&key)).next().await.transpose().map_err(explain)?;
        let builder = environment.builder(name, RetryPolicy::Transfer);
        let store = builder.with_credentials(Arc::clone(probe.credentials())).build().map_err(explain)?;
        let bucket = Bucket { name: name.to_owned(), store: Box::new(store), environment };
        Ok(Self { bucket: Arc::new(bucket), path: path.to_owned() })
    }

    #[cfg(test)]
    pub(super) fn in_memory() -> Self {
        let store = Box::new(object_store::memory::InMemory::new());
        let bucket = Bucket { name: "memory".to_owned(), store, environment: Environment::default() };
        Self { bucket: Arc::new(bucket), path: "backups".to_owned() }
    }

    pub(super) fn join(&self, name: &str) -> Self {
        let path = if self.path.is_empty() { name.to_owned() } else { format!("{}/{name}", self.path) };
        Self { bucket: Arc::clone(&self.bucket), path }
    }

    pub(super) fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    fn store(&self) -> &dyn ObjectStore {
        &*self.bucket.store
    }

    fn key(&self) -> Result<Path, Ended> {
        Path::parse(&self.path).map_err(error_at(self))
    }

    fn failed(&self, error: &object_store::Error) -> Ended {
        error_at(self)(errors::explain(error, &self.bucket.environment))
    }

    pub(super) async fn entries(&self) -> Result<Entries, Ended> {
        let key = self.key()?;
        let listed =
            self.store().list_with_delimiter(Some(&key)).await.map_err(|error| self.failed(&error))?;
        // Web consoles create an empty object for a folder, which is listed under the folder's own key.
        let name = |path: &Path| path.filename().filter(|_| *path != key).map(str::to_owned);
        Ok(Entries {
            files: listed.objects.iter().filter_map(|it| Some((name(&it.location)?, it.size))).collect(),
            folders: listed.common_prefixes.iter().filter_map(name).collect(),
        })
    }

    pub(super) async fn read(&self, name: &str) -> Result<Vec<u8>, Ended> {
        let object = self.join(name);
        let found = self.store().get(&object.key()?).await.map_err(|error| object.failed(&error))?;
        found.bytes().await.map(Vec::from).map_err(|error| object.failed(&error))
    }

    pub(super) async fn remove(&self, name: &str) -> Result<(), Ended> {
        let object = self.join(name);
        match self.store().delete(&object.key()?).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(object.failed(&error)),
        }
    }

    /// Writes a small object unless it exists. Returns whether the object now has these `contents`.
    pub(super) async fn create(&self, name: &str, contents: &str) -> Result<bool, Ended> {
        let object = self.join(name);
        let (key, payload) = (object.key()?, PutPayload::from(contents.to_owned()));
        match self.store().put_opts(&key, payload.clone(), PutMode::Create.into()).await {
            Ok(_) => return Ok(true),
            // Perhaps by an earlier try of this request, whose reply was lost.
            Err(object_store::Error::AlreadyExists { .. }) => {}
            Err(error) if errors::is_unsupported(&error) => {
                if !self.entries().await?.files.contains_key(name) {
                    self.store().put(&key, payload).await.map_err(|error| object.failed(&error))?;
                }
            }
            Err(error) => {
                let is_stored = self.read(name).await.is_ok_and(|it| it == contents.as_bytes());
                return is_stored.then_some(true).ok_or_else(|| object.failed(&error));
            }
        }
        Ok(self.read(name).await? == contents.as_bytes())
    }
}

impl Display for Prefix {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "s3://{}/{}", self.bucket.name, self.path)
    }
}
