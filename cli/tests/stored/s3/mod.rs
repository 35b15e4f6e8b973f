//! Tests of backups in a real S3 server. Every address that the CLI is given is on loopback.

mod server;

use super::{FILLED, client, fill, formed, run};
use crate::servers::Servers;
use crate::{addresses, list};
use capstan_testkit::ports::free_port;
use capstan_testkit::process::Process;
use rustix::process::Signal;
use serde_json::Value;
use server::{Faults, KEY_ID, S3Server, SECRET_KEY, proxy};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// The most memory that the CLI may use for three shards, whatever their size.
const PEAK_MIB_MAX: u64 = 256;

/// Runs subcommands against a cluster and the S3 server at `port`.
struct Cli<'a> {
    servers: &'a Servers,
    port: u16,
}

impl Cli<'_> {
    fn command(&self, line: &str) -> Command {
        let mut command = self.servers.command(&Vec::from_iter(line.split(' ').chain(["--timeout", "60"])));
        for (name, _) in std::env::vars_os() {
            let upper = name.to_string_lossy().to_uppercase();
            if upper.starts_with("AWS_") || upper.ends_with("_PROXY") {
                command.env_remove(name);
            }
        }
        command.env("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{}", self.port));
        command.env("AWS_EC2_METADATA_SERVICE_ENDPOINT", format!("http://127.0.0.1:{}", self.port));
        command.env("AWS_ACCESS_KEY_ID", KEY_ID).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
        command
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let (code, out, err) = capstan_testkit::admin::run(self.command(line).arg("--json"));
        assert!(code == 0 && err.is_empty(), "{line}: {code} {out}{err}");
        serde_json::from_str(&out).expect("JSON")
    }

    /// Asserts that `line` fails with `why` under these `variables`, and that its log shows no secret.
    #[track_caller]
    fn is_refused(&self, line: &str, variables: &[(&str, &str)], why: &str) {
        let mut command = self.command(line);
        let (code, out, err) =
            capstan_testkit::admin::run(command.args(["--log", "trace"]).envs(variables.iter().copied()));
        let last = err.lines().rfind(|line| line.starts_with("capstan: ")).unwrap_or_default();
        assert!(code == 1 && last.contains(why), "{line} {variables:?}: {code} {out}{last}");
        assert!(![SECRET_KEY, "hunter2"].iter().any(|it| out.contains(it) || err.contains(it)), "{out}{err}");
    }

    /// Returns for each listed backup whether it is complete.
    fn listed(&self, url: &str) -> Vec<bool> {
        list(&self.json(&format!("backup list {url}"))).iter().map(|it| it["error"].is_null()).collect()
    }

    /// Runs `line`, and returns the peak of its resident memory in MiB.
    fn peak_mib(&self, line: &str) -> u64 {
        let (dir, mut peak_kib) = (tempfile::tempdir().expect("a directory"), 0);
        let mut process = Process::logged(&mut self.command(line), dir.path().join("log")).expect("it runs");
        capstan_testkit::wait::wait_until(Duration::from_secs(1200), || {
            let status =
                std::fs::read_to_string(format!("/proc/{}/status", process.pid())).unwrap_or_default();
            let peak = status.lines().find_map(|it| it.strip_prefix("VmHWM:")?.split_whitespace().next());
            peak_kib = peak.and_then(|it| it.parse().ok()).unwrap_or(peak_kib);
            process.has_ended()
        });
        assert!(process.wait().success(), "{line}: {}", process.output());
        peak_kib / 1024
    }
}

/// Writes `count` values of 1 MiB, each of which ends in its number.
fn write_mebibytes(servers: &Servers, count: u64) {
    let mut client = client(servers);
    (0..count)
        .for_each(|at| assert_eq!(client.ask(&format!("SETRANGE big{at} 1048568 {at:08}")), ":1048576"));
}

