//! Tests of what waits through a gap in a primary's lease, and what is dropped.

use super::{LOGIN, start, wait_for_source};
use crate::cluster::{ClusterAdmin, now, pass_time, pause, signal};
use crate::pauses::key_of;
use crate::talk::Talk;
use crate::wired::{Links, METAS};
use capstan_proto::timing::LEASE_TTL_FLOOR_MS;
use rustix::process::Signal;

fn logged_in(port: u16) -> Talk {
    let mut talk = Talk::to(port);
    assert_eq!(talk.ask(&format!("AUTH {LOGIN}")), "+OK");
    talk
}

#[test]
#[ignore = "slow"]
fn gap_with_acl_users_only_delays_commands_and_messages() {
    let (mut cluster, shards) = start(&[1, 1], Links::Direct);
    let (shard, other) = (&shards[0], &shards[1]);
    let mut admin = Talk::to(shard.primary);
    cluster.wait("the user is created", || admin.ask("ACL SETUSER app on >secret ~* &* +@all") == "+OK");
    let [mut subscriber, mut writer, mut leaver, mut checker] = [shard.primary; 4].map(logged_in);
    let mut publisher = logged_in(other.primary);
    assert_eq!(subscriber.ask("SUBSCRIBE news"), "*3 subscribe news :1");
    assert_eq!(publisher.ask("PUBLISH news before"), ":0");
    assert_eq!(subscriber.hear(), "*3 message news before");
    // Only promises confirm the users once the meta leader's last confirmation has expired.
    let killed = cluster.kill_metas();
    pass_time(killed, super::FAILURE_TIMEOUT_MS);
    wait_for_source(&cluster, &shards, "promises");

    let witness = cluster.worker(shard.replicas[0]);
    pause(witness);
    let paused = now();
    cluster
        .wait("the gap has begun", || checker.ask("INFO everything").contains("capstan_lease_source:none"));
    let key = key_of(shard, "counter");
    writer.say(&format!("INCR {key}"));
    leaver.say(&format!("INCR {key}"));
    drop(leaver);
    assert_eq!(publisher.ask("PUBLISH news during"), ":0");
    assert_eq!(checker.ask("PING"), "+PONG");
    subscriber.0.stream.set_nonblocking(true).expect("an open socket");
    // A node that is cut off disconnects its subscribers 2.5 s after the last confirmation.
    pass_time(paused, 3200);
    let received = subscriber.0.stream.peek(&mut [0]);
    assert!(received.is_err(), "a message or a disconnection under unconfirmed users: {received:?}");
    subscriber.0.stream.set_nonblocking(false).expect("an open socket");
    signal(witness, Signal::CONT);

    assert_eq!(writer.hear(), ":1");
    assert_eq!(subscriber.hear(), "*3 message news during");
    assert_eq!(writer.ask(&format!("GET {key}")), "1");
}

#[test]
#[ignore = "slow"]
fn commands_of_clients_that_connect_and_leave_during_a_stall_never_run() {
    let (cluster, shards) = start(&[0, 0], Links::Direct);
    let (port, key) = (shards[0].primary, key_of(&shards[0], "counter"));
    let primary = cluster.worker(port);
    pause(primary);
    pass_time(now(), 2 * LEASE_TTL_FLOOR_MS);
    (0..200).for_each(|_| Talk::to(port).say(&format!("INCR {key}")));
    signal(primary, Signal::CONT);

    let mut checker = Talk::to(port);
    cluster.wait("the others are gone", || checker.ask("INFO clients").contains("connected_clients:1 "));
    cluster.wait("the primary serves", || checker.ask(&format!("EXISTS {key}")).starts_with(':'));
    assert_eq!(checker.ask(&format!("EXISTS {key}")), ":0");
}

#[test]
#[ignore = "slow"]
fn commands_wait_for_the_lease_after_all_servers_were_suspended() {
    let (cluster, shards) = start(&[0], Links::Direct);
    let (port, primary) = (shards[0].primary, cluster.worker(shards[0].primary));
    let [mut writer, mut scripter, mut checker] = [port; 3].map(Talk::to);
    [&mut writer, &mut scripter].into_iter().for_each(|talk| assert_eq!(talk.ask("PING"), "+PONG"));
    let metas = Vec::from_iter((1..=METAS).map(|id| cluster.meta_pid(id)));
    metas.iter().copied().chain([primary]).for_each(pause);
    pass_time(now(), LEASE_TTL_FLOOR_MS + super::FAILURE_TIMEOUT_MS);
    writer.say("INCR a");
    scripter.say("EVAL return(redis.call('INCR','b')) 0");

    signal(primary, Signal::CONT);
    cluster.wait("the node has seen both commands", || {
        let clients = checker.ask("CLIENT LIST");
        clients.contains("cmd=incr") && clients.contains("cmd=eval")
    });
    metas.into_iter().for_each(|meta| signal(meta, Signal::CONT));
    assert_eq!([writer.hear(), scripter.hear()], [":1", ":1"]);
}
