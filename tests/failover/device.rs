//! A real file system for a server: ext4 on a loop device over an image file. Needs root.
//!
//! A simulated power cut keeps what the kernel had sent to the device, and drops the page cache and the open
//! transaction of ext4's journal. The drive's own cache is not simulated, so data that was sent but not
//! flushed survives.

use capstan_tests::deadline::WaitInTime;
use capstan_tests::needs;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Environment variable set for the copy of the test that runs in the mount namespace.
const IN_NAMESPACE: &str = "CAPSTAN_TEST_IN_MOUNT_NAMESPACE";

/// Runs the calling test again in a mount namespace of its own. Its mounts and their loop devices end with
/// the namespace.
pub(crate) fn apart(test: impl FnOnce()) {
    if std::env::var_os(IN_NAMESPACE).is_some() {
        return test();
    }
    needs::programs(&["sh", "unshare", "mount", "mkfs.ext4", "fsfreeze"]);
    if File::options().write(true).open("/dev/loop-control").is_err() || !rustix::process::geteuid().is_root()
    {
        needs::missing("root and loop devices to mount file systems");
    }
    let mut again = Command::new("unshare");
    again.arg("--mount").arg(std::env::current_exe().expect("this program")).env(IN_NAMESPACE, "1");
    again.args([
        "--exact",
        "--include-ignored",
        "--nocapture",
        std::thread::current().name().expect("a test"),
    ]);
    // Captured, so that the inner harness's result line is not counted as another test's.
    let (code, out, err) = capstan_tests::admin::run(&mut again);
    assert!(code == 0 && out.contains("1 passed"), "{out}{err}");
}

fn run(script: &str, path: &Path) {
    let ended = Command::new("sh")
        .args(["-ec", script])
        .arg(path)
        .spawn()
        .and_then(|mut it| it.wait_in_time())
        .expect("a shell");
    assert!(ended.success() || std::thread::panicking(), "{script}");
}

/// Whoever starts from now on finds that the machine has booted.
pub(crate) fn reboot(dir: &Path) {
    run(
        r#"cd /proc/sys/kernel/random; umount -l boot_id 2>/dev/null || :; cat uuid >"$0/boot"; mount --bind "$0/boot" boot_id"#,
        dir,
    );
}

/// A file system that is mounted at this path.
pub(crate) struct Device(PathBuf);

impl Device {
    pub(crate) fn at(dir: PathBuf) -> Self {
        run(r#"truncate -s 128M "$0.img"; mkfs.ext4 -q -b 4096 "$0.img"; mkdir "$0""#, &dir);
        run(r#"mount -o loop "$0.img" "$0""#, &dir);
        Self(dir)
    }

    /// Its server is dead. Unmounting writes everything, so a copy from before takes the image's place: one
    /// of an instant.
    pub(crate) fn cut_power(&self) {
        run(r#"until cmp -s "$0.img" "$0.cut"; do cp "$0.img" "$0.cut"; done"#, &self.0);
        run(r#"umount "$0"; mv "$0.cut" "$0.img"; mount -o loop "$0.img" "$0""#, &self.0);
    }

    pub(crate) fn freeze(&self) {
        run(r#"fsfreeze --freeze "$0""#, &self.0);
    }

    /// To the last block: a large write gives up before that.
    pub(crate) fn fill(&self) {
        run(
            r#"for by in 1M 4k 1k; do dd if=/dev/zero of="$0/ballast$by" bs=$by 2>/dev/null || sync -f "$0"; done"#,
            &self.0,
        );
    }

    pub(crate) fn mend(&self) {
        run(r#"fsfreeze --unfreeze "$0" 2>/dev/null || rm -f "$0"/ballast*"#, &self.0);
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        self.mend();
        run(r#"umount --lazy "$0""#, &self.0);
    }
}
