//! openraft's state machine: applies committed entries, builds and installs snapshots, and publishes changes
//! to watchers.
//!
//! All decisions are made by [`State::apply`]. The state is kept only in memory; the log and the last
//! snapshot make it durable. Readers take an `Arc` of the state, and applying an entry copies the state only
//! if a reader still holds that `Arc`.

use super::feed::{Change, Feed, Follow};
use super::journal::Journal;
use super::log_store::{SNAPSHOT, unreadable};
use super::types::{Entry, LogId, Reply, Snapshot, SnapshotData, SnapshotMeta, StoredMembership, TypeConfig};
use crate::state::{Command, Operation, State, Switches};
use capstan_proto::codec;
use capstan_proto::env::Op;
use capstan_proto::ids::{LeaderId, MetaId, Version};
use capstan_proto::level::Level;
use capstan_proto::rules::{Break, Rules};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use tokio_stream::{Stream, StreamExt};

/// The version byte of an encoded snapshot (`Image`), and of the `Record` that holds it in the store.
const FORMAT: u8 = 1;

/// The contents of a snapshot, as sent to followers and kept in the store.
#[derive(Serialize, Deserialize)]
struct Image {
    applied: Option<LogId>,
    membership: StoredMembership,
    ever: BTreeSet<u64>,
    /// The output of [`State::encode`], which has its own version byte.
    state: Vec<u8>,
    /// CRC-32C of `state`.
    checksum: u32,
}

/// The stored form of a snapshot: an encoded `Image` and its metadata.
#[derive(Serialize, Deserialize)]
struct Record {
    meta: SnapshotMeta,
    image: Vec<u8>,
}

fn read_record(bytes: &[u8]) -> io::Result<Record> {
    codec::decode(FORMAT, bytes).map_err(|why| unreadable("the snapshot", &why))
}

/// Returns the last log entry that the store's snapshot record covers.
pub(super) fn last_log_id_of(record: &[u8]) -> io::Result<Option<LogId>> {
    Ok(read_record(record)?.meta.last_log_id)
}

struct Inner {
    state: Arc<State>,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// The ids of all past and present members. An id is never reused.
    used_ids: BTreeSet<u64>,
    feed: Feed,
    snapshot: Option<Snapshot>,
    switches: Switches,
}

/// The applied state of this server, shared between openraft and all readers.
pub struct Machine {
    inner: Mutex<Inner>,
    /// Held while a snapshot is written, so that an older one never replaces a newer one.
    saving: tokio::sync::Mutex<()>,
}

impl Machine {
    /// Restores the machine from the store's snapshot record, or creates an empty one if there is none.
    pub(crate) fn open(record: Option<&[u8]>) -> io::Result<Arc<Self>> {
        let mut inner = Inner {
            state: Arc::new(State::default()),
            applied: None,
            membership: StoredMembership::default(),
            used_ids: BTreeSet::new(),
            feed: Feed::starting_at(Version::default()),
            snapshot: None,
            switches: Switches::default(),
        };
        if let Some(bytes) = record {
            let record = read_record(bytes)?;
            let (image, state) = read_image(&record.image).map_err(|why| unreadable("the snapshot", &why))?;
            inner.restore(image, state, Snapshot { meta: record.meta, snapshot: Arc::new(record.image) });
        }
        Ok(Arc::new(Self { inner: Mutex::new(inner), saving: tokio::sync::Mutex::default() }))
    }

    /// For simulations: makes the state machine apply commands under `rules`, if they inject one of the two
    /// bugs that affect it. If `rules` merely disable safety rules, the state machine keeps all its checks.
    pub(super) fn inject_bugs(&self, rules: Rules) {
        if rules.is_broken(Break::StaleReplicaPromoted) || rules.is_broken(Break::OldEpochAcknowledgement) {
            self.inner.lock().switches.rules = rules;
        }
    }

    /// Returns the applied state. This is cheap, but hold the result only briefly.
    pub fn state(&self) -> Arc<State> {
        Arc::clone(&self.inner.lock().state)
    }

    /// Returns the current feature level.
    pub fn level(&self) -> Level {
        self.inner.lock().state.topology().level
    }

    /// Subscribes to the changes after version `from`.
    pub fn follow(&self, from: Option<Version>) -> Follow {
        let inner = self.inner.lock();
        inner.feed.follow(from, inner.state.topology())
    }

    /// Returns the ids of all past and present members, according to the applied log.
    pub(crate) fn used_ids(&self) -> BTreeSet<u64> {
        self.inner.lock().used_ids.clone()
    }

    /// Returns whether `id` is a member, according to the applied log.
    pub(crate) fn is_member(&self, id: u64) -> bool {
        self.inner.lock().membership.membership().get_node(&id).is_some()
    }

    /// Returns the number of voters if `id` is one of them, according to the applied log.
    pub(super) fn voter_count_including(&self, id: u64) -> Option<usize> {
        super::types::voter_count_including(self.inner.lock().membership.membership(), id)
    }

    fn snapshot_is_older_than(&self, fresh: &Snapshot) -> bool {
        let inner = self.inner.lock();
        inner.snapshot.as_ref().is_none_or(|old| old.meta.last_log_id <= fresh.meta.last_log_id)
    }

    /// Returns the index of the last applied entry.
    pub(crate) fn applied(&self) -> u64 {
        self.inner.lock().applied.map_or(0, |applied| applied.index)
    }
}

