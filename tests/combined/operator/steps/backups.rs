//! Backups, and restores that are interrupted or go to a point in time.

use crate::model::Model;

use crate::operator::cluster::{Cluster, Outcome};
use crate::operator::faults::Fault;
use crate::operator::run::Run;
use capstan_tests::talk::ask;
use capstan_tests::wait::{LIMIT, try_until, until};
use rand::RngExt;
use rustix::process::Signal;
use std::io;

/// A backup, and the keys that it must have.
pub(super) struct Backup {
    directory: String,
    model: Model,
}

impl Backup {
    /// Takes a backup, and checks the number of keys that it reports.
    pub(super) fn create(run: &Run) -> Self {
        let directory = run.cluster.new_path("backup").display().to_string();
        println!("  capstan backup create {directory}");
        let report = run.cluster.json(&format!("backup create {directory}"));
        assert_eq!(report["keys"], run.keys.model.len(), "the keys of the backup");
        Self { directory, model: run.keys.model.clone() }
    }

    fn restore_line(&self) -> String {
        format!("backup restore {} --replace --yes", self.directory)
    }

    fn until_line(&self, cluster: &Cluster, time: &str) -> String {
        format!("{} --until {time} --into {}", self.restore_line(), cluster.new_path("until").display())
    }

    /// Returns a time to which this backup can be restored, and which the restore says covers all writes so far.
    pub(super) fn await_restorable_time(&self, cluster: &Cluster) -> String {
        let now = present_time(cluster);
        let attempt = || {
            // The refusal of a time in the future names the latest possible time.
            let refusal = cluster.try_json(&self.until_line(cluster, "2999-01-01T00:00:00Z")).err();
            let refusal = refusal.expect("a restore to the future is refused");
            let time =
                refusal.rsplit_once("--until").ok_or_else(|| io::Error::other(refusal.clone()))?.1.trim();
            let plan = cluster.try_json(&format!("{} --dry-run", self.until_line(cluster, time)));
            let complete = plan.map_err(io::Error::other)?["backup"]["until"]["complete"].clone();
            match complete.as_str() > Some(now.as_str()) {
                true => Ok(time.to_owned()),
                false => Err(io::Error::other(format!("it is complete only before {complete}"))),
            }
        };
        try_until(LIMIT, "no restorable time", attempt).expect("the nodes keep their WAL")
    }

    /// Tries to restore to `time`, at which the keys were `model`. A refused restore must change nothing.
    pub(super) fn restore_until(&self, run: &mut Run, time: &str, model: &Model) -> Outcome {
        let outcome = run.cluster.try_run(&self.until_line(&run.cluster, time));
        if outcome.is_success() {
            assert_reports_keys(&outcome, model);
            run.keys.model = model.clone();
        }
        run.keys.assert_all_served("after `backup restore --until`");
        outcome
    }
}

/// Returns the time in the form that backups record, which sorts as text.
fn present_time(cluster: &Cluster) -> String {
    let report =
        cluster.json(&format!("backup create {} --topology-only", cluster.new_path("clock").display()));
    report["backup"]["taken"].as_str().expect("a time").to_owned()
}

fn assert_reports_keys(outcome: &Outcome, model: &Model) {
    let claim = format!("gets the {} keys", model.len());
    assert!(
        outcome.text.contains(&claim),
        "the restore does not say that the cluster {claim}: {}",
        outcome.text
    );
}

