//! Detects client writes to the target, so that an import that still runs after clients have switched does
//! not overwrite their data.
//!
//! The import knows of the switch only if it made it itself (`Until::Cutover`). Otherwise it infers the
//! switch when the target's INFO commandstats counts write commands that the import did not send.
//!
//! The counts are read every second, once the target has caught up. The writes of the last second before a
//! target primary fails are therefore missed. So are those between two runs, if the first was killed or
//! failed while it replayed commands on a large key. An empty target is never refused.

use super::Options;
use super::state::Runs;
use crate::client::{Client, unless_transient};
use crate::{Error, Result, resp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The write commands that an import or a slot migration at the target uses, which do not count as client
/// writes.
const NON_CLIENT_WRITES: [&str; 7] =
    ["restore", "unlink", "migrate", "restore-asking", "bless", "bless|set", "bless|clear"];
/// The same for the commands that define function libraries and search indexes.
const DEFINITION_PREFIXES: [&str; 3] = ["function", "ft.", "_ft."];
/// The commands with this prefix define nothing: they change suggestion dictionaries, which are keys.
const SUGGESTION_PREFIX: &str = "ft.sug";

/// The commands by which clients change keys at a server.
pub(super) struct WriteCommands(BTreeSet<String>);

impl WriteCommands {
    /// Fetches the server's write commands. The set is empty if the server refuses ACL CAT.
    pub(super) async fn of(client: &mut Client) -> Result<Self> {
        let (node, command) =
            (client.layout.serving().into_iter().next(), resp::encode(&["ACL", "CAT", "write"]));
        let node = node.unwrap_or_default();
        let reply =
            unless_transient(client.call(&node, 0, &command).await?, "ACL CAT", &client.label(&node))?;
        let is_of_clients = |name: &String| {
            let begins_with = |prefix: &str| name.to_lowercase().starts_with(prefix);
            let defines = DEFINITION_PREFIXES.into_iter().any(begins_with) && !begins_with(SUGGESTION_PREFIX);
            !NON_CLIENT_WRITES.contains(&&**name) && !defines
        };
        Ok(Self(reply.items().iter().map(resp::Reply::text).filter(is_of_clients).collect()))
    }

    pub(super) fn are_known(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns how many times a server has executed these commands, from its INFO.
    pub(super) fn calls(&self, info: &str) -> u64 {
        let calls = info.lines().filter_map(|line| {
            let (name, stats) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
            stats.split(',').next().filter(|_| self.0.contains(name))?.parse().ok()
        });
        calls.fold(0, u64::saturating_add)
    }
}

/// Tracks whether clients write to the target. It is saved with the import's progress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Usage {
    /// Whether the target has caught up with the source at least once. Clients are assumed not to switch to
    /// it before that.
    pub(super) was_complete: bool,
    /// The number of commands that the import has replayed on large keys and has not yet seen in the target's
    /// write counts. They are subtracted, because INFO does not distinguish them from client writes.
    pub(super) replays: u64,
    /// Whether the run that saved this value may have replayed more commands afterwards. If so, the next run
    /// cannot attribute higher write counts to clients.
    pub(super) may_replay: bool,
    /// Whether clients may have written to the target since it first caught up.
    is_in_use: bool,
}

impl Usage {
    /// Compares two samples of the target's primaries, to detect client writes between them.
    pub(super) fn observe(&mut self, before: &Runs, now: &Runs) {
        let grown = now.iter().filter_map(|(node, run)| {
            before.get(node).filter(|old| old.id == run.id).map(|old| run.writes.saturating_sub(old.writes))
        });
        let writes = grown.fold(0, u64::saturating_add);
        self.is_in_use |= self.was_complete && writes > self.replays;
        self.replays = self.replays.saturating_sub(writes);
    }

    /// Initializes the state when an import resumes. `has_lost` means that a target primary may have lost
    /// writes since the last run. Its write counts then prove nothing, so a target that had caught up is
    /// assumed to be in use.
    pub(super) fn resume(&mut self, [before, now]: [&Runs; 2], target_keys: u64, has_lost: bool) {
        if !self.may_replay {
            self.observe(before, now);
        }
        let is_in_use = self.is_in_use || self.was_complete && has_lost;
        *self = match target_keys {
            0 => Self::default(),
            _ => Self { was_complete: self.was_complete, is_in_use, ..Self::default() },
        };
    }

    /// Fails if the import might destroy what clients have written.
    pub(super) fn check(self, options: &Options) -> Result<()> {
        if !self.is_in_use || options.allows_target_writes {
            return Ok(());
        }
        Err(Error::Refused(
            "clients may have written to the target since it was in sync, and the import has stopped so that their writes stay. \
             If they have switched to the target, the import is over. Otherwise run it again with --allow-target-writes"
                .into(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::state::Run;
    use super::*;

    const COMPLETE: Usage = Usage { was_complete: true, replays: 0, may_replay: false, is_in_use: false };

    fn runs(id: &str, writes: u64) -> Runs {
        Runs::from([("node".into(), Run { id: id.into(), flushes: Vec::new(), epoch: 1, slots: 1, writes })])
    }

    #[test]
    fn only_writes_of_others_to_a_complete_target_count() {
        let finds = |mut usage: Usage, now| {
            usage.observe(&runs("a", 5), &now);
            usage.is_in_use
        };
        assert!(finds(COMPLETE, runs("a", 6)));
        assert!(!finds(COMPLETE, runs("a", 5)) && !finds(COMPLETE, runs("b", 6)));
        assert!(!finds(Usage::default(), runs("a", 6)));
        let replaying = Usage { replays: 2, ..COMPLETE };
        assert!(!finds(replaying, runs("a", 7)) && finds(replaying, runs("a", 8)));
    }

    #[test]
    fn resume_detects_client_writes_since_the_last_run() {
        let finds = |mut usage: Usage, writes, keys, has_lost| {
            usage.resume([&runs("a", 5), &runs("a", writes)], keys, has_lost);
            usage.is_in_use
        };
        assert!(finds(COMPLETE, 6, 1, false) && finds(COMPLETE, 5, 1, true));
        assert!(!finds(COMPLETE, 5, 1, false));
        assert!(!finds(COMPLETE, 6, 0, true), "an empty target has nothing to lose");
        assert!(
            !finds(Usage { may_replay: true, ..COMPLETE }, 6, 1, false),
            "it was killed between two replays"
        );
    }

    #[test]
    fn calls_are_added_up_for_write_commands() {
        let info = "cmdstat_set:calls=3,usec=1\r\ncmdstat_get:calls=9,usec=1\r\ncmdstat_xgroup|create:calls=1,usec=2\r\n";
        assert_eq!(WriteCommands(["set", "xgroup|create"].map(String::from).into()).calls(info), 4);
    }
}
