//! Writes a backup to a bucket: first the `unfinished` marker, which claims the prefix, then the file of each
//! shard as a multipart upload, and last the manifest.
//!
//! Memory holds one incomplete part for each shard, and the parts that are being sent.

use super::Prefix;
use crate::admin::peer::wire;
use crate::admin::recovery::backup::folder::error_at;
use crate::admin::recovery::backup::stored::{MANIFEST, UNFINISHED};
use crate::admin::{change, cleanup};
use crate::logging;
use crate::output::{Code, Ended};
use object_store::{MultipartUpload, ObjectStoreExt, PutPayload, PutPayloadMut};
use std::time::Duration;
use tokio::task::JoinSet;

/// The size of the first parts of a file. S3 wants at least 5 MiB.
const PART_BYTES: usize = 8 << 20;
/// A part's memory is allocated in steps of this size.
const ALLOCATION_BYTES: usize = 256 << 10;
const CONCURRENT_PARTS: usize = 4;
/// How long the parts that are being sent may take before their upload is aborted.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
const NOT_EMPTY: &str = "it is not empty: give each backup its own prefix";

/// Returns the size of a file's part with this index. S3 takes 10,000 parts, so the later ones are larger,
/// and a file can have 1 TB. The first 4,000 are equal, because some servers demand that.
pub(super) fn part_bytes(index: usize) -> usize {
    PART_BYTES << (index / 1000).saturating_sub(3).min(6)
}

/// The objects of a [`Draft`](crate::admin::recovery::backup::draft::Draft). Dropping it before `finish`
/// aborts the uploads and removes the objects, as a [`cleanup`].
pub(crate) struct Uploads {
    prefix: Prefix,
    files: Vec<Upload>,
    /// The parts that are being sent.
    sending: JoinSet<Result<(), Ended>>,
    has_failed: bool,
    /// Set once the manifest may exist. Nothing is removed from then on.
    is_sealed: bool,
}

struct Upload {
    name: String,
    /// The bytes of the next part.
    pending: PutPayloadMut,
    /// Begun with the first full part. A smaller file is sent in one request.
    multipart: Option<Box<dyn MultipartUpload>>,
    parts: usize,
    may_exist: bool,
}

impl Upload {
    fn new(name: &str) -> Self {
        Self { name: name.to_owned(), pending: empty_part(), multipart: None, parts: 0, may_exist: false }
    }

    fn take_pending(&mut self) -> PutPayload {
        std::mem::replace(&mut self.pending, empty_part()).freeze()
    }

    async fn discard(&mut self, prefix: &Prefix) -> Result<(), Ended> {
        if let Some(multipart) = &mut self.multipart {
            match multipart.abort().await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => self.multipart = None,
                Err(error) => return Err(prefix.join(&self.name).failed(&error)),
            }
        }
        if self.may_exist { prefix.remove(&self.name).await } else { Ok(()) }
    }
}

/// Ends the requests in `sending`. It first lets them finish, because a server may keep a part that it is
/// still storing when the upload is aborted.
async fn stop(sending: &mut JoinSet<Result<(), Ended>>) {
    let _ = tokio::time::timeout(STOP_TIMEOUT, async { while sending.join_next().await.is_some() {} }).await;
    sending.shutdown().await;
}

fn empty_part() -> PutPayloadMut {
    PutPayloadMut::new().with_block_size(ALLOCATION_BYTES)
}

impl Uploads {
    pub(crate) async fn begin(prefix: &Prefix) -> Result<Self, Ended> {
        let count = async || prefix.entries().await.map(|it| it.files.len() + it.folders.len());
        let claim = format!("capstan backup {}\n", change::request_id(None));
        if count().await? > 0 || !prefix.create(UNFINISHED, &claim).await? {
            return Err(error_at(prefix)(NOT_EMPTY));
        }
        let (files, sending) = (Vec::new(), JoinSet::new());
        let uploads = Self { prefix: prefix.clone(), files, sending, has_failed: false, is_sealed: false };
        // Another run may have written a whole backup between the listing and the claim.
        if count().await? > 1 { Err(error_at(prefix)(NOT_EMPTY)) } else { Ok(uploads) }
    }

