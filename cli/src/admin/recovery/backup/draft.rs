//! A backup being written, to a [`directory`](super::directory) or a [`bucket`](super::bucket).

use super::bucket::Uploads;
use super::directory::Files;
use super::folder::{Folder, error_at};
use super::manifest::{Manifest, Tally};
use super::stored::shard_file;
use crate::output::Ended;
use capstan_node::store::codec;

/// Dropping it before `finish` removes its files.
pub(super) struct Draft {
    target: Target,
    tallies: Vec<Tally>,
    /// The highest database that the files use.
    highest_db: u8,
}

enum Target {
    Directory(Files),
    Bucket(Uploads),
}

impl Draft {
    /// Claims `folder`, which must be new or empty.
    pub(super) async fn begin(folder: &Folder) -> Result<Self, Ended> {
        let target = match folder {
            Folder::Directory(dir) => Target::Directory(Files::begin(dir)?),
            Folder::Bucket(prefix) => Target::Bucket(Uploads::begin(prefix).await?),
        };
        Ok(Self { target, tallies: Vec::new(), highest_db: 0 })
    }

    /// Starts an empty file for each of `shards`, given as its number and the expected size of its file in
    /// bytes. Discards the files of an earlier call.
    pub(super) async fn open(&mut self, shards: impl IntoIterator<Item = (u32, u64)>) -> Result<(), Ended> {
        let wanted = Vec::from_iter(shards.into_iter().map(|(shard, bytes)| (shard_file(shard), bytes)));
        self.tallies = vec![Tally::default(); wanted.len()];
        self.highest_db = 0;
        match &mut self.target {
            Target::Directory(files) => files.open(&Vec::from_iter(wanted.into_iter().map(|(name, _)| name))),
            Target::Bucket(uploads) => uploads.open(&wanted).await,
        }
    }

    /// Appends `payload` as one block to the file at `index`, in the order given to `open`. Returns the
    /// file's updated size and checksum.
    pub(super) async fn append(&mut self, index: usize, payload: &[u8]) -> Result<Tally, Ended> {
        if !payload.is_empty() {
            let sum = match &mut self.target {
                Target::Directory(files) => files.append(index, payload).await?,
                Target::Bucket(uploads) => uploads.append(index, payload).await?,
            };
            self.tallies[index].add(payload, sum);
            let mut rest = payload;
            while let Ok((effect, after)) = codec::decode(rest) {
                (self.highest_db, rest) = (self.highest_db.max(effect.db), after);
            }
        }
        Ok(self.tallies[index])
    }

    /// Waits until nothing is being written in the background.
    pub(super) async fn settle(&mut self) -> Result<(), Ended> {
        match &mut self.target {
            Target::Directory(_) => Ok(()),
            Target::Bucket(uploads) => uploads.settle().await,
        }
    }

    /// Returns whether a request to the bucket has failed in spite of its retries.
    pub(super) fn has_given_up(&self) -> bool {
        matches!(&self.target, Target::Bucket(uploads) if uploads.has_failed())
    }

    /// Makes the files durable, and then writes the manifest.
    pub(super) async fn finish(self, manifest: &Manifest) -> Result<(), Ended> {
        let text = manifest.write(self.highest_db).map_err(error_at("the manifest cannot be written"))?;
        match self.target {
            Target::Directory(files) => files.finish(&text).await,
            Target::Bucket(uploads) => uploads.finish(text).await,
        }
    }
}
