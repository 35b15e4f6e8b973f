//! Applies a command in four steps: look up its request id, check its leader id (rule
//! `decision-names-leader`), validate it, and commit the whole change.
//!
//! Validation takes `&State` and returns a [`Change`] value, which only [`State::commit`] writes. So a
//! command that is rejected halfway cannot have changed anything.

use super::change::{Change, EventText, check_length};
use super::command::{Command, Operation};
use super::history::{EVIDENCE_MAX, Event, WHY_MAX, clip};
use super::injected_bugs::{Bug, Switches};
use super::outcome::{Applied, Done, Outcome};
use super::rejection::Rejection;
use super::requests::{Digest, FinishedRequest};
use super::{
    State, access, acknowledged, announcements, autopilot, cluster_commands, failover, key_moves, layout,
    levels, libraries, members, migrations, notes, pairing, past, plain, planned, replicas, restore,
    search_indexes, settings, shard_versions, slots, timelines, users, witnesses,
};
use capstan_proto::codec;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{LeaderId, Version};
use capstan_proto::level::Level;
use capstan_proto::rules::Rule;
use capstan_proto::settings::HISTORY_LENGTH;
use capstan_proto::topology::Row;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;

/// The maximum number of commands in one `Operation::Batch`.
pub const BATCH_MAX: usize = 1024;
/// The maximum length of an author's name, in bytes.
const AUTHOR_MAX: usize = 256;

/// The log entry that carries a command.
#[derive(Debug, Clone, Copy)]
struct Entry {
    index: u64,
    leader: LeaderId,
    switches: Switches,
}

impl State {
    /// Like [`State::apply`], but with rules disabled or bugs injected. For tests and models.
    pub fn apply_with(
        &mut self,
        switches: Switches,
        index: u64,
        leader: LeaderId,
        command: &Command,
    ) -> Applied {
        let entry = Entry { index, leader, switches };
        let (seed, command) = command.in_timeline();
        let beginning = timelines::begin(self, seed, index);
        if seed != 0 {
            self.timeline_entry = index;
        }
        let Some(change) = beginning else { return self.apply_all(entry, command) };
        let (_, lineage_rows) = self.commit(entry, command, change);
        let applied = self.apply_all(entry, command);
        Applied { rows: last_of_each([lineage_rows, applied.rows].concat()), ..applied }
    }

    /// Applies `command`, or each command of its batch.
    fn apply_all(&mut self, entry: Entry, command: &Command) -> Applied {
        let Operation::Batch(members) = &command.operation else {
            return self.apply_one(entry, command);
        };
        if let Err(rejection) = validate_batch(entry, command, members) {
            return rejected(rejection);
        }
        let mut rows = Vec::new();
        let mut outcomes = Vec::with_capacity(members.len());
        let mut repeated = true;
        for member in members {
            let applied = self.apply_one(entry, member);
            rows.extend(applied.rows);
            outcomes.push(applied.outcome);
            repeated &= applied.repeated;
        }
        let done = Done::Batch(outcomes);
        Applied {
            outcome: Outcome::Done { version: self.topology.version, done },
            rows: last_of_each(rows),
            repeated,
        }
    }

    fn apply_one(&mut self, entry: Entry, command: &Command) -> Applied {
        let digest = digest_of(&command.operation);
        if let Some(known) = self.requests.find(&command.request)
            && !entry.switches.planted.has(Bug::RequestForgotten)
        {
            return match known.digest == digest {
                true => Applied { outcome: known.outcome.clone(), rows: Vec::new(), repeated: true },
                false => rejected(Rejection::RequestIdReused),
            };
        }
        let judged = self.judge(entry, command);
        // Such commands are harmless to repeat, and so frequent that they would displace the operators' requests.
        let is_routine = judged.as_ref().is_ok_and(|change| change.acknowledged.is_some());
        let (outcome, rows) = match judged {
            Ok(change) => self.commit(entry, command, change),
            Err(rejection) => (Outcome::Rejected(rejection), Vec::new()),
        };
        if let Some(outcome) = levels::remembered(self.topology.level, &outcome).filter(|_| !is_routine) {
            self.requests.remember(FinishedRequest { request: command.request, digest, outcome });
        }
        Applied { outcome, rows, repeated: false }
    }

    fn judge(&self, entry: Entry, command: &Command) -> Result<Change, Rejection> {
        validate_leader(entry, command)?;
        check_length("author", &command.author, AUTHOR_MAX)?;
        if self.topology.group.is_none() && !matches!(command.operation, Operation::Found { .. }) {
            return Err(Rejection::NotFounded);
        }
        let change = match &command.operation {
            Operation::Message(message) => {
                self.judge_operation(entry, command, &message.read().map_err(levels::unreadable)?)
            }
            operation => self.judge_operation(entry, command, operation),
        }?;
        plain::check_rows(&self.topology, &change.rows)?;
        let change = pairing::add_consequences(&self.topology, change, command.leader)?;
        Ok(match command.leader {
            None => autopilot::overrides::pause_if_overridden(&self.topology, change),
            Some(_) => change,
        })
    }

