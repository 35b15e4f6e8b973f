//! Tests that stalls inside a node block nothing else: a lane held for longer than a lease, a hung disk, or a
//! transaction that needs the meta group. Also tests what a stopping node waits for.

use super::harness::{LIMIT, Metas, Node, eventually, free_port, until};
use super::leases::{dir, primary_in, primary_under};
use capstan_node::config::load;
use capstan_node::control::admin::{AdminError, MetaRequest};
use capstan_node::persistence::identity::{DataDir, DataDirError};
use capstan_node::server::{NodeConfig, Server};
use capstan_node::store::Access;
use capstan_proto::env::{Env, HangSwitch, HangingDisk};
use capstan_proto::ids::Version;
use capstan_proto::rpc::v1;
use capstan_proto::rules::Rules;
use capstan_proto::timing::FAILURE_TIMEOUT_FLOOR_MS;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

const SETTING: &str = "cluster-require-full-coverage";

/// Changes the cluster state again and again for two leases. The node must take each change over, and serve
/// all the time.
async fn serves_through_two_leases(metas: &Metas, node: &Node) {
    let begun = node.now();
    for turn in 0.. {
        if node.now().since(begun) > 2 * Duration::from_millis(FAILURE_TIMEOUT_FLOOR_MS) {
            return;
        }
        let value = if turn % 2 == 0 { "no" } else { "yes" };
        metas.set(SETTING, value).await;
        until("the change is in force", || {
            assert!(node.serves(), "no lease {:?} after it began", node.now().since(begun));
            // What is at its default is not among the settings.
            node.core.engine.topology().setting(SETTING).unwrap_or("yes") == value
        })
        .await;
    }
}

/// What the node said last to the meta leader.
async fn said(metas: &Metas) -> v1::HeartbeatRequest {
    let state = metas.state().await;
    state.reports.into_iter().find_map(|report| report.last).unwrap_or_default()
}

