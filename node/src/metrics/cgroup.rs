//! Finds how much memory this process may use: the smallest limit of its cgroup (v1 or v2) and that cgroup's
//! ancestors, or else the machine's memory.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};

/// A version of the kernel's cgroup interface. A host may have both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

impl Version {
    const fn limit_file(self) -> &'static str {
        match self {
            Self::V1 => "memory.limit_in_bytes",
            Self::V2 => "memory.max",
        }
    }

    const fn usual_mount_point(self) -> &'static str {
        match self {
            Self::V1 => "/sys/fs/cgroup/memory",
            Self::V2 => "/sys/fs/cgroup",
        }
    }
}

/// Returns the bytes of memory of the machine.
pub(crate) fn physical_memory() -> u64 {
    let system = rustix::system::sysinfo();
    (system.totalram as u64).saturating_mul(system.mem_unit.into())
}

/// Tells `config` how much memory this process may use now, for a `maxmemory` that is a percentage.
pub(crate) fn refresh_available_memory(config: &capstan_node_engine::config::Config) {
    if let Some(bytes) = available_memory() {
        config.set_available_memory(bytes);
    }
}

/// Returns the bytes of memory that this process may use. Returns `None` if a file cannot be read just now,
/// as when no file descriptor is free, because that file may hold the limit.
pub(crate) fn available_memory() -> Option<u64> {
    limit_within(physical_memory(), |path| std::fs::read_to_string(path))
}

fn limit_within(physical: u64, read: impl Fn(&Path) -> io::Result<String>) -> Option<u64> {
    let has_failed = Cell::new(false);
    let note = |error: &io::Error| {
        let is_lasting = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied);
        has_failed.set(has_failed.get() || !is_lasting);
    };
    let limit = smallest_limit(|path| read(path).inspect_err(note).ok());
    (!has_failed.get()).then(|| limit.map_or(physical, |limit| limit.min(physical)))
}

/// Returns the smallest memory limit of the process's cgroups. `read` returns the contents of a file.
fn smallest_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let memberships = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
    let files = memberships.lines().filter_map(membership).flat_map(|it| limit_files(it, &mounts));
    // A cgroup without a limit has `max` in v2, and a huge number in v1.
    files.filter_map(|file| read(&file)?.trim().parse().ok()).min()
}

/// Parses a line of `/proc/self/cgroup`, if it names the cgroup that controls memory.
fn membership(line: &str) -> Option<(Version, &Path)> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    match controllers {
        "" => Some((Version::V2, Path::new(path))),
        _ => has_memory(controllers).then(|| (Version::V1, Path::new(path))),
    }
}

fn has_memory(controllers: &str) -> bool {
    controllers.split(',').any(|name| name == "memory")
}

/// Parses a line of `/proc/self/mountinfo`, if it mounts the memory controller of `version`. Returns the
/// cgroup that is mounted, and the mount point.
fn mount(line: &str, version: Version) -> Option<(&str, &str)> {
    let (place, file_system) = line.split_once(" - ")?;
    let (mut place, mut file_system) = (place.split(' ').skip(3), file_system.split(' '));
    let matches = match version {
        Version::V1 => file_system.next()? == "cgroup" && has_memory(file_system.nth(1)?),
        Version::V2 => file_system.next()? == "cgroup2",
    };
    place.next().zip(place.next()).filter(|_| matches)
}

/// Returns the files that may hold a limit of `cgroup` or of one of its ancestors.
fn limit_files((version, cgroup): (Version, &Path), mounts: &str) -> Vec<PathBuf> {
    let mounts = mounts.lines().filter_map(|line| mount(line, version));
    let mut files = Vec::new();
    for (root, mount_point) in mounts.chain([("/", version.usual_mount_point())]) {
        let ancestors = cgroup.strip_prefix(root).into_iter().flat_map(Path::ancestors);
        files.extend(ancestors.map(|path| Path::new(mount_point).join(path).join(version.limit_file())));
    }
    files.sort();
    files.dedup();
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(membership: &str, mounts: &str, limits: &[(&str, &str)]) -> Option<u64> {
        let files = [&[("/proc/self/cgroup", membership), ("/proc/self/mountinfo", mounts)], limits].concat();
        smallest_limit(|path| {
            files.iter().find(|(name, _)| Path::new(name) == path).map(|it| it.1.to_owned())
        })
    }

    #[test]
    fn a_missing_file_means_no_limit_but_another_error_means_an_unknown_one() {
        assert_eq!(limit_within(9000, |_| Err(io::ErrorKind::NotFound.into())), Some(9000));
        assert_eq!(limit_within(9000, |_| Err(rustix::io::Errno::MFILE.into())), None);
    }

    #[test]
    fn the_smallest_limit_of_a_v2_cgroup_and_its_ancestors_counts() {
        let limits = [
            ("/sys/fs/cgroup/pods/memory.max", "9000\n"),
            ("/sys/fs/cgroup/pods/a/memory.max", "5000\n"),
            ("/sys/fs/cgroup/pods/a/app/memory.max", "max\n"),
            ("/sys/fs/cgroup/pods/b/memory.max", "1000\n"),
        ];
        assert_eq!(limit("0::/pods/a/app\n", "", &limits), Some(5000));
        assert_eq!(limit("0::/other\n", "", &limits), None);
        assert_eq!(limit("0::/\n", "", &[("/sys/fs/cgroup/memory.max", "700\n")]), Some(700));
    }

    #[test]
    fn a_v1_cgroup_is_found_below_the_root_of_its_mount() {
        let mounts = "30 25 0:26 /docker/1 /cg/cpu rw - cgroup cgroup rw,cpu\n\
                      31 25 0:27 /docker/1 /cg/mem rw shared:9 - cgroup cgroup rw,memory\n";
        let limits = [
            ("/cg/cpu/memory.limit_in_bytes", "1\n"),
            ("/cg/mem/memory.limit_in_bytes", "9223372036854771712\n"),
            ("/cg/mem/app/memory.limit_in_bytes", "4096\n"),
        ];
        assert_eq!(limit("5:cpu:/docker/1\n4:memory:/docker/1/app\n0::/\n", mounts, &limits), Some(4096));
    }

    #[test]
    fn malformed_files_give_no_limit() {
        assert_eq!(limit("nonsense\n0::/\n", "x - \n - cgroup2", &[("/sys/fs/cgroup/memory.max", "")]), None);
        assert_eq!(smallest_limit(|_| None), None);
        assert!(available_memory() > Some(0));
    }
}
