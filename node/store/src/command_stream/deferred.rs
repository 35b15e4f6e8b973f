//! Holds back the commands for derived changes until the end of their batch.
//!
//! A batch lists its effects lane by lane, so those of a compaction rule's destination can precede the sample that has
//! caused them. A Redis replica would then overwrite them with its own results.

use super::output::Output;
use std::collections::BTreeMap;

type Command = Vec<Vec<u8>>;

/// The commands that are held back, by database and key.
#[derive(Debug, Default)]
pub(super) struct Deferred(BTreeMap<u8, BTreeMap<Vec<u8>, Vec<Command>>>);

impl Deferred {
    /// Begins to hold back the commands for `key`.
    pub(super) fn begin(&mut self, db: u8, key: &[u8]) {
        if self.commands_of(db, key).is_none() {
            self.0.entry(db).or_default().insert(key.to_vec(), Vec::new());
        }
    }

    /// Returns the commands for `key`, if they are being held back.
    pub(super) fn commands_of(&mut self, db: u8, key: &[u8]) -> Option<&mut Vec<Command>> {
        self.0.get_mut(&db)?.get_mut(key)
    }

    /// Writes the commands for `key`, which must precede another kind of change to it. `out` has selected `db`.
    pub(super) fn release(&mut self, db: u8, key: &[u8], out: &mut Output) {
        if let Some(commands) = self.0.get_mut(&db).and_then(|keys| keys.remove(key)) {
            write(&commands, out);
        }
    }

    pub(super) fn release_all(&mut self, out: &mut Output) {
        for (db, keys) in std::mem::take(&mut self.0) {
            out.select(db);
            keys.values().for_each(|commands| write(commands, out));
        }
    }
}

fn write(commands: &[Command], out: &mut Output) {
    for command in commands {
        out.command(&Vec::from_iter(command.iter().map(Vec::as_slice)));
    }
}