fn assert_mebibytes(servers: &Servers, count: u64) {
    let mut client = client(servers);
    (0..count)
        .for_each(|at| assert_eq!(client.ask(&format!("GETRANGE big{at} 1048568 -1")), format!("{at:08}")));
}

/// One server and one cluster do for all of these, because the server is slow to start.
#[test]
#[ignore = "needs SeaweedFS"]
fn backups_in_s3_restore_survive_faults_and_follow_a_schedule() {
    let server = S3Server::start();
    let (servers, faults) = (formed(1, 0), Arc::new(Faults::default()));
    let cli = Cli { servers: &servers, port: proxy(server.port, &faults) };
    run(&servers, "settings set log-retention 3600");
    fill(&mut client(&servers));
    write_mebibytes(&servers, 10);
    mistakes_are_explained(&cli);
    interrupted_upload_is_no_backup(&cli, &server, &faults);
    backup_restores_in_spite_of_failed_requests(&cli, &faults);
    backup_opens_after_a_copy_either_way(&cli, &server);
    restore_until_builds_its_backup_in_the_bucket(&cli);
    schedule_removes_only_its_own_backups(&cli, &server);
    assert!(!run(&servers, "history").to_string().contains(SECRET_KEY));
}

fn mistakes_are_explained(cli: &Cli<'_>) {
    let closed = format!("http://127.0.0.1:{}", free_port().expect("a port"));
    let create = "backup create s3://backups/never";
    cli.is_refused(create, &[("AWS_SECRET_ACCESS_KEY", "hunter2")], "refused the credentials");
    cli.is_refused(
        create,
        &[("AWS_ACCESS_KEY_ID", "nobody"), ("AWS_SESSION_TOKEN", "hunter2")],
        "credentials",
    );
    cli.is_refused(create, &[("AWS_ENDPOINT_URL", &closed)], "cannot be reached");
    let none = [
        ("AWS_ACCESS_KEY_ID", ""),
        ("AWS_SECRET_ACCESS_KEY", ""),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &closed),
    ];
    cli.is_refused(create, &none, "there are no credentials");
    for verb in ["create", "list", "verify", "restore"] {
        cli.is_refused(&format!("backup {verb} s3://absent/x"), &[], "the bucket does not exist");
    }
    cli.is_refused("backup verify s3://backups/never", &[], "no backup");
}

fn interrupted_upload_is_no_backup(cli: &Cli<'_>, server: &S3Server, faults: &Faults) {
    faults.stall.store(true, SeqCst);
    for signal in [Signal::INT, Signal::TERM, Signal::KILL] {
        let mut create = Process::spawn(&mut cli.command("backup create s3://backups/cut")).expect("it runs");
        cli.servers.wait("the upload has begun", |_| server.open_uploads() == 1);
        assert_eq!(cli.listed("s3://backups"), [false]);
        cli.is_refused("backup create s3://backups/cut", &[], "not empty");
        if create.stop(signal).code() == Some(130) {
            assert_eq!((server.open_uploads(), cli.listed("s3://backups")), (0, vec![]));
        } else {
            assert_eq!(signal, Signal::KILL);
        }
    }
    faults.stall.store(false, SeqCst);
    assert_eq!(cli.listed("s3://backups"), [false]);
    cli.is_refused("backup restore s3://backups/cut --replace --yes", &[], "unfinished");
}

fn backup_restores_in_spite_of_failed_requests(cli: &Cli<'_>, faults: &Faults) {
    let with_failures = |line: &str| {
        faults.failures.store(2, SeqCst);
        cli.json(line);
        assert_eq!(faults.failures.load(SeqCst), 0, "{line}");
    };
    with_failures("backup create s3://backups/shop/monday");
    cli.is_refused("backup create s3://backups/shop/monday", &[], "not empty");
    assert_eq!(cli.json("backup list s3://backups/shop/")[0]["dir"], "s3://backups/shop/monday");
    cli.servers.tell(&addresses(cli.servers)[0], "FLUSHALL");
    with_failures("backup restore s3://backups/shop/monday --yes");
    assert_mebibytes(cli.servers, 10);
    let mut client = client(cli.servers);
    FILLED.iter().for_each(|(command, answer)| assert_eq!(client.ask(command), *answer, "{command}"));
}

