//! Confines a gateway client's script to one slot: that of its declared keys, or the home of its database.
//!
//! A direct client's script may use every slot of its node. Behind the gateway, such a script would work or fail
//! depending on where the slots happen to be, and a command on the whole database would answer for one shard.

use super::run::Run;
use crate::commands::{Args, Flags, Group, Spec};
use capstan_node_resp::Error;
use capstan_node_resp::key::KeyAt;

impl Run<'_, '_> {
    /// Checks that a command stays in the script's slot, whose lane has been locked since the script began.
    pub(super) fn check_confined(
        &mut self,
        spec: &'static Spec,
        args: Args<'_>,
        keys: &[KeyAt],
    ) -> Result<(), Error> {
        let is_pinned = self.ctx.core.lanes().home(self.ctx.session.db).is_some();
        if spec.flags.contains(Flags::WHOLE_NODE) && spec.name != "info" {
            let is_of_database = matches!(spec.name, "dbsize" | "keys" | "scan" | "randomkey" | "flushdb")
                || spec.selects_by_labels();
            return match is_of_database {
                true if is_pinned => Ok(()),
                true => Err(refusal(
                    spec,
                    "needs all shards in database 0",
                    ", or use a pinned database, such as /1",
                )),
                false => Err(refusal(spec, "needs all shards", "")),
            };
        }
        if spec.group == Group::Cluster || spec.name == "migrate" {
            return Err(refusal(spec, "concerns one node", " to a client port"));
        }
        let Some(first) = keys.first() else { return self.route_channel(spec, args) };
        if keys.iter().any(|key| Some(key.slot) != self.slots.first) {
            return Err(Error::err(
                "Script attempted to access a key outside the slot of its declared keys: declare keys with one hash \
                 tag, or use a pinned database by adding /1 to the URL",
            ));
        }
        // An open home has been checked before the script began, and has all keys of its database.
        if is_pinned && self.slots.is_primary_for(self.ctx) {
            Ok(())
        } else {
            self.take_key(spec, args, first)
        }
    }
}

fn refusal(spec: &Spec, why: &str, remedy: &str) -> Error {
    Error::err(format!("Command '{}' {why}: send it outside the script{remedy}", spec.full_name()))
}
