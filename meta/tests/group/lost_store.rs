//! A member whose store was emptied, put back or damaged does not start, and its files stay as they were.

use crate::SOON;
use crate::asker::{Answer, TestClient};
use crate::servers::{Server, free_address, group};
use capstan_proto::env::{Disk, Env, Op, RealDisk};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Every path below a directory, with the bytes of those that are files.
type Contents = BTreeMap<PathBuf, Option<Vec<u8>>>;

fn contents(dir: &Path) -> Contents {
    let mut found = Contents::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(contents(&path));
        }
        found.insert(path.clone(), fs::read(path).ok());
    }
    found
}

fn put_back(dir: &Path, contents: &Contents) {
    fs::remove_dir_all(dir).and_then(|()| fs::create_dir(dir)).expect("our directory");
    for (path, bytes) in contents {
        bytes.as_ref().map_or_else(|| fs::create_dir(path), |bytes| fs::write(path, bytes)).expect("room");
    }
}

/// Starts the only server of a group, commits a change, and stops the server.
async fn run_once(server: &mut Server) {
    server.start();
    let mut client = TestClient::of(std::slice::from_ref(server));
    let id = client.fresh_id();
    assert!(matches!(client.set(id, "1000", SOON).await, Answer::Done { .. }));
    server.stop().await.expect("an orderly stop");
}

async fn stopped_member(dir: &Path) -> Server {
    let mut server = Server::on(Env::real(), 1, &free_address(), &[], dir.to_owned());
    run_once(&mut server).await;
    server
}

async fn assert_refused_and_unchanged(server: &mut Server, reason: &str) {
    let before = contents(&server.config.dir);
    server.start();
    let error = server.end().await.expect_err("it must not start").to_string();
    server.kill();
    assert!(error.contains(reason) && error.contains("capstan meta members replace"), "{error}");
    assert!(contents(&server.config.dir) == before, "the files have changed: {error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_an_emptied_store_founds_no_group_until_its_directory_is_empty() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = stopped_member(dir.path()).await;
    fs::write(dir.path().join("store/db"), b"").expect("our file");
    assert_refused_and_unchanged(&mut server, "meta server 1, but its store is missing or empty").await;
    fs::remove_dir_all(dir.path().join("store")).expect("our directory");
    assert_refused_and_unchanged(&mut server, "meta server 1, but its store is missing or empty").await;
    put_back(dir.path(), &Contents::new());
    run_once(&mut server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_an_older_release_gets_the_member_file_at_its_first_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = stopped_member(dir.path()).await;
    fs::remove_file(dir.path().join("member")).expect("our file");
    server.start();
    TestClient::of(std::slice::from_ref(&server)).leader().await;
    assert!(dir.path().join("member").exists());
    server.stop().await.expect("an orderly stop");
}

#[tokio::test(flavor = "multi_thread")]
async fn store_from_before_the_last_stop_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut server, store) = (stopped_member(dir.path()).await, dir.path().join("store"));
    server.start();
    TestClient::of(std::slice::from_ref(&server)).leader().await;
    let while_running = contents(&store);
    server.stop().await.expect("an orderly stop");
    put_back(&store, &while_running);
    assert_refused_and_unchanged(&mut server, "older than the file `member` records").await;
    fs::remove_file(dir.path().join("member")).expect("our file");
    run_once(&mut server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn store_with_an_unreadable_record_is_left_unchanged() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut server, store) = (stopped_member(dir.path()).await, dir.path().join("store"));
    let whole = contents(&store);
    for (damage, reason) in [
        (Op::Put(b"vote".to_vec(), vec![9]), "cannot be read"),
        (Op::Put(b"snapshot".to_vec(), vec![9]), "cannot be read"),
        (Op::Del(b"identity".to_vec()), "has lost its identity"),
    ] {
        put_back(&store, &whole);
        let opened = RealDisk.open_store(&store).expect("a whole store");
        opened.write(vec![damage]).and_then(|()| opened.flush()).expect("room");
        drop(opened);
        assert_refused_and_unchanged(&mut server, reason).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_that_all_lose_their_stores_found_no_second_group() {
    let mut servers = group(3);
    for server in &servers {
        TestClient::of(std::slice::from_ref(server)).leader().await;
    }
    servers.iter_mut().for_each(Server::kill);
    for server in &mut servers {
        server.memory().expect("a disk in memory").lose_dir(&server.config.dir.join("store"));
        server.start();
    }
    for server in &servers {
        let error = server.end().await.expect_err("it must not start").to_string();
        assert!(error.contains(&format!("belongs to meta server {}", server.config.id)), "{error}");
    }
}