    /// Judges `operation`, which is that of `command` after it has been decoded.
    fn judge_operation(
        &self,
        entry: Entry,
        command: &Command,
        operation: &Operation,
    ) -> Result<Change, Rejection> {
        let (Switches { rules, planted }, now) = (entry.switches, self.latest.max(command.at));
        match operation {
            Operation::Found { group } => members::found(self, *group),
            Operation::Register(register) => members::register(self, register, command.leader, rules),
            Operation::Dead { node, token } => {
                members::dead(self, *node, *token, None, command.leader, rules)
            }
            Operation::Exited { node, token, exit } => {
                members::dead(self, *node, *token, Some(*exit), command.leader, rules)
            }
            Operation::Update { node, incarnation, what } => members::update(self, *node, *incarnation, what),
            Operation::Join { node, role } => members::joining::join(self, *node, *role),
            Operation::AddSlots { shard, ranges } => slots::add_slots(self, *shard, ranges, planted),
            Operation::Replicate { node, shard } => members::joining::replicate(self, *node, *shard),
            Operation::Promote(promote) => {
                failover::promote(self, promote, command.leader, command.at, entry.switches)
            }
            Operation::BeginPlanned { shard, candidate, expected_epoch, last_attempt, why } => {
                planned::begin(self, *shard, *candidate, *expected_epoch, *last_attempt, why)
            }
            Operation::BeginForced { shard, candidate, expected_epoch, last_attempt, who, why } => {
                check_length("operator", who, AUTHOR_MAX)?;
                planned::begin_forced(self, *shard, *candidate, *expected_epoch, *last_attempt, who, why)
            }
            Operation::EndAttempt { shard, attempt, why } => planned::end(self, *shard, *attempt, why),
            Operation::Drain { node, what } => planned::drain(self, *node, *what),
            Operation::Note { shard, node, what, evidence, delay_ms } => {
                notes::note(self, *shard, *node, *what, evidence, *delay_ms)
            }
            Operation::SetSetting { name, value } => settings::set_setting(self, name, value, now, rules),
            Operation::InitSetting { node, name, value } => {
                settings::init_setting(self, *node, name, value, now, rules)
            }
            Operation::Raise { level, evidence } => levels::raise(self, *level, evidence, now),
            Operation::Evict { node, incarnation, why } => members::evict(self, *node, *incarnation, why),
            Operation::MoveReplica(what) => replicas::judge(self, what, command.leader),
            Operation::Asked { node, ask } => cluster_commands::judge(self, *node, ask, planted)
                .map(|change| layout::explained(self, command.leader.is_some(), change)),
            Operation::BeginMigration { request, why } => migrations::begin(self, request, why)
                .map(|change| layout::stopped_by(self, command.leader.is_none(), change)),
            Operation::EndMigration { migration, end } => {
                migrations::end(self, *migration, end, command.leader, rules)
                    .map(|change| layout::stopped_by(self, command.leader.is_none(), change))
            }
            Operation::EndAnnouncement(end) => announcements::judge(self, end, command.leader, rules),
            Operation::Layout(change) => layout::judge(self, change, command.request, rules),
            Operation::Restore(what) => restore::judge(self, what, rules),
            Operation::Access(change) => access::judge(self, change, command),
            Operation::Libraries(change) => libraries::judge(self, change),
            Operation::SearchIndex(change) => search_indexes::judge(self, change),
            Operation::Users(change) => users::judge(self, change),
            Operation::Witnesses(change) => witnesses::judge(self, change, command.leader, rules),
            Operation::Outage(outage) => Ok(outage.record(self)),
            Operation::Want(rows) => super::wanted::judge(self, rows),
            Operation::RecordAcknowledged(reported) => Ok(acknowledged::record(self, reported)),
            Operation::Autopilot(change) => autopilot::judge(self, change),
            Operation::AutopilotStep(step) => autopilot::steps::judge(self, step, command, rules),
            Operation::Pairing(request) => pairing::judge(self, request),
            Operation::PoweredOff { node, incarnation } => witnesses::powered_off(self, *node, *incarnation),
            Operation::Lost { node, incarnation, powered_off } => {
                members::lost(self, *node, *incarnation, *powered_off, command.leader, rules)
            }
            // A batch or a message may not be nested in another.
            Operation::Batch(_) | Operation::Message(_) | Operation::InTimeline { .. } => {
                Err(Rejection::BadBatch { most: BATCH_MAX as u32 })
            }
        }
    }

