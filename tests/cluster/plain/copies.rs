//! Every copy that leaves a node is complete and of one instant, or it is refused. The data is that of `bank.rs`.

use super::bank::{self, Teller, audit};
use super::fixture::PlainGroup;
use capstan_tests::admin;
use capstan_tests::newer::Newer;
use capstan_tests::ports::local;
use capstan_tests::process::{Server, capstan, redis_server, signal};
use capstan_tests::talk::{Talk, ask};
use capstan_tests::wait::{eventually, until};
use capstan_tests::wire::{Wire, tell};
use parking_lot::{Mutex, RwLock};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rustix::process::Signal;
use std::io::{self, BufRead, BufReader, Read};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

/// An RDB file, or the reply that refuses it.
type Outcome = Result<Vec<u8>, String>;

fn directory(port: u16) -> io::Result<PathBuf> {
    let reply = tell(local(port), "CONFIG GET dir")?;
    Ok(reply.lines().last().unwrap_or_default().into())
}

/// Fetches a file as `redis-cli --rdb` does.
fn sync(port: u16) -> io::Result<Outcome> {
    let mut wire = Wire::connect(local(port))?;
    wire.tell("REPLCONF rdb-only 1")?;
    wire.send(b"SYNC\r\n")?;
    let (mut reader, mut header, mut file) = (BufReader::new(wire.stream), String::new(), Vec::new());
    reader.read_line(&mut header)?;
    if header.starts_with('-') {
        return Ok(Err(header));
    }
    let mark = header.trim_end().strip_prefix("$EOF:").ok_or(io::ErrorKind::UnexpectedEof)?;
    reader.read_to_end(&mut file)?;
    Ok(Ok(file.strip_suffix(mark.as_bytes()).ok_or(io::ErrorKind::UnexpectedEof)?.to_vec()))
}

/// Has a server write a dump with `command`, and takes that out of its directory.
fn save(port: u16, command: &str) -> io::Result<Outcome> {
    let (path, mut wire) = (directory(port)?.join("dump.rdb"), Wire::connect(local(port))?);
    let until_idle = |wire: &mut Wire| {
        eventually("no dump is being written", || match wire.tell("INFO persistence") {
            Ok(info) => info.contains("rdb_bgsave_in_progress:0").then_some(Ok(info)),
            Err(error) => Some(Err(error)),
        })
    };
    until_idle(&mut wire)?;
    let reply = wire.tell(command)?;
    if reply.starts_with('-') {
        return Ok(Err(reply));
    }
    if !until_idle(&mut wire)?.contains("rdb_last_bgsave_status:ok") {
        return Ok(Err("rdb_last_bgsave_status:err".to_owned()));
    }
    let file = std::fs::read(&path)?;
    std::fs::remove_file(path).map(|()| Ok(file))
}

/// What the test's threads share.
#[derive(Default)]
struct Stage {
    nodes: Mutex<Vec<u16>>,
    /// Odd while a node may lack its data, lose its role or be down. It only grows.
    phase: AtomicU64,
    /// The number of rounds in which the auditor has copied every node in every way.
    rounds: AtomicU64,
    transfers: AtomicU64,
    /// Locked for writing to pause the tellers.
    counter: RwLock<()>,
    is_over: AtomicBool,
    has_audit_ended: AtomicBool,
}

/// Sets a flag when it is dropped, so that a panic in one thread ends the others.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

impl Stage {
    fn run_teller(&self, seed: u64) {
        let mut teller = Teller { random: SmallRng::seed_from_u64(seed), wire: None };
        while !self.is_over.load(SeqCst) {
            let (_open, nodes) = (self.counter.read(), self.nodes.lock().clone());
            self.transfers.fetch_add(teller.transfer(&nodes).into(), SeqCst);
        }
    }

    /// Takes one copy after another. Only a node that is being disturbed may fail to give one.
    fn run_auditor(&self) {
        let _ending = SetOnDrop(&self.has_audit_ended);
        while !self.is_over.load(SeqCst) {
            for way in ["SYNC", "SAVE", "BGSAVE"] {
                let (phase, nodes) = (self.phase.load(SeqCst), self.nodes.lock().clone());
                for port in nodes {
                    let what = format!("{way} on {port} in phase {phase}");
                    match if way == "SYNC" { sync(port) } else { save(port, way) } {
                        Ok(Ok(file)) => audit(&file, &what),
                        failed => {
                            assert!(phase % 2 == 1 || phase != self.phase.load(SeqCst), "{what}: {failed:?}")
                        }
                    }
                }
            }
            self.rounds.fetch_add(1, SeqCst);
        }
    }

    /// Runs `disturb`, waits for the group's recovery, and then for a whole round of copies under transfers.
    fn through(&self, group: &mut PlainGroup, disturb: impl FnOnce(&mut PlainGroup)) {
        self.phase.fetch_add(1, SeqCst);
        disturb(group);
        until("the group is healthy", || group.attempt("check").0 == 0);
        self.phase.fetch_add(1, SeqCst);
        let (rounds, transfers) = (self.rounds.load(SeqCst), self.transfers.load(SeqCst));
        until("every node is copied", || {
            assert!(!self.has_audit_ended.load(SeqCst), "a copy was wrong");
            self.rounds.load(SeqCst) >= rounds + 2 && self.transfers.load(SeqCst) >= transfers + 100
        });
    }

