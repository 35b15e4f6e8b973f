//! Takes the values of all registered types through everything that stores, copies or removes data in a cluster.
//!
//! The stages share one cluster. Each ends when the primary and its replica have exactly the expected values.

use super::plan::PLANS;
use super::run;
use super::snapshot;
use super::workload::Workload;
use crate::cluster::{ClusterAdmin, Shard};
use crate::talk::{Talk, ask};
use crate::wired::{Links, Wired};
use capstan_tests::proxy::Link;

/// A rewind gives way to a full sync at a value of 1 MiB. A value that begins below this size stays under that.
const REWOUND_BYTES_MAX: usize = 768 << 10;
/// The suffix of the keys that COPY and RENAME create.
const RENAMED: &str = ":renamed";
/// The suffix of the keys that RESTORE creates.
const RESTORED: &str = ":restored";

struct Scenario {
    cluster: Wired,
    workload: Workload,
    /// The shard that has the keys.
    shard: Shard,
}

#[test]
#[ignore = "slow"]
fn every_type_survives_each_way_of_storing_and_copying_data() {
    let cluster = Wired::start(2, 1, Links::Relayed);
    cluster.long_hold_limit();
    let shard = cluster.shard(1);
    let mut scenario = Scenario { workload: Workload::create(shard.primary), cluster, shard };
    scenario.replicate();
    // A link can be cut only between nodes that have not restarted, so the rewind comes early.
    scenario.rewind();
    scenario.migrate();
    scenario.full_sync();
    scenario.planned_failover();
    scenario.checkpoint();
    scenario.duplicate();
    scenario.restart();
    scenario.backup_and_restore();
    scenario.expire();
    scenario.evict();
}

impl Scenario {
    fn nodes(&self) -> [u16; 2] {
        [self.shard.primary, self.shard.replicas[0]]
    }

    #[track_caller]
    fn check(&self, stage: &str) {
        snapshot::wait_until_equal(stage, &self.nodes(), &self.workload.expected);
    }

    fn keys_ending_with(&self, suffix: &str) -> Vec<String> {
        self.workload.expected.keys().filter(|key| key.ends_with(suffix)).cloned().collect()
    }

    fn replicate(&mut self) {
        self.check("creation");
        self.workload.write_to_all(self.shard.primary);
        self.check("replication");
    }

    /// The primary dies with writes that its replica lacks, and must undo them when it returns.
    fn rewind(&mut self) {
        let (cluster, old_primary) = (&mut self.cluster, self.shard.primary);
        // On a busy machine the writes outlast the failure timeout, and the shard would wait for its primary.
        cluster.done(&["settings", "set", "cluster-replica-validity-factor", "0"]);
        cluster.cuts.cut(Link::Peers(old_primary));
        run(&mut self.workload.fork(REWOUND_BYTES_MAX).write_to_all(old_primary), "WAITAOF 1 0 0");
        cluster.kill_node(old_primary);
        let new_primary = cluster.wait_for_another_primary(&self.shard).primary;
        cluster.cuts.mend();
        cluster.done(&["settings", "set", "cluster-replica-validity-factor", "10"]);
        snapshot::wait_until_equal("failover", &[new_primary], &self.workload.expected);
        self.workload.write_during(new_primary, || {
            cluster.restart(old_primary);
            cluster
                .wait("the old primary is rewound", || cluster.log(old_primary).contains("rewound by keys"));
        });
        cluster.wait_until_whole();
        self.shard = cluster.shard(1);
        self.check("rewind");
    }

    fn migrate(&mut self) {
        // The copy takes up to a second, so that writes meet half-copied values.
        let rate: usize = PLANS.iter().map(|plan| 2 * plan.large_bytes).sum();
        self.cluster.done(&["settings", "set", "migration-rate", &rate.to_string()]);
        let migrate = || self.cluster.done(&["move-slots", "1", "2", "0"]);
        let states = self.workload.write_during(self.shard.primary, migrate);
        assert!(states.len() > 1, "nothing was written during the migration");
        self.shard = self.cluster.shard(2);
        self.check("migration");
        self.cluster.done(&["settings", "set", "migration-rate", "0"]);
    }

    fn full_sync(&mut self) {
        let ([primary, replica], cluster) = (self.nodes(), &mut self.cluster);
        let full_syncs = |cluster: &Wired| cluster.log(primary).matches("finished the full sync").count();
        let before = full_syncs(cluster);
        cluster.kill_node(replica);
        std::fs::remove_dir_all(cluster.dir(replica).join("data")).expect("the replica's data");
        self.workload.write_during(primary, || {
            cluster.restart(replica);
            cluster.wait("the full sync has ended", || full_syncs(cluster) > before);
        });
        cluster.wait_until_whole();
        self.check("full sync");
        self.cluster.wait_for_checkpoint(replica);
    }