impl Inner {
    fn restore(&mut self, image: Image, state: State, kept: Snapshot) {
        self.feed = Feed::starting_at(state.version());
        self.state = Arc::new(state);
        self.applied = image.applied;
        self.membership = image.membership;
        self.used_ids = image.ever;
        self.snapshot = Some(kept);
    }

    fn apply(&mut self, entry: Entry) -> Reply {
        let LogId { leader_id, index } = entry.log_id;
        self.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => Reply::Nothing,
            EntryPayload::Membership(membership) => {
                self.used_ids.extend(membership.nodes().map(|(id, _)| *id));
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                Reply::Nothing
            }
            EntryPayload::Normal(command) => {
                let leader = LeaderId { term: leader_id.term, node: MetaId(leader_id.node_id) };
                let before = self.state.version();
                let (_, inner) = command.in_timeline();
                let members: &[Command] =
                    if let Operation::Batch(members) = &inner.operation { members } else { &[] };
                let known = |member: &Command| self.state.outcome_of(&member.request).is_some();
                let members_repeated = members.iter().map(known).collect();
                let applied =
                    Arc::make_mut(&mut self.state).apply_with(self.switches, index, leader, &command);
                let version = self.state.version();
                // Publish a new version even if no row changed. A node's grant waits until the node has
                // reached a certain version, so the node must learn of it (rule `grant-waits-for-version`).
                if version != before || !applied.rows.is_empty() {
                    self.feed.publish(Change::new(version, applied.rows));
                }
                Reply::Applied { outcome: applied.outcome, repeated: applied.repeated, members_repeated }
            }
        }
    }
}

fn read_image(bytes: &[u8]) -> Result<(Image, State), String> {
    let image: Image = codec::decode(FORMAT, bytes).map_err(|why| why.to_string())?;
    if crc32c::crc32c(&image.state) != image.checksum {
        return Err("checksum mismatch".to_owned());
    }
    let state = State::decode(&image.state).map_err(|why| why.to_string())?;
    Ok((image, state))
}

/// The state machine that openraft drives. There is one per server.
pub struct StateMachine {
    machine: Arc<Machine>,
    journal: Journal,
}

/// Builds a snapshot of the state as it was when the builder was created.
pub struct SnapshotBuilder {
    machine: Arc<Machine>,
    journal: Journal,
    state: Arc<State>,
    applied: Option<LogId>,
    membership: StoredMembership,
    used_ids: BTreeSet<u64>,
}

impl StateMachine {
    pub(crate) fn new(machine: Arc<Machine>, log: &super::log_store::LogStore) -> Self {
        Self { machine, journal: log.journal() }
    }
}

/// Runs `work`, which encodes or decodes a snapshot and can take milliseconds. It runs on a blocking thread
/// if the journal has a writer thread, and otherwise inline.
async fn run_blocking<T: Send + 'static>(
    journal: &Journal,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    match journal {
        Journal::Inline(..) => Ok(work()),
        Journal::Thread(_) => tokio::task::spawn_blocking(work).await.map_err(io::Error::other),
    }
}

async fn save(journal: &Journal, kept: &Snapshot) -> io::Result<()> {
    let kept = kept.clone();
    let encode = move || codec::encode(FORMAT, &Record { meta: kept.meta, image: kept.snapshot.to_vec() });
    let bytes = run_blocking(journal, encode).await?.map_err(io::Error::other)?;
    journal.write(vec![Op::Put(SNAPSHOT.to_vec(), bytes)]).await
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let state = Arc::clone(&self.state);
        let (applied, membership, ever) = (self.applied, self.membership.clone(), self.used_ids.clone());
        let encode = move || {
            let state = state.encode()?;
            let checksum = crc32c::crc32c(&state);
            codec::encode(FORMAT, &Image { applied, membership, ever, state, checksum })
        };
        let image = run_blocking(&self.journal, encode).await?.map_err(io::Error::other)?;
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        let kept = Snapshot { meta, snapshot: Arc::new(image) };
        let _saving = self.machine.saving.lock().await;
        // A newer snapshot may have been installed meanwhile. This older one must not replace it, because the
        // log entries between the two are gone.
        if self.machine.snapshot_is_older_than(&kept) {
            save(&self.journal, &kept).await?;
            self.machine.inner.lock().snapshot = Some(kept.clone());
        }
        Ok(kept)
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let inner = self.machine.inner.lock();
        Ok((inner.applied, inner.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let reply = self.machine.inner.lock().apply(entry);
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let inner = self.machine.inner.lock();
        SnapshotBuilder {
            machine: Arc::clone(&self.machine),
            journal: self.journal.clone(),
            state: Arc::clone(&inner.state),
            applied: inner.applied,
            membership: inner.membership.clone(),
            used_ids: inner.used_ids.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, image: SnapshotData) -> io::Result<()> {
        let kept = Snapshot { meta: meta.clone(), snapshot: Arc::clone(&image) };
        let (image, state) =
            run_blocking(&self.journal, move || read_image(&image)).await?.map_err(io::Error::other)?;
        let _saving = self.machine.saving.lock().await;
        save(&self.journal, &kept).await?;
        self.machine.inner.lock().restore(image, state, kept);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.machine.inner.lock().snapshot.clone())
    }
}
