//! Where a process runs, and what its data directory shows about the process that ran before it (rule
//! `death-needs-proof`).

use serde::{Deserialize, Serialize};

/// Where a process runs. It shows whether two incarnations ran on the same machine and in the same directory
/// (rule `death-needs-proof`).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct ProcessPlace {
    /// The contents of `/etc/machine-id`, or the boot id if that file is missing. If it is empty, it never
    /// counts as the same machine as another.
    pub machine: String,
    /// `/proc/sys/kernel/random/boot_id`.
    pub boot: String,
    /// The inode of the PID namespace.
    pub pid_namespace: u64,
    /// The device and inode of the lock file that the process holds in its data directory.
    pub folder: (u64, u64),
    /// When that lock file was created, in nanoseconds since 1970. `None` if the file system does not record
    /// it, and in the cluster state below feature level 8.
    #[serde(skip)]
    pub birth_ns: Option<u64>,
}

impl ProcessPlace {
    /// Returns whether the process described by `earlier` must have exited, given that the process described
    /// by `self` holds its data directory's lock. That is so if both locked the same file, on the same
    /// machine, in the same boot and PID namespace.
    #[must_use]
    pub fn proves_end_of(&self, earlier: &Self) -> bool {
        let Self { machine, boot, pid_namespace, folder, birth_ns: _ } = earlier;
        !machine.is_empty()
            && !boot.is_empty()
            && (&self.machine, &self.boot, &self.pid_namespace, &self.folder)
                == (machine, boot, pid_namespace, folder)
            && self.has_same_dir(earlier)
    }

    /// Returns whether both processes seem to have run in the same data directory, and not in a copy of it. A
    /// directory is identified by the inode of its lock file and, because inode numbers are reused, by that
    /// file's birth time if both are known. The device is ignored, because a reboot can renumber devices.
    #[must_use]
    pub const fn has_same_dir(&self, earlier: &Self) -> bool {
        let births_differ =
            matches!((self.birth_ns, earlier.birth_ns), (Some(ours), Some(theirs)) if ours != theirs);
        self.folder.1 == earlier.folder.1 && !births_differ
    }

    /// Returns whether the birth times of both lock files are known and equal.
    #[must_use]
    pub fn has_same_birth(&self, earlier: &Self) -> bool {
        self.birth_ns.is_some() && self.birth_ns == earlier.birth_ns
    }

    /// Returns whether both processes have a machine id, and the ids differ. Many containers have none.
    #[must_use]
    pub fn is_other_machine(&self, earlier: &Self) -> bool {
        let has_id = |place: &Self| !place.machine.is_empty() && place.machine != place.boot;
        has_id(self) && has_id(earlier) && self.machine != earlier.machine
    }
}

/// What the data directory of a registering process shows about the incarnation that the process names as its
/// predecessor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Predecessor {
    /// Nothing is known about its end.
    #[default]
    Unknown = 0,
    /// It has recorded that it ended. That holds on any machine, and in any copy of the directory.
    Ended = 1,
    /// It ran elsewhere: this directory is a copy from an earlier incarnation.
    NewerThanDirectory = 2,
}

impl Predecessor {
    /// Converts the field of a message. A value from a later release shows nothing.
    #[must_use]
    pub const fn from_wire(number: u32) -> Self {
        match number {
            1 => Self::Ended,
            2 => Self::NewerThanDirectory,
            _ => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_inode_is_another_directory_only_if_both_birth_times_are_known() {
        let born = |birth_ns| ProcessPlace {
            machine: "machine".into(),
            boot: "boot".into(),
            pid_namespace: 1,
            folder: (2, 3),
            birth_ns,
        };
        for (earlier, later, is_same) in [
            (Some(5), Some(5), true),
            (Some(5), Some(6), false),
            (None, Some(6), true),
            (Some(5), None, true),
        ] {
            assert_eq!(born(later).has_same_dir(&born(earlier)), is_same, "{earlier:?} {later:?}");
            assert_eq!(born(later).proves_end_of(&born(earlier)), is_same, "{earlier:?} {later:?}");
        }
        assert!(!born(None).has_same_birth(&born(None)));
    }
}
