//! Kills meta servers at random points of snapshots, membership changes and hand-overs, under a stream of
//! changes. Every server must start again, a connected majority must elect a leader, and no committed change
//! may be lost.
//!
//! `CAPSTAN_SEED` sets the choices, though not the timing. `CAPSTAN_KILL_ROUNDS` makes a run longer.

#![expect(clippy::print_stdout, reason = "the output shows the seed and the steps of a failed run")]

use crate::asker::TestClient;
use crate::membership::{newcomer, replace};
use crate::servers::{Server, unstarted_group};
use crate::stream::Stream;
use crate::trap::{Trap, Trigger};
use crate::waits::{LIMIT, commit_on, eventually, until_ok};
use capstan_proto::env::Env;
use capstan_proto::rpc::v1::change_members_request::Change;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const ROUNDS_IN_CI: u64 = 1;
/// Each round has this many hand-overs and replacements, and one snapshot.
const CHANGES_PER_ROUND: u64 = 3;
/// After this many entries, every server has taken a snapshot and purged the entries before it.
const ENTRIES_PER_SNAPSHOT_MAX: usize = 1700;

struct Run {
    random: SmallRng,
    members: Vec<Server>,
    /// The servers that will replace members. They have not started yet.
    spares: Vec<Server>,
    traps: BTreeMap<u64, Arc<Trap>>,
    stream: Stream,
}

impl Run {
    fn start(size: u64, rounds: u64, seed: u64) -> Self {
        let mut members = unstarted_group(size);
        members.extend((size + 1..=size + rounds * CHANGES_PER_ROUND).map(newcomer));
        let traps = members.iter_mut().map(|server| (server.config.id, Trap::install(server))).collect();
        let stream = Stream::start(&members, 1);
        let spares = members.split_off(size as usize);
        members.iter_mut().for_each(Server::start);
        Self { random: SmallRng::seed_from_u64(seed), members, spares, traps, stream }
    }

    fn member(&mut self, id: u64) -> &mut Server {
        self.members.iter_mut().find(|server| server.config.id == id).expect("a member")
    }

    /// Returns the leader or, as often, a follower.
    async fn choose_member(&mut self) -> u64 {
        let leader = TestClient::of(&self.members).leader().await;
        let any = self.members.choose(&mut self.random).expect("a member").config.id;
        if self.random.random_bool(0.4) { leader } else { any }
    }

    /// Waits until the server's trap has sprung, and kills the server, with or without a power failure.
    async fn kill_when_trapped(&mut self, id: u64) {
        let trap = Arc::clone(&self.traps[&id]);
        let deadline = Env::real().clock.boot().after(Duration::from_secs(2));
        // A server that has been removed meanwhile writes nothing more.
        eventually("the trap springs", async || trap.has_sprung() || Env::real().clock.boot() > deadline)
            .await;
        match self.random.random_bool(0.5) {
            true => self.member(id).kill(),
            false => self.member(id).kill_without_power_failure(),
        }
        trap.reset();
    }

    /// Requests `change`, kills a minority meanwhile, starts it again, and repeats the request until it
    /// succeeds.
    async fn interrupt(&mut self, change: Change, minority: usize) {
        let mut victims = Vec::new();
        while victims.len() < minority {
            let victim = self.choose_member().await;
            victims.extend(Some(victim).filter(|victim| !victims.contains(victim)));
        }
        println!("killing {victims:?}");
        let (mut client, first_attempt) = (TestClient::of(&self.members), change.clone());
        let changing = tokio::spawn(async move { client.change(first_attempt).await });
        // A change of the members begins with queries that write nothing.
        tokio::time::sleep(Duration::from_millis(self.random.random_range(0..30))).await;
        for victim in &victims {
            self.traps[victim].arm(Trigger::AfterCalls(self.random.random_range(0..10)));
        }
        for victim in &victims {
            self.kill_when_trapped(*victim).await;
        }
        for victim in victims {
            self.member(victim).start();
        }
        let _ = changing.await.expect("no panic");
        let mut client = TestClient::of(&self.members);
        until_ok(&format!("{change:?} succeeds"), async || client.change(change.clone()).await).await;
    }

    async fn replace_member(&mut self, minority: usize) {
        let (old, mut spare) = (self.choose_member().await, self.spares.remove(0));
        spare.start();
        spare.listens().await;
        let change = replace(old, spare.config.id, &spare);
        println!("server {} replaces server {old}", spare.config.id);
        self.members.push(spare);
        self.interrupt(change, minority).await;
        self.members.retain(|server| server.config.id != old);
    }

    /// Lets a server fall so far behind that it needs a snapshot, and kills it while it catches up. Meanwhile
    /// another server is killed while it takes its own snapshot, if the group can spare it.
    async fn interrupt_snapshots(&mut self, minority: usize) {
        let behind = self.choose_member().await;
        let others = Vec::from_iter(self.members.iter().map(|it| it.config.id).filter(|id| *id != behind));
        let taker = *others.choose(&mut self.random).expect("another member");
        println!("server {behind} falls behind, and server {taker} is killed in its snapshot");
        self.member(behind).kill();
        self.traps[&taker].arm(Trigger::Snapshot);
        let mut client = TestClient::of(&self.members);
        let filling = tokio::spawn(async move { client.fill_log(ENTRIES_PER_SNAPSHOT_MAX, LIMIT).await });
        eventually("a snapshot is taken", async || self.traps[&taker].has_sprung()).await;
        self.kill_when_trapped(taker).await;
        if minority > 1 {
            self.stream.wait_for_progress(5).await;
        }
        self.member(taker).start();
        filling.await.expect("no panic");

        let triggers = [Trigger::Snapshot, Trigger::AfterCalls(self.random.random_range(0..10))];
        for trigger in triggers {
            self.traps[&behind].arm(trigger);
            self.member(behind).start();
            eventually("the trap springs", async || self.traps[&behind].has_sprung()).await;
            self.kill_when_trapped(behind).await;
        }
        self.member(behind).start();
    }

    /// Checks that all members run, and have applied a new change.
    async fn check_members(&mut self) {
        self.stream.wait_for_progress(5).await;
        commit_on(&mut TestClient::of(&self.members), &self.members).await;
        for server in &self.members {
            assert!(server.is_running(), "server {} has ended: {:?}", server.config.id, server.ended);
        }
    }
}

fn number_from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

async fn kill_at_random(size: u64) {
    let seed = number_from_environment("CAPSTAN_SEED").unwrap_or_else(|| Env::real().random.u64());
    println!("replay: CAPSTAN_SEED={seed} tests/second-tier suites kills::");
    let rounds = number_from_environment("CAPSTAN_KILL_ROUNDS").unwrap_or(ROUNDS_IN_CI);
    let (mut run, minority) = (Run::start(size, rounds, seed), size as usize / 2);
    run.check_members().await;
    for change in 0..rounds * CHANGES_PER_ROUND {
        let successor = run.members.choose(&mut run.random).expect("a member").config.id;
        println!("the leader hands over to server {successor}");
        run.interrupt(Change::Lead(successor), minority).await;
        run.check_members().await;
        run.replace_member(minority).await;
        run.check_members().await;
        if change % CHANGES_PER_ROUND == 1 {
            run.interrupt_snapshots(minority).await;
            run.check_members().await;
        }
    }
    run.stream.check(&run.members).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn three_servers_survive_kills_during_snapshots_membership_changes_and_hand_overs() {
    kill_at_random(3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn five_servers_survive_kills_during_snapshots_membership_changes_and_hand_overs() {
    kill_at_random(5).await;
}
