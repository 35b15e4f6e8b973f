//! Starts the nodes of a run: from their own directories, from copies, or on other machines.

use super::Run;
use crate::disks::copies::Directory;
use crate::disks::history::Serial;
use crate::disks::plan::Return;
use rand::RngExt;
use rand::seq::IndexedRandom;

/// A node's directory at some time, and the state that the node must recover from it.
pub(super) struct Backup {
    directory: Directory,
    state: Serial,
}

/// The directories of a node that are not in use.
#[derive(Default)]
pub(super) struct Backups {
    /// The directory as it was before an earlier start.
    older: Option<Backup>,
    /// The node's newest directory, while an older copy is in its place and has not registered.
    newest: Option<Backup>,
}

impl Run {
    /// Starts a node. In the return scenario, chance decides from which directory and on which machine.
    pub(super) fn start(&mut self, node: usize) {
        if self.setup.finale.is_none() || self.nodes[node].id.is_none() {
            return self.start_in_place(node);
        }
        let older = self.backups[node].older.take();
        if self.backups[node].newest.is_none() {
            let present = self.backup(node);
            match older.filter(|_| self.rng.random_ratio(1, 3)) {
                Some(older) => {
                    self.world.stage.event(&format!("n{} gets an older copy", node + 1));
                    self.backups[node].newest = Some(present);
                    self.restore(node, older);
                }
                None => self.backups[node].older = Some(present),
            }
        }
        let how = Return::ELSEWHERE.choose(&mut self.rng).copied().filter(|_| self.rng.random_ratio(2, 3));
        self.start_as(node, how.unwrap_or(Return::InPlace));
    }

    pub(super) fn start_as(&mut self, node: usize, how: Return) {
        self.world.stage.count(&format!("return: {how:?}"));
        self.world.stage.event(&format!("n{} returns: {how:?}", node + 1));
        self.relocations += 1;
        self.world.hosts[node].relocate(how, self.relocations);
        self.start_in_place(node);
    }

    /// Starts a node that has exited on its own. If its older copy was refused, the operator first puts the
    /// newest directory back.
    pub(super) fn restart(&mut self, node: usize) {
        if let Some(newest) = self.backups[node].newest.take() {
            self.world.stage.count("older copy: refused");
            self.restore(node, newest);
        }
        self.start_in_place(node);
    }

    /// Discards the newest directory of each node that has registered from an older copy.
    pub(super) fn note_accepted_copies(&mut self) {
        for (node, backups) in self.nodes.iter().zip(&mut self.backups) {
            if node.incarnation.is_some() && backups.newest.take().is_some() {
                self.world.stage.count("older copy: accepted");
            }
        }
    }

    fn start_in_place(&mut self, node: usize) {
        (self.nodes[node].is_up, self.nodes[node].was_started) = (true, true);
        self.world.shared.lock().powered_off.retain(|id| Some(*id) != self.nodes[node].id);
        self.world.start(node);
    }

    fn backup(&self, node: usize) -> Backup {
        let state = self.nodes[node].id.map_or(0, |id| self.world.shared.lock().judge.member(id).state());
        Backup { directory: self.world.hosts[node].snapshot(), state }
    }

    fn restore(&mut self, node: usize, backup: Backup) {
        self.world.hosts[node].restore(backup.directory);
        if let Some(id) = self.nodes[node].id {
            self.world.shared.lock().judge.restored(id, backup.state, self.world.ms);
        }
    }
}