    /// Writes a validated change. This is the only place that modifies the topology.
    fn commit(&mut self, entry: Entry, command: &Command, change: Change) -> (Outcome, Vec<Row>) {
        let generation = change.generation.unwrap_or(self.topology.version.generation);
        let version = Version { generation, index: entry.index };
        let mut rows = Vec::with_capacity(change.rows.len());
        let mut replaced = Vec::new();
        for row in change.rows {
            let concerned = shard_versions::affected_shards(&self.topology, &row);
            let config = shard_versions::config_scope(&self.topology, &row);
            let old = past::replaced_by(&self.topology, &row);
            if self.topology.change(row.clone()) {
                self.touched.note(&row, &concerned, version);
                config.into_iter().for_each(|scope| self.touched.note_config(scope, version));
                rows.push(row);
                replaced.extend(old);
            }
        }
        let key_move = change.key_move.filter(|_| self.topology.level >= Level::MERGED_MOVE_EVENTS);
        self.past.note(self.topology.version, version, &replaced, key_move.map(|_| command.at));
        if !rows.is_empty() {
            self.topology.version = version;
        }
        if rows.iter().any(|row| matches!(row, Row::Level(_))) {
            self.requests.convert_rejections_to_text();
        }
        self.latest = self.latest.max(command.at);
        if let Some(credentials) = change.credentials {
            self.credentials = credentials;
        }
        if let Some(positions) = change.acknowledged {
            self.acknowledged = positions;
        }
        self.lowered = change.lowered.or(self.lowered);
        self.shards_founded = self.shards_founded.saturating_add(change.shards_created);
        if let Some((shard, what)) = change.noted {
            self.notes.keep(shard, what);
        }
        if let Some(told) = change.event {
            let event = event(version, command.at, &command.author, told, self.topology.level);
            match key_move {
                Some(step) => key_moves::record(&mut self.history, &self.topology, step, event),
                None => self.history.push(event),
            }
        }
        for told in change.further_events {
            self.history.push(event(version, command.at, &command.author, told, self.topology.level));
        }
        let length = self.topology.setting_number(HISTORY_LENGTH);
        let bytes = levels::history_bytes_max(self.topology.level);
        self.history.trim(usize::try_from(length).unwrap_or(usize::MAX), bytes);
        self.past.trim(&self.history);
        (Outcome::Done { version: self.topology.version, done: change.done }, rows)
    }
}

fn rejected(rejection: Rejection) -> Applied {
    Applied { outcome: Outcome::Rejected(rejection), rows: Vec::new(), repeated: false }
}

fn validate_batch(entry: Entry, command: &Command, members: &[Command]) -> Result<(), Rejection> {
    validate_leader(entry, command)?;
    match members.is_empty() || members.len() > BATCH_MAX {
        true => Err(Rejection::BadBatch { most: BATCH_MAX as u32 }),
        false => Ok(()),
    }
}

/// Rejects a decision that was made under one leader id but appears in a log entry of another (rule
/// `decision-names-leader`).
fn validate_leader(entry: Entry, command: &Command) -> Result<(), Rejection> {
    match command.leader {
        Some(decided)
            if decided != entry.leader && entry.switches.rules.on(Rule::DecisionsNameTheirLeader) =>
        {
            Err(Rejection::ForeignLeader { decided, committed: entry.leader })
        }
        Some(_) | None => Ok(()),
    }
}

fn digest_of(operation: &Operation) -> Digest {
    // Encoding cannot fail, because an operation is plain data without maps or floats. If it did fail,
    // different operations would get the same digest. A reused request id would then get the earlier reply,
    // and no change would be applied twice.
    let bytes = codec::encode(0, operation).unwrap_or_default();
    let mut digest = [0; 16];
    digest.copy_from_slice(&Sha256::digest(&bytes)[..16]);
    Digest(digest)
}

fn event(version: Version, time: UnixMs, who: &str, told: EventText, level: Level) -> Event {
    #[cfg(test)]
    super::tests::events::assert_sentences_match_facts(&told);
    Event {
        version,
        time,
        who: who.to_owned(),
        what: clip(&told.what, WHY_MAX),
        why: clip(&told.why, WHY_MAX),
        evidence: clip(&told.evidence, EVIDENCE_MAX),
        subject: told.subject,
        key_move: None,
        facts: (level >= Level::EVENT_FACTS).then_some(told.facts),
    }
}

/// Drops each row that a later row with the same [`Row::key`] replaces. Rows about slot ranges have no such
/// key, so all of them are kept, in order.
fn last_of_each(rows: Vec<Row>) -> Vec<Row> {
    let mut seen = BTreeSet::new();
    let mut kept: Vec<Row> =
        rows.into_iter().rev().filter(|row| row.key().is_none_or(|key| seen.insert(key))).collect();
    kept.reverse();
    kept
}