/// Interrupts a restore. Unless `check` reports an unfinished restore, the cluster has either all old keys or all
/// restored keys.
pub(super) fn interrupted_restore(run: &mut Run) {
    let backup = Backup::create(run);
    run.churn();
    run.await_replicas();
    let shards = run.cluster.shards();
    let key_counts = || Vec::from_iter(shards.iter().map(|shard| ask(shard.primary, "DBSIZE")));
    let (counts_before, strikes_early) = (key_counts(), run.random.random_bool(0.3));
    let outcome = Fault::draw(run, &shards).interrupt_without_clients(
        &mut run.cluster,
        |cluster| cluster.spawn(&backup.restore_line()),
        |_, tool| {
            if strikes_early {
                tool.output().contains("the cluster gets")
            } else {
                key_counts() != counts_before
            }
        },
    );
    if outcome.is_success() {
        assert_reports_keys(&outcome, &backup.model);
    } else {
        until("every shard is served", || run.cluster.error("not-served").is_none());
        if run.cluster.error("unfinished-restore").is_none() {
            run.keys
                .assert_all_served_or(&backup.model, "after a restore that is not reported as unfinished");
        }
        run.cluster.insist(&backup.restore_line());
    }
    run.keys.model = backup.model;
}

/// Restores to a time after the backup, across a failover or a migration.
pub(super) fn restore_until(run: &mut Run) {
    let backup = Backup::create(run);
    let mut shards = run.draw_shards();
    shards.sort_by_key(|shard| shard.slots.len());
    let line = match run.random.random_bool(0.5) {
        true => format!("failover {}", shards[0].number),
        false => format!("move-slots {} {} --count 1000", shards[1].number, shards[0].number),
    };
    run.under_writes(|cluster| cluster.insist(&line));
    run.churn();
    let (time, model) = (backup.await_restorable_time(&run.cluster), run.keys.model.clone());
    run.churn();
    let outcome = backup.restore_until(run, &time, &model);
    assert!(outcome.is_success(), "{}", outcome.text);
}

/// Backs up a standby that has missed writes, and cannot reach its source. The backup must not claim those writes.
pub(super) fn of_a_lagging_standby(run: &mut Run) {
    let ports = run.standby().running_nodes();
    ports.iter().for_each(|port| run.both_clusters().1.stop_node(*port, Signal::INT));
    let (stopped_at, copied_keys) = (present_time(&run.cluster), run.keys.model.len());
    run.churn();
    run.await_replicas();
    let _frozen =
        Vec::from_iter(run.cluster.running_nodes().into_iter().map(|port| run.cluster.freeze(port)));
    ports.iter().for_each(|port| run.both_clusters().1.start_node(*port));
    let standby = run.standby();
    let attempt = || {
        let line = format!("backup create {}", standby.new_path("backup").display());
        standby.try_json(&line).map_err(io::Error::other)
    };
    let report = try_until(LIMIT, "no backup of the standby", attempt).expect("the standby has a copy");
    let claim = &report["backup"]["standby"];
    assert_eq!(report["keys"], copied_keys);
    assert!(
        claim.is_object() && claim["complete"].as_str() <= Some(stopped_at.as_str()),
        "{stopped_at}: {claim}"
    );
}

/// Backs up the source, which then loses its role and rejoins. A restore to a later time must not claim to be complete,
/// because the rejoin has replaced the data. And a schedule must keep that backup.
pub(super) fn across_a_rejoin(run: &mut Run) {
    let destination = run.cluster.new_path("schedule").display().to_string();
    let line = format!("backup schedule {destination} --once --every 1h --keep 1");
    let directory = run.cluster.json(&line)["dir"].as_str().expect("a directory").to_owned();
    let backup = Backup { directory, model: run.keys.model.clone() };
    super::pairs::promotion_and_rejoin(run);
    run.await_standby();
    super::pairs::switchover(run);
    run.cluster.insist(&line);
    assert!(std::path::Path::new(&backup.directory).exists(), "the schedule has removed the backup");
    let dry_run = format!("{} --dry-run", backup.until_line(&run.cluster, &present_time(&run.cluster)));
    until("a later instant is in the WALs", || {
        run.churn();
        let Ok(plan) = run.cluster.try_json(&dry_run) else { return false };
        assert!(
            plan["backup"]["standby"].is_object() && plan["backup"]["standby"]["complete"].is_null(),
            "{plan}"
        );
        true
    });
}
