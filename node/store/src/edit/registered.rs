//! The edit of a value of a registered type.

use super::{Edit, WrongType};
use crate::Data;
use crate::effect::{Change, Effect};
use crate::registered::Registered;
use capstan_node_datatype::command::{AnyEdit, EditBody, IfMissing, Outcome};
use capstan_node_datatype::erased::{AnyChange, AnyValue};
use capstan_node_datatype::{Descriptor, Done};
use capstan_node_resp::key::Key;

/// What is logged for a change that no command reproduces on a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WithoutCommand {
    /// The change. A follower then needs a full sync.
    LogChange,
    /// The whole value, which a follower gets by RESTORE.
    LogValue,
}

struct RegisteredEdit<'d, 'l> {
    edit: Edit<'d, 'l, Registered>,
    if_missing: IfMissing,
    without_command: WithoutCommand,
    /// Whether a change was not logged, so that the whole value must be logged at the end.
    must_log_value: bool,
    /// The value was empty after a change. A follower has then deleted the key with its expiry.
    was_emptied: bool,
}

impl Data<'_> {
    /// Runs `body` on the value of `key`, unless it has another type than `data_type`.
    pub fn edit_registered(
        &mut self,
        key: Key<'_>,
        data_type: &'static Descriptor,
        if_missing: IfMissing,
        without_command: WithoutCommand,
        body: EditBody<'_>,
    ) -> Outcome {
        let mut edit = self.edit::<Registered>(key)?;
        if edit.view().is_some_and(|value| value.data_type != data_type) {
            return Err(WrongType.into());
        }
        let mut edit =
            RegisteredEdit { edit, if_missing, without_command, must_log_value: false, was_emptied: false };
        let outcome = body(&mut edit);
        if edit.must_log_value || edit.was_emptied {
            edit.log_for_followers();
        }
        outcome
    }
}

impl RegisteredEdit<'_, '_> {
    /// Logs the whole value, or its expiry and protection. An empty value needs neither, because it is about to be deleted.
    fn log_for_followers(&mut self) {
        let is_empty = self.value().is_none_or(AnyValue::is_empty);
        let Some((bucket, _)) = self.edit.bucket.filter(|_| !is_empty) else { return };
        if self.must_log_value {
            return self.edit.log_value();
        }
        let (db, key) = (self.edit.data.db, self.edit.key);
        let lane = self.edit.data.lane(key.slot);
        let Some(entry) = lane.slot(key.slot).table().get_bucket(bucket) else { return };
        let expiry = entry.expires().map(|at| Change::expire(Some(at)));
        for change in expiry.into_iter().chain(entry.is_protected().then_some(Change::protect(true))) {
            lane.log.record(&Effect { slot: key.slot, db, key: key.bytes, change });
        }
    }
}

impl AnyEdit for RegisteredEdit<'_, '_> {
    fn value(&mut self) -> Option<AnyValue<'_>> {
        self.edit.view()
    }

    fn apply(&mut self, change: AnyChange<'_>) -> Done {
        if self.if_missing == IfMissing::Ignore && self.edit.bucket.is_none() {
            return Done::Nothing;
        }
        let needs_value = self.without_command == WithoutCommand::LogValue
            && (self.must_log_value || change.commands(self.edit.key.bytes, &mut |_| ()).is_err());
        let done = self.edit.apply_and_log(change, !needs_value);
        self.must_log_value |= needs_value && done != Done::Nothing;
        self.was_emptied |= done == Done::Removed && self.value().is_some_and(AnyValue::is_empty);
        done
    }

    fn delete(&mut self) {
        self.edit.clear();
    }
}
