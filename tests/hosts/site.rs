//! Three hosts on the test bed, and an operator's actions on them.

use capstan_jepsen::hosts::{self, TestBed};
use capstan_tests::deadline::OutputInTime;
use capstan_tests::needs;
use capstan_tests::process::{capstan_binary, wait_until};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

pub(crate) const HOSTS: [&str; 3] = ["one", "two", "three"];
pub(crate) const META: &str = "one:7050,two:7050,three:7050";
/// Timeout for any one condition.
const LIMIT: Duration = Duration::from_secs(90);
/// The secret file. It is on the test bed's own `/run`, which all hosts share.
const SECRET_FILE: &str = "/run/secret";
pub(crate) const PASSWORD: &str = "sesame";

/// Runs the test with this full name again in namespaces of its own, and there runs its body.
pub(crate) fn on_the_bed(test: &str, body: impl FnOnce(&mut Site)) {
    if hosts::is_isolated() {
        std::fs::write(SECRET_FILE, "the secret of this test only").expect("room");
        std::fs::set_permissions(SECRET_FILE, PermissionsExt::from_mode(0o600)).expect("its mode");
        return body(&mut Site { bed: TestBed::new().expect("a bed") });
    }
    if let Some(why) = hosts::unavailable() {
        panic!("{why}");
    }
    needs::programs(&["redis-cli"]);
    let mut itself = hosts::isolated(std::env::current_exe().expect("this program"));
    itself
        .args(["--exact", test, "--include-ignored", "--nocapture"])
        .envs(capstan_tests::process::IGNORE_DISK_STALLS);
    itself.env("CAPSTAN_BIN", capstan_binary().and_then(std::fs::canonicalize).expect("a binary"));
    itself.env("CAPSTAN_SECRET_FILE", SECRET_FILE);
    itself.env("CAPSTAN_REQUIREPASS", PASSWORD).env("REDISCLI_AUTH", PASSWORD);
    // Every wait inside has a deadline, and shows the logs when it passes.
    let output = itself.output().expect("it starts");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.success() && said.contains(" 1 passed"),
        "{}",
        said.replace("test result:", "inside:")
    );
}

/// Waits until a check passes; fails with its last error.
#[track_caller]
pub(crate) fn eventually<T>(what: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    let mut last = Err(String::new());
    wait_until(LIMIT, || {
        last = check();
        last.is_ok()
    });
    match last {
        Ok(value) => value,
        Err(why) => panic!("timed out waiting until {what}: {why}"),
    }
}

/// What a command printed: as an error unless it ended with 0.
pub(crate) fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output_in_time().expect("it starts");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(text(&[output.stdout, output.stderr].concat())),
    }
}

/// Runs a subcommand against these meta servers.
pub(crate) fn capstan(meta: &str, line: &str) -> Result<String, String> {
    output(Command::new(capstan_binary().expect("a binary")).args(line.split(' ')).env("CAPSTAN_META", meta))
}

pub(crate) fn redis_cli(line: &str) -> Result<String, String> {
    output(Command::new("redis-cli").args(line.split(' ')))
}

/// Sends one command for each key through a node of this host, following redirects. Returns the replies.
fn for_keys(
    host: &str,
    keys: Range<usize>,
    command: impl Fn(usize) -> String,
) -> Result<Vec<String>, String> {
    let commands: Vec<String> = keys.map(command).collect();
    // Redirected to a dead host, redis-cli would try for ever.
    let script = r#"printf '%s\n' "$2" | timeout 30 redis-cli -c -h "$1" -p 7000"#;
    let said = output(Command::new("sh").args(["-c", script, "sh", host, &commands.join("\n")]))?;
    Ok(said.lines().filter(|line| !line.starts_with("-> Redirected")).map(str::to_owned).collect())
}

/// Sets `key:N` to `value:N` for each N.
#[track_caller]
pub(crate) fn write_keys(host: &str, keys: Range<usize>) {
    eventually("the keys are written", || {
        let replies = for_keys(host, keys.clone(), |n| format!("SET key:{n} value:{n}"))?;
        (replies == vec!["OK"; keys.len()]).then_some(()).ok_or_else(|| replies.join(" "))
    });
}

/// Waits until the cluster has no error and no warning, and every node agrees. Then every key must be there,
/// on two nodes.
#[track_caller]
pub(crate) fn assert_healthy(meta: &str, keys: usize) {
    eventually("the cluster is healthy", || capstan(meta, "check --strict"));
    // Just after a restart a node still lists old addresses, and redis-cli would dial a dead one for two
    // minutes.
    eventually("redis-cli finds all nodes in agreement", || {
        output(Command::new("timeout").args("10 redis-cli --cluster check two:7000".split(' ')))
    });
    let expected: Vec<String> = (0..keys).map(|n| format!("value:{n}")).collect();
    eventually("every key is read", || {
        let replies = for_keys("two", 0..keys, |n| format!("GET key:{n}"))?;
        (replies == expected).then_some(()).ok_or_else(|| replies.join(" "))
    });
    eventually("every key has two copies", || {
        let count = |host: &str, port: u16| redis_cli(&format!("-h {host} -p {port} KEYS key:*"));
        let all = HOSTS.into_iter().flat_map(|host| [7000, 7001].map(|port| count(host, port)));
        let copies: usize = all.map(|keys| keys.map(|keys| keys.lines().count())).sum::<Result<_, _>>()?;
        (copies == 2 * keys).then_some(()).ok_or_else(|| format!("{copies} copies of {keys} keys"))
    });
}

pub(crate) struct Site {
    pub(crate) bed: TestBed,
}

impl Site {
    /// Boots [`HOSTS`] at the addresses with these last bytes.
    pub(crate) fn boot(&mut self, numbers: [u8; 3]) {
        for (host, number) in HOSTS.into_iter().zip(numbers) {
            self.bed.boot(host, hosts::address(number)).expect("it boots");
        }
    }

    pub(crate) fn kill(&mut self, hosts: &[&str]) {
        hosts.iter().for_each(|host| self.bed.kill(host).expect("it dies"));
    }

    /// Starts `capstan LINE` on a host, with its output in `NAME.log`.
    pub(crate) fn start(&mut self, host: &str, name: &str, line: &str) {
        let mut command = self.bed.command(host, capstan_binary().expect("a binary")).expect("it runs");
        self.bed.start(host, command.args(line.split(' ')), &format!("{name}.log")).expect("it starts");
    }

    /// Runs a shell script on a host.
    #[track_caller]
    pub(crate) fn shell(&self, host: &str, script: &str) -> String {
        output(self.bed.command(host, "sh").expect("it runs").args(["-c", script])).expect(script)
    }

    /// Waits until a host's `NAME.log` has these words so many times.
    #[track_caller]
    pub(crate) fn await_log(&self, host: &str, name: &str, words: &str, times: usize) {
        eventually(&format!("{name} on {host} says `{words}`"), || {
            let log =
                std::fs::read_to_string(self.bed.dir(host).join(format!("{name}.log"))).unwrap_or_default();
            (log.matches(words).count() >= times).then_some(()).ok_or(log)
        });
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for host in HOSTS.into_iter().filter(|_| std::thread::panicking()) {
            let mut logs = Command::new("find");
            logs.arg(self.bed.dir(host)).args("-maxdepth 3 -name *.log -exec tail -v -n 25 {} +".split(' '));
            eprintln!("{}", output(&mut logs).unwrap_or_else(|said| said));
        }
    }
}