    /// Lets `follower` load a file from `primary` under transfers, and checks its data once it has caught up.
    fn audit_follower(&self, follower: &Server, primary: u16) {
        let (port, phase) = (follower.address().port(), self.phase.load(SeqCst));
        assert_eq!(ask(port, "REPLICAOF NO ONE"), "+OK");
        assert_eq!(ask(port, &format!("REPLICAOF 127.0.0.1 {primary}")), "+OK");
        until("the follower has loaded the file", || {
            ask(port, "INFO replication").contains("master_link_status:up")
        });
        let _paused = self.counter.write();
        let [mut source, mut target] = [primary, port].map(Talk::to);
        assert_eq!([source.ask("SELECT 9"), target.ask("SELECT 9")], ["+OK"; 2]);
        assert_eq!(source.ask(&format!("SET phase {phase}")), "+OK");
        until("the follower catches up", || target.ask("GET phase") == phase.to_string());
        audit(&save(port, "SAVE").expect("it answers").expect("a dump"), "the follower");
    }

    /// Takes a backup, restores it into `spare`, and checks that. Returns the output if the backup is refused.
    fn audit_backup(&self, group: &PlainGroup, spare: &PlainGroup) -> Result<(), String> {
        let backup = group.fleet.path(&format!("backup-{}", self.phase.load(SeqCst))).display().to_string();
        let (code, output) = group.attempt(&format!("backup create {backup} --timeout 60"));
        (code == 0).then_some(()).ok_or(output)?;
        spare.run(&format!("backup restore {backup} --replace --yes"));
        audit(&sync(spare.primary()).expect("it answers").expect("a file"), &backup);
        Ok(())
    }
}

#[track_caller]
fn assert_refuses_copies(port: u16) {
    for outcome in [sync(port), save(port, "SAVE"), save(port, "BGSAVE")] {
        let refusal = outcome.expect("it answers").expect_err("it has no data");
        assert!(refusal.contains("no complete copy"), "{refusal}");
    }
}

/// Removes a stopped replica and fails over, so that the replica sets its keys aside. Checks their export.
fn audit_set_aside(group: &mut PlainGroup, stage: &Stage) {
    let removed = group.replicas()[0];
    let dir = directory(removed).expect("it answers");
    let aside = |verb, more: &[&str]| admin::run(capstan(&["aside", verb, "--json"]).arg(&dir).args(more));
    stage.nodes.lock().retain(|port| *port != removed);
    group.fleet.take_node(removed).stop(Signal::INT);
    group.nodes.retain(|port| *port != removed);
    group.run(&format!("remove-node {} --yes", local(removed)));
    group.fail_over();
    group.start_node(removed);
    let name = eventually("the keys are set aside", || {
        let entries: serde_json::Value = serde_json::from_str(&aside("list", &[]).1).ok()?;
        let left = entries.as_array()?.iter().find(|entry| entry["reason"] == "left")?;
        left["name"].as_str().map(str::to_owned)
    });
    let file = group.fleet.path("exported.rdb");
    assert_eq!(aside("export", &[&name, &file.display().to_string()]).0, 0);
    audit(&std::fs::read(file).expect("a file"), "the set-aside entry");
    until("the node drops its keys", || sync(removed).is_ok_and(|outcome| outcome.is_err()));
    assert_refuses_copies(removed);
}

#[test]
#[ignore = "needs Redis"]
fn every_copy_has_the_constant_sum_through_failovers_and_full_syncs() {
    let seed = std::env::var("CAPSTAN_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed: u64 = seed.unwrap_or_else(|| std::process::id().into());
    println!("CAPSTAN_SEED={seed}");
    let (mut group, spare, stage) = (PlainGroup::start(2, &[]), PlainGroup::start(1, &[]), &Stage::default());
    let follower = redis_server(&Newer::Redis.program("server"), &[]).expect("it starts");
    bank::open(group.primary());
    group.await_health();
    stage.nodes.lock().clone_from(&group.nodes);
    std::thread::scope(|scope| {
        let _ending = SetOnDrop(&stage.is_over);
        (0..2).for_each(|teller| _ = scope.spawn(move || stage.run_teller(seed + teller)));
        scope.spawn(|| stage.run_auditor());
        let audit_others = |group: &PlainGroup| {
            stage.audit_backup(group, &spare).expect("a healthy group gives a backup");
            stage.audit_follower(&follower, group.primary());
        };
        stage.through(&mut group, |group| {
            let added = group.add_node();
            until("the node registers", || group.attempt("nodes").1.contains(&local(added).to_string()));
            assert_refuses_copies(added);
            stage.nodes.lock().push(added);
            until("it joins", || group.attempt(&format!("add-node {} --shard 1", local(added))).0 == 0);
        });
        audit_others(&group);
        stage.through(&mut group, |group| {
            std::thread::scope(|scope| {
                // The backup is refused if its primary loses the role.
                scope.spawn(|| stage.audit_backup(group, &spare).ok());
                group.fail_over();
            });
        });
        stage.through(&mut group, |group| {
            let crashed = group.primary();
            signal(*group.processes(crashed).last().expect("a worker"), Signal::KILL);
            until("another node serves", || group.primary() != crashed);
        });
        audit_others(&group);
        stage.phase.fetch_add(1, SeqCst);
        audit_set_aside(&mut group, stage);
    });
}