    /// The copy from the full sync must also take writes.
    fn planned_failover(&mut self) {
        self.cluster.done(&["failover", "2"]);
        self.shard = self.cluster.wait_for_another_primary(&self.shard);
        self.wait_for_writes();
        self.workload.write_to_all(self.shard.primary);
        self.check("planned failover");
    }

    fn wait_for_writes(&self) {
        self.cluster.wait_until_whole();
        self.cluster
            .wait("the primary takes writes", || ask(self.shard.primary, "DEL {afps}missing") == ":0");
    }

    fn checkpoint(&mut self) {
        let (nodes, cluster) = (self.nodes(), &self.cluster);
        self.workload.write_during(self.shard.primary, || {
            for port in nodes {
                cluster.wait("a checkpoint begins", || ask(port, "BGREWRITEAOF").starts_with('+'));
            }
            nodes.into_iter().for_each(|port| cluster.wait_for_checkpoint(port));
        });
    }

    /// Duplicates every key twice: by COPY and RENAME, and by DUMP and RESTORE. Later writes to the originals
    /// must not change the duplicates.
    fn duplicate(&mut self) {
        let Talk(mut wire) = Talk::to(self.shard.primary);
        for (key, value) in self.workload.expected.clone() {
            run(&mut wire, &format!("COPY {key} {key}:copied"));
            run(&mut wire, &format!("RENAME {key}:copied {key}{RENAMED}"));
            let (dump, restored) = (run(&mut wire, &format!("DUMP {key}")), format!("{key}{RESTORED}"));
            let (dump, deadline) =
                (dump.bytes().expect("a payload"), value.deadline.unwrap_or(0).to_string());
            let restore = [b"RESTORE", restored.as_bytes(), deadline.as_bytes(), &dump[..], b"ABSTTL"];
            assert_eq!(wire.call(&restore).expect("a reply").error(), None, "{key}");
            self.workload.expected.extend([(format!("{key}{RENAMED}"), value), (restored, value)]);
        }
        self.check("COPY, RENAME, DUMP and RESTORE");
    }

    /// Both nodes crash, and recover from the checkpoint and the WAL after it.
    fn restart(&mut self) {
        run(&mut self.workload.write_to_all(self.shard.primary), "WAITAOF 1 1 0");
        let nodes = self.nodes();
        self.cluster.kill_at_once(&nodes, &[]);
        nodes.into_iter().for_each(|port| self.cluster.restart(port));
        self.cluster.wait_for_another_epoch(&self.shard);
        self.cluster.wait_until_whole();
        self.shard = self.cluster.shard(2);
        self.wait_for_writes();
        self.check("restart");
    }

    fn backup_and_restore(&mut self) {
        let (cluster, primary) = (&self.cluster, self.shard.primary);
        let dir = tempfile::tempdir().expect("a directory");
        let backup = dir.path().join("backup").display().to_string();
        let create = || cluster.wait("a backup is made", || cluster.succeeds(&["backup", "create", &backup]));
        let states = self.workload.write_during(primary, create);
        self.workload.write_to_all(primary);
        cluster.done(&["backup", "restore", &backup, "--replace", "--yes"]);
        let restored = cluster.wait_for("the restored keys can be read", || snapshot::take(primary).ok());
        assert!(
            states.contains(&restored),
            "the keys never had the restored values during the backup. Compared with its start:{}",
            snapshot::differences(&states[0], &restored)
        );
        self.workload.expected = restored;
        self.check("restore");
    }

    fn expire(&mut self) {
        let Talk(mut wire) = Talk::to(self.shard.primary);
        for key in self.keys_ending_with(RENAMED) {
            assert_eq!(run(&mut wire, &format!("PEXPIRE {key} 20")).integer(), Some(1), "{key}");
            self.workload.expected.remove(&key);
        }
        // Unlike KEYS, DBSIZE counts an expired key until it is removed.
        let count = format!(":{}", self.workload.expected.len());
        self.cluster
            .wait("the keys expire", || self.nodes().iter().all(|port| ask(*port, "DBSIZE") == count));
        self.check("expiry");
    }

    /// Under a limit that the other keys exceed, exactly the keys with a deadline are evicted.
    fn evict(&mut self) {
        let Talk(mut wire) = Talk::to(self.shard.primary);
        for key in self.keys_ending_with(RESTORED) {
            assert_eq!(run(&mut wire, &format!("EXPIRE {key} 3600")).integer(), Some(1), "{key}");
            self.workload.expected.remove(&key);
        }
        self.workload.expected.retain(|_, value| value.deadline.is_none());
        run(&mut wire, "CONFIG SET maxmemory 64kb maxmemory-policy volatile-random");
        self.check("eviction");
    }
}
