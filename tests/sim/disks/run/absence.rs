//! The script of the [catch-up scenario](crate::disks::catch_up).

use super::Run;
use crate::contents;
use crate::disks::plan::{Absence, Stop};
use capstan_node::core::NodeCore;
use capstan_node::persistence;
use capstan_proto::env::Files;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// This many writes exceed the backlog several times.
const BURST_WRITES: usize = 30;

fn kept_bytes(core: &NodeCore) -> u64 {
    let field = persistence::info_fields(&core.disk)
        .into_iter()
        .find(|(name, _)| *name == "capstan_wal_catch_up_bytes");
    field.and_then(|(_, bytes)| bytes.parse().ok()).expect("a field of INFO")
}

fn require(holds: bool, what: &str) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| format!("catch-up: expected that {what}"))
}

impl Run {
    pub(super) fn absence(&mut self, absence: Absence) -> Result<(), String> {
        self.world.stage.count(&format!("absence: {absence:?}"));
        self.burst_and_checkpoint()?;
        let absent = self.leave(absence)?;
        self.burst_and_checkpoint()?;
        let (primary, _) = self.primary()?;
        let segment = self.newest_segment(primary);
        self.burst_and_checkpoint()?;
        self.burst_and_checkpoint()?;
        if absence == Absence::DamagedSegment {
            let file = self.world.hosts[primary]
                .disk
                .borrow()
                .1
                .read(&segment)
                .map_err(|error| error.to_string())?;
            file.write_at(&mut [IoSlice::new(b"damage")], self.rng.random_range(0..2000)).expect("memory");
        } else if absence == Absence::Failover {
            self.stop(primary, Stop::Worker);
            self.must("another member serves", Self::is_served)?;
        }
        let (primary, source) = self.primary()?;
        let full_syncs = source.replication.full_syncs.load(Relaxed);
        self.start(absent);
        if matches!(absence, Absence::FailoverOnReturn | Absence::TooLongThenAlone) {
            self.interrupt(absence, primary, absent)?;
        } else {
            self.must("the member is in sync", |run| {
                run.cores()
                    .all(|core| core.replication.is_link_up() || core.engine.log.primary_epoch().0 != 0)
                    && run.nodes.iter().all(|node| node.is_up == node.core.is_some())
            })?;
            let needs_full_sync = matches!(absence, Absence::DamagedSegment | Absence::TooLong);
            let full_syncs = source.replication.full_syncs.load(Relaxed) - full_syncs;
            require(full_syncs == u64::from(needs_full_sync), "only a missing WAL causes a full sync")?;
            require(needs_full_sync || source.disk.wal_bytes_sent.load(Relaxed) > 0, "the WAL is sent")?;
            require(
                self.has_loaded(absent) == (absence != Absence::TooLong),
                "only a useful copy is loaded",
            )?;
        }
        self.heal()?;
        self.must("the kept segments are deleted", |run| run.cores().all(|core| kept_bytes(core) == 0))?;
        let (_, primary) = self.primary()?;
        let difference = self.cores().find_map(|core| contents::difference(&primary, core));
        difference.map_or(Ok(()), |difference| Err(format!("catch-up: {difference:.200}")))
    }

    fn cores(&self) -> impl Iterator<Item = &Arc<NodeCore>> {
        self.nodes.iter().filter_map(|node| node.core.as_ref())
    }

    fn primary(&mut self) -> Result<(usize, Arc<NodeCore>), String> {
        self.must("the shard is served", Self::is_served)?;
        self.server().ok_or_else(|| "nobody serves".to_owned())
    }

    fn has_loaded(&self, node: usize) -> bool {
        self.nodes[node].core.as_ref().is_some_and(|core| core.disk.recovered().is_some())
    }

    /// Stops a member, and returns it once the others know that it is away.
    fn leave(&mut self, absence: Absence) -> Result<usize, String> {
        let (primary, _) = self.primary()?;
        let absent = match absence {
            Absence::Primary | Absence::PrimaryWithTail => primary,
            _ => (primary + self.rng.random_range(1..=2)) % 3,
        };
        let mut how = *[Stop::Worker, Stop::Sigterm, Stop::PowerCut].choose(&mut self.rng).expect("three");
        if absence == Absence::PrimaryWithTail {
            self.is_quiet = true;
            self.within(100, |_| false)?;
            self.cut(Some(primary), self.world.ms + 1000, 0);
            self.write()?;
            self.within(50, |_| false)?;
            (how, self.is_quiet) = (Stop::Worker, false);
        }
        self.stop(absent, how);
        self.must("the absence is known", |run| {
            run.down().len() == 1
                && run.is_served()
                && run.cores().all(|core| core.engine.topology().nodes.values().any(|row| row.is_failed()))
        })?;
        Ok(absent)
    }

    /// Stops the primary when it has begun to send to the member that was `absent`.
    fn interrupt(&mut self, absence: Absence, primary: usize, absent: usize) -> Result<(), String> {
        self.must("the primary sends", |run| run.cores().any(|core| core.replication.served().len() == 2))?;
        if absence == Absence::FailoverOnReturn {
            let delay_ms = self.rng.random_range(0..200);
            self.within(delay_ms, |_| false)?;
            self.stop(primary, Stop::PowerCut);
            return self.must("another member serves", Self::is_served);
        }
        self.running().into_iter().for_each(|node| self.stop(node, Stop::PowerCut));
        self.must("the member has data", |run| run.running().len() == 1)?;
        require(self.has_loaded(absent), "the last copy is loaded")
    }

    fn burst_and_checkpoint(&mut self) -> Result<(), String> {
        for _ in 0..BURST_WRITES {
            self.write()?;
            self.step()?;
        }
        self.within(200, |_| false)?;
        self.cores().for_each(|core| drop(persistence::rewrite(&core.disk)));
        self.must("the checkpoints are written", |run| {
            let is_done = ("aof_rewrite_in_progress", "0".to_owned());
            run.cores().all(|core| persistence::info_fields(&core.disk).contains(&is_done))
        })?;
        // This begins the next segment.
        self.write()?;
        self.within(200, |_| false).map(drop)
    }

    fn newest_segment(&self, node: usize) -> PathBuf {
        let dir = PathBuf::from(format!("/node-{node}/data"));
        let files = self.world.hosts[node].disk.borrow().1.list(&dir).expect("memory");
        dir.join(
            files
                .into_iter()
                .map(|(name, _)| name)
                .filter(|name| name.starts_with("log-"))
                .max()
                .expect("a WAL"),
        )
    }
}
