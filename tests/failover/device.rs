//! A real file system under a server: ext4 on a loop device over an image file. For root, and only with `CAPSTAN_DEVICES=1`.
//!
//! A power cut leaves what the kernel had handed to the device, and drops the page cache and the open transaction of ext4's
//! journal. A drive's own cache is not imitated: what was handed over and not flushed stays.

use capstan_tests::deadline::WaitInTime;
use std::path::{Path, PathBuf};
use std::process::Command;

const ASKED: &str = "CAPSTAN_DEVICES";
const WITHIN: &str = "within the namespace";

/// Has the calling test run once more, in a mount namespace of its own. Its mounts end with that, and their loop devices with them.
pub(crate) fn apart(story: impl FnOnce()) {
    match std::env::var(ASKED).as_deref() {
        Err(_) => println!("SKIPPED: file systems are mounted only with {ASKED}=1, by root"),
        Ok(WITHIN) => story(),
        Ok(_) => {
            let mut again = Command::new("unshare");
            again.arg("--mount").arg(std::env::current_exe().expect("this program")).env(ASKED, WITHIN);
            again.args(["--exact", "--nocapture", std::thread::current().name().expect("a test")]);
            assert!(again.spawn().expect("unshare").wait_in_time().expect("it ends").success());
        }
    }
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
pub(crate) fn reboot(folder: &Path) {
    run(
        r#"cd /proc/sys/kernel/random; umount -l boot_id 2>/dev/null || :; cat uuid >"$0/boot"; mount --bind "$0/boot" boot_id"#,
        folder,
    );
}

/// One that is mounted there.
pub(crate) struct Device(PathBuf);

impl Device {
    pub(crate) fn at(dir: PathBuf) -> Self {
        run(r#"truncate -s 128M "$0.img"; mkfs.ext4 -q -b 4096 "$0.img"; mkdir "$0""#, &dir);
        run(r#"mount -o loop "$0.img" "$0""#, &dir);
        Self(dir)
    }

    /// Its server is dead. Unmounting writes everything, so a copy from before takes the image's place: one of an instant.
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
