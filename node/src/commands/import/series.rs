//! Replays the commands of time series, and reports the compaction rules that a sharded cluster cannot keep.
//!
//! Redis logs TS.INCRBY and TS.DECRBY without the time that it has chosen, and old releases do the same for `*`. Any time
//! that a replay chose would be invented, so such a series becomes a placeholder. So does one with a write that fails
//! here, which may have succeeded under the default settings of its server. The keys that rules connect with it follow,
//! because they would miss its later samples.

use super::{Importer, NAME_BYTES_MAX, Remedy};
use crate::commands::framework::invoke::links;
use crate::commands::{Args, Spec};
use capstan_node_store::object::{Kind, ValueType};
use capstan_proto::slot::Slot;
use std::collections::BTreeSet;

/// The name of the type, as TYPE returns it.
const TYPE_NAME: &str = "TSDB-TYPE";
const NO_TIME: &str = "the file lacks the time of a sample";

impl Importer<'_> {
    /// Runs a write command of time series.
    pub(super) fn run_series_command(&mut self, spec: &Spec, args: Args<'_>) {
        for key in args.keys() {
            // Valkey's module has the same commands, with other defaults and results.
            if self.ctx.session.replays_valkey {
                self.result.doubtful_keys.note(key.bytes, "a time series of Valkey");
            }
        }
        let name = || spec.name.to_ascii_uppercase();
        for key in keys_without_time(spec.name, args) {
            if spec.name != "ts.madd" || self.is_series(key) {
                self.give_up_series(key, &format!("{}: {NO_TIME}", name()));
            }
        }
        let failures: Vec<(&[u8], String)> = match spec.run.call(&mut self.ctx, args) {
            Err(why) => args.keys().map(|key| (key.bytes, why.to_string())).collect(),
            Ok(()) if spec.name == "ts.madd" => {
                let reply = String::from_utf8_lossy(self.ctx.out.bytes()).into_owned();
                let items = args.keys().zip(reply.lines().skip(1));
                let failed =
                    items.filter_map(|(key, line)| Some((key.bytes, line.strip_prefix('-')?.to_owned())));
                // Old releases log the failed items too. One whose key is no series has failed on any server.
                failed.filter(|(key, _)| self.is_series(key)).collect()
            }
            Ok(()) => Vec::new(),
        };
        for (key, why) in failures {
            self.give_up_series(key, &format!("{} fails here: {why}", name()));
        }
    }

    fn is_series(&mut self, key: &[u8]) -> bool {
        let data_type =
            self.ctx.data.peek_value(self.key(key)).and_then(|entry| ValueType::of(entry).descriptor());
        data_type.is_some_and(|data_type| data_type.name == TYPE_NAME)
    }

    /// Returns the keys with which `key` has a rule, in either direction.
    fn linked_keys(&mut self, key: &[u8]) -> Vec<Box<[u8]>> {
        let from = self.key(key);
        let mut names = links::names(&mut self.ctx.data, from);
        names.retain(|name| {
            let other = self.key(name);
            links::has_link(&mut self.ctx.data, other, key)
        });
        names
    }

    /// Replaces `key` with a placeholder that gives `reason`, and likewise the keys that rules connect with it.
    fn give_up_series(&mut self, key: &[u8], reason: &str) {
        if self.is_placeholder(key) {
            return;
        }
        self.result.unknown.remedies.insert(Remedy::Rewrite);
        // Rules form no chains, so two steps lead from a destination to the other destinations of its source.
        let mut others = BTreeSet::new();
        for neighbour in self.linked_keys(key) {
            others.extend(self.linked_keys(&neighbour));
            others.insert(neighbour);
        }
        let shared_reason = format!("a compaction rule connects it with '{}'", shown(key));
        others.iter().for_each(|other| self.put_placeholder(self.db, other, &shared_reason, None));
        self.put_placeholder(self.db, key, reason, None);
    }

    /// Reports the rules of `key` whose other key is in another slot. Such a rule works only during the replay.
    fn report_split_rules(&mut self, key: &[u8]) {
        for other in self.linked_keys(key) {
            if self.key(&other).slot != self.key(key).slot {
                let (first, second) = (key.min(&other), key.max(&other));
                let what = format_args!("its compaction rule with '{}' spans two slots", shown(second));
                self.result.unknown.keys.note(first, what);
                self.result.unknown.remedies.insert(Remedy::RuleSlots);
            }
        }
    }

    /// Calls [`Self::report_split_rules`] for all keys of database 0. Each other database is in one slot.
    pub(super) fn report_all_split_rules(&mut self) {
        if !self.ctx.core.engine.is_sharded || !self.select(0) {
            return;
        }
        for slot in Slot::all() {
            let entries = self.ctx.data.lane(slot).slot(slot).entries();
            let candidates = entries.filter(|entry| entry.kind() == Kind::Registered && entry.db() == 0);
            for key in Vec::from_iter(candidates.map(|entry| entry.key().to_vec())) {
                self.report_split_rules(&key);
            }
        }
    }
}

fn shown(key: &[u8]) -> impl std::fmt::Display {
    key[..key.len().min(NAME_BYTES_MAX)].escape_ascii()
}

/// Returns the keys to which the command `name` writes a sample at the current time of its server.
fn keys_without_time<'a>(name: &str, args: Args<'a>) -> Vec<&'a [u8]> {
    let is_given = |at| args.get(at).is_some_and(|time| time != b"*");
    match name {
        "ts.add" if !is_given(2) => vec![args.at(1)],
        "ts.madd" => {
            (1..args.len()).step_by(3).filter(|at| !is_given(at + 1)).map(|at| args.at(at)).collect()
        }
        "ts.incrby" | "ts.decrby" => {
            let option =
                (3..args.len()).take_while(|at| !args.is(*at, "LABELS")).find(|at| args.is(*at, "TIMESTAMP"));
            if option.is_some_and(|at| is_given(at + 1)) { Vec::new() } else { vec![args.at(1)] }
        }
        _ => Vec::new(),
    }
}