    pub(crate) const fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(crate) async fn open(&mut self, names: &[String]) -> Result<(), Ended> {
        stop(&mut self.sending).await;
        for file in &mut self.files {
            file.discard(&self.prefix).await.inspect_err(|_| self.has_failed = true)?;
        }
        self.files = names.iter().map(|name| Upload::new(name)).collect();
        Ok(())
    }

    /// Appends a block, and returns its checksum.
    pub(crate) async fn append(&mut self, index: usize, payload: &[u8]) -> Result<u32, Ended> {
        let mut block = Vec::new();
        let sum = wire::write_block(&mut block, payload).await.map_err(error_at(&self.prefix))?;
        let mut rest = &block[..];
        while !rest.is_empty() {
            let file = &mut self.files[index];
            let room = part_bytes(file.parts) - file.pending.content_length();
            let (taken, later) = rest.split_at(room.min(rest.len()));
            file.pending.extend_from_slice(taken);
            if taken.len() == room {
                self.send_part(index).await.inspect_err(|_| self.has_failed = true)?;
            }
            rest = later;
        }
        Ok(sum)
    }

    async fn send_part(&mut self, index: usize) -> Result<(), Ended> {
        self.wait_until_in_flight_at_most(CONCURRENT_PARTS - 1).await?;
        let file = &mut self.files[index];
        let (object, payload) = (self.prefix.join(&file.name), file.take_pending());
        let multipart = match &mut file.multipart {
            Some(multipart) => multipart,
            None => {
                let begun = object.store().put_multipart(&object.key()?).await;
                file.multipart.insert(begun.map_err(|error| object.failed(&error))?)
            }
        };
        let sent = multipart.put_part(payload);
        file.parts += 1;
        self.sending.spawn(async move { sent.await.map_err(|error| object.failed(&error)) });
        Ok(())
    }

    async fn wait_until_in_flight_at_most(&mut self, parts_max: usize) -> Result<(), Ended> {
        while self.sending.len() > parts_max
            && let Some(joined) = self.sending.join_next().await
        {
            joined.map_err(error_at(&self.prefix))??;
        }
        Ok(())
    }

    pub(crate) async fn settle(&mut self) -> Result<(), Ended> {
        self.wait_until_in_flight_at_most(0).await.inspect_err(|_| self.has_failed = true)
    }

    pub(crate) async fn finish(mut self, manifest: String) -> Result<(), Ended> {
        self.complete_files().await.map_err(|ended| error_at("no backup was made")(ended.why()))?;
        self.is_sealed = true;
        let unknown = |ended: Ended| Ended::Failure {
            code: Code::Unknown,
            message: format!("{}. `capstan backup list` shows whether the backup was made", ended.why()),
        };
        if !self.prefix.create(MANIFEST, &manifest).await.map_err(unknown)? {
            return Err(error_at(&self.prefix)(
                "another run wrote a manifest here: give each backup its own prefix",
            ));
        }
        // Beside a manifest the marker has no meaning, so credentials that cannot delete are enough.
        let _ = self.prefix.remove(UNFINISHED).await;
        Ok(())
    }

    async fn complete_files(&mut self) -> Result<(), Ended> {
        for index in 0..self.files.len() {
            if self.files[index].multipart.is_some() && !self.files[index].pending.is_empty() {
                self.send_part(index).await?;
            }
        }
        self.settle().await?;
        for file in &mut self.files {
            let (object, whole) = (self.prefix.join(&file.name), file.take_pending());
            file.may_exist = true;
            let stored = match &mut file.multipart {
                Some(multipart) => multipart.complete().await,
                None => object.store().put(&object.key()?, whole).await,
            };
            stored.map_err(|error| object.failed(&error))?;
            file.multipart = None;
        }
        Ok(())
    }
}

impl Drop for Uploads {
    fn drop(&mut self) {
        if self.is_sealed {
            return;
        }
        let (prefix, mut files) = (self.prefix.clone(), std::mem::take(&mut self.files));
        let mut sending = std::mem::take(&mut self.sending);
        cleanup::start(async move {
            stop(&mut sending).await;
            let mut failure = None;
            for file in &mut files {
                failure = failure.or(file.discard(&prefix).await.err());
            }
            // If the files cannot be removed, keep the marker.
            let removed = match failure {
                None => prefix.remove(UNFINISHED).await,
                Some(ended) => Err(ended),
            };
            if let Err(ended) = removed {
                logging::error(&format!("warning: the unfinished backup was not removed: {}", ended.why()));
            }
        });
    }
}