fn backup_opens_after_a_copy_either_way(cli: &Cli<'_>, server: &S3Server) {
    let dir = tempfile::tempdir().expect("a directory");
    for file in ["manifest", "shard-1"] {
        let mut contents = server.get(&format!("shop/monday/{file}")).expect("an object");
        std::fs::write(dir.path().join(file), &contents).expect("a file");
        server.put(
            &format!("old/{file}"),
            &std::fs::read(format!("tests/stored/version-1/{file}")).expect("a file"),
        );
        contents.iter_mut().skip(9 << 20).take(1).for_each(|byte| *byte ^= 1);
        server.put(&format!("damaged/{file}"), &contents);
    }
    cli.json(&format!("backup verify {}", dir.path().display()));
    cli.json("backup verify s3://backups/old");
    cli.is_refused("backup verify s3://backups/damaged", &[], "damaged/shard-1: it is damaged");
}

fn restore_until_builds_its_backup_in_the_bucket(cli: &Cli<'_>) {
    cli.servers.tell(&addresses(cli.servers)[0], "FLUSHALL");
    cli.json("backup create s3://backups/base");
    cli.servers.set("later", "kept");
    // A time that is more than the precision of a restore after the write.
    let written = cli.json("backup create s3://backups/clock --topology-only");
    let written: jiff::Timestamp =
        written["backup"]["taken"].as_str().and_then(|it| it.parse().ok()).expect("a time");
    let line =
        format!("backup restore s3://backups/base --replace --until {}", written + Duration::from_secs(2));
    let is_built = || capstan_testkit::admin::run(cli.command(&line).arg("--dry-run")).0 == 0;
    cli.servers.wait("the WAL covers the time", |_| is_built());
    cli.servers.set("later", "overwritten");
    cli.json(&format!("{line} --yes"));
    assert_eq!(
        (cli.servers.get("later"), cli.listed("s3://backups/base")),
        ("kept".to_owned(), vec![true, true])
    );
}

fn schedule_removes_only_its_own_backups(cli: &Cli<'_>, server: &S3Server) {
    let once = || cli.json("backup schedule s3://backups/shop --once --every 24h --keep 2");
    let first = once()["dir"].clone();
    let notes =
        format!("{}/notes", first.as_str().and_then(|it| it.strip_prefix("s3://backups/")).expect("a URL"));
    server.put(&notes, b"mine");
    assert_eq!([once(), once()].map(|it| list(&it["removed"]).to_vec()), [vec![], vec![first]]);
    assert_eq!(cli.listed("s3://backups/shop"), [true; 3], "the manual backup, and two scheduled ones");
    assert_eq!(server.get(&notes), Some(b"mine".to_vec()));
}

/// `.ci/soak` runs this with 1 GiB.
#[test]
#[ignore = "needs SeaweedFS"]
fn large_backup_in_s3_restores_whole_in_bounded_memory() {
    let server = S3Server::start();
    let count = std::env::var("CAPSTAN_S3_MIB").map_or(30, |it| it.parse().expect("a number"));
    let old = formed(3, 0);
    write_mebibytes(&old, count);
    let create = Cli { servers: &old, port: server.port }.peak_mib("backup create s3://backups/large");
    drop(old);
    let new = formed(2, 0);
    let cli = Cli { servers: &new, port: server.port };
    let verify = cli.peak_mib("backup verify s3://backups/large");
    let restore = cli.peak_mib("backup restore s3://backups/large --yes");
    assert_mebibytes(&new, count);
    println!(
        "{count} MiB: the CLI's peak memory in MiB is {create} to create, {verify} to verify, {restore} to restore"
    );
    assert!([create, verify, restore].iter().all(|peak| (1..PEAK_MIB_MAX).contains(peak)));
}