fn confirmed(said: &v1::HeartbeatRequest) -> Version {
    said.confirmed.and_then(|version| Version::try_from(version).ok()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn lane_held_beyond_a_lease_delays_only_the_confirmation() {
    let (metas, dir) = (Metas::start(1), dir());
    let node = primary_under(Rules::ALL, &metas, &dir).await;
    let (let_go, held) = mpsc::channel::<()>();
    let (taken, is_taken) = oneshot::channel();
    let lanes = Arc::clone(&node.core.engine.lanes);
    let holder = std::thread::spawn(move || {
        let lane = lanes.lock_long(5);
        let _ = taken.send(());
        let _ = held.recv();
        drop(lane);
    });
    is_taken.await.expect("it is free");
    let before = node.core.engine.topology().version;
    serves_through_two_leases(&metas, &node).await;
    assert!(confirmed(&said(&metas).await) <= before, "a command may still run by what was so before (8)");
    let newest = node.core.engine.topology().version;
    drop(let_go);
    holder.join().expect("no panic");
    let is_confirmed = async || (confirmed(&said(&metas).await) >= newest).then_some(());
    eventually("confirmed once every lane was taken", is_confirmed).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn hung_disk_is_reported_and_blocks_neither_lease_nor_new_versions() {
    let (metas, dir) = (Metas::start(1), dir());
    let disk = HangSwitch::default();
    let env = Env { disk: Arc::new(HangingDisk(disk.clone())), ..Env::real() };
    let node = primary_in(env, &metas, &dir).await;
    disk.stop();
    serves_through_two_leases(&metas, &node).await;
    let health = said(&metas).await.health.unwrap_or_default();
    assert!(health.disk_ms > FAILURE_TIMEOUT_FLOOR_MS, "{health:?}");
    disk.go_on();
    let newest = Arc::clone(&node.core.engine.topology());
    node.stop().await;
    // The newest state is written only if the node is still running when the disk resumes.
    let kept = DataDir::open(&Env::real(), &dir.path().join("node").to_string_lossy());
    let kept = kept.expect("free").cluster_state().expect("whole").expect("written");
    assert!(kept.topology.version <= newest.version);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reports_its_data_clients_and_activity_to_the_meta_group() {
    let (metas, dir) = (Metas::start(1), dir());
    let node = primary_under(Rules::ALL, &metas, &dir).await;
    let mut client = node.client().await;
    says(&mut client, "SET a 1\r\n", "+OK\r\n").await;
    let sorting = node.core.control.busy.begin("sort", node.now());
    let is_all =
        |health: &v1::Health| (health.keys, health.clients, &health.busy_command[..]) == (1, 1, "sort");
    eventually("one key, one client, SORT", async || said(&metas).await.health.filter(is_all)).await;
    drop(sorting);
    node.stop().await;
}

pub(crate) async fn says(client: &mut TcpStream, command: &str, reply: &str) {
    client.write_all(command.as_bytes()).await.expect("connected");
    let mut got = vec![0; reply.len()];
    let read = tokio::time::timeout(LIMIT, client.read_exact(&mut got)).await;
    read.expect("an answer").expect("connected");
    assert_eq!(String::from_utf8_lossy(&got), reply);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_cannot_ask_the_whole_cluster_for_a_setting_and_a_client_can() {
    let (metas, dir) = (Metas::start(1), dir());
    let node = primary_under(Rules::ALL, &metas, &dir).await;
    let mut client = node.client().await;
    let set = format!("CONFIG SET {SETTING} no\r\n");
    let transaction = format!("MULTI\r\nSET x 1\r\n{set}SET x 2\r\nEXEC\r\n");
    let refused = format!(
        "-ERR CONFIG SET failed (possibly related to argument '{SETTING}') - a cluster-wide setting cannot be changed \
         inside a transaction\r\n"
    );
    let replies = format!("+OK\r\n{}*3\r\n+OK\r\n{refused}+OK\r\n", "+QUEUED\r\n".repeat(3));
    says(&mut client, &transaction, &replies).await;
    assert_eq!(node.core.engine.topology().settings.get(SETTING), None, "nobody was asked");
    // The command behind it waits for the answer, and finds the setting in force.
    let shown = format!("+OK\r\n*2\r\n${}\r\n{SETTING}\r\n$2\r\nno\r\n", SETTING.len());
    says(&mut client, &format!("{set}CONFIG GET {SETTING}\r\n"), &shown).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_dir_of_a_node_stays_locked_until_its_last_client_is_done() {
    let (metas, dir) = (Metas::start(1), dir());
    let path = dir.path().join("node").to_string_lossy().into_owned();
    let flags = [
        ("port", free_port().to_string()),
        ("bind", "127.0.0.1".to_owned()),
        ("meta", metas.list()),
        ("dir", path.clone()),
    ];
    let flags = flags.into_iter().map(|(name, value)| (name.to_owned(), value));
    let settings = load::load(None, |_| None, flags).expect("good settings");
    let server = Server::bind(Env::real(), NodeConfig { settings, ..NodeConfig::default() }).await;
    let server = server.expect("free ports");
    let (core, address) = (Arc::clone(server.core()), server.addresses()[0]);
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = tokio::spawn(server.serve(async {
        let _ = stopped.await;
    }));
    until("the node is registered", || core.control.admin.get().is_some()).await;
    metas.give_all_slots(*core.engine.id().expect("registered")).await;
    // A lease may come before the slots do.
    let owns = || core.engine.lanes.lock(0).slots().all(|(_, slot)| slot.access() == Access::Mine);
    until("the node serves", || owns() && core.engine.serving.covers(core.engine.env.clock.boot())).await;
    let mut client = TcpStream::connect(address).await.expect("it listens");
    says(&mut client, "SET a 1\r\n", "+OK\r\n").await;

    let (let_go, held) = mpsc::channel::<()>();
    let (taken, is_taken) = oneshot::channel();
    let lanes = Arc::clone(&core.engine.lanes);
    let holder = std::thread::spawn(move || {
        let all = lanes.lock_all();
        let _ = taken.send(());
        let _ = held.recv();
        drop(all);
    });
    is_taken.await.expect("nobody holds them for long");
    let received = core.engine.stats.bytes_in.load(Ordering::Relaxed);
    client.write_all(b"SET a 2\r\n").await.expect("connected");
    until("the command has been read", || core.engine.stats.bytes_in.load(Ordering::Relaxed) > received)
        .await;
    stop.send(()).expect("it serves");
    let admin = Arc::clone(core.control.admin.get().expect("registered"));
    let ask = || admin.change(MetaRequest::SetSetting { name: SETTING, value: "yes".to_owned() });
    while !matches!(ask().await, Err(AdminError::Unreachable(_))) {
        // The control path still runs.
    }
    let in_use = DataDir::open(&Env::real(), &path);
    assert!(
        matches!(in_use, Err(DataDirError::InUse(_))),
        "its lock would prove the node's end (13): {in_use:?}"
    );
    drop(let_go);
    holder.join().expect("no panic");
    serving.await.expect("no panic").expect("it ends in order");
    DataDir::open(&Env::real(), &path).expect("free once the node has ended");
}
