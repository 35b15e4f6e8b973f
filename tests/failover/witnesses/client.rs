//! A client that keeps one connection to one primary. It never retries, so it notices every error and every
//! closed connection.

use super::is_strict;
use crate::cluster::{Shard, now};
use crate::pauses::key_of;
use crate::talk::Talk;
use capstan_tests::ports::local;
use capstan_tests::wait::{eventually, until};
use capstan_tests::wire::{Wire, tell};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The pause between two rounds of a write and a read.
const PAUSE: Duration = Duration::from_millis(20);

/// What a client has seen so far.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    /// The number of acknowledged increments.
    pub(super) count: u64,
    /// When the last command that was served had been sent.
    pub(super) served_sent_at: u64,
    /// The error or the wrong reply at which the client has stopped.
    pub(super) failure: Option<String>,
}

/// A thread that increments a counter and reads it back, until a command fails or the client is dropped.
pub(super) struct Client {
    /// The shard as it was when the client connected.
    pub(super) shard: Shard,
    key: String,
    progress: Arc<Mutex<Progress>>,
    stop: Arc<AtomicBool>,
}

impl Client {
    /// Connects to the primary of `shard`, authenticates with `login`, and waits until a command is served.
    pub(super) fn start(shard: &Shard, login: Option<&str>) -> Self {
        let key = key_of(shard, &format!("counter-{}", now()));
        let mut talk = Talk::to(shard.primary);
        if let Some(login) = login {
            assert_eq!(talk.ask(&format!("AUTH {login}")), "+OK");
        }
        until("the primary serves", || talk.ask(&format!("SET {key} 0")) == "+OK");
        let client = Self { shard: shard.clone(), key, progress: Arc::default(), stop: Arc::default() };
        let (key, progress, stop) = (client.key.clone(), client.progress.clone(), client.stop.clone());
        std::thread::spawn(move || {
            let failure = work(talk.0, &key, &progress, &stop).err();
            progress.lock().failure = failure;
        });
        client.assert_served_after(0);
        client
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Waits until a command that was sent after `since` is served, or until any command has failed.
    #[track_caller]
    pub(super) fn wait_for_reply_after(&self, since: u64) -> Progress {
        eventually("the client gets a reply", || {
            Some(self.progress()).filter(|it| it.served_sent_at > since || it.failure.is_some())
        })
    }

    /// Asserts that a command that is sent after `since` is served, and that none has failed before.
    #[track_caller]
    pub(super) fn assert_served_after(&self, since: u64) {
        assert_eq!(
            self.wait_for_reply_after(since).failure,
            None,
            "the client of shard {}",
            self.shard.number
        );
    }

    /// Waits until the client is turned away: by CLUSTERDOWN, by MOVED, or by the close of its connection.
    #[track_caller]
    pub(super) fn wait_until_turned_away(&self) -> Progress {
        let progress = eventually("the client is turned away", || {
            Some(self.progress()).filter(|progress| progress.failure.is_some())
        });
        let failure = progress.failure.as_deref().unwrap_or_default();
        let is_expected = ["-CLUSTERDOWN", "-MOVED", "closed"].iter().any(|it| failure.starts_with(it));
        assert!(is_expected, "the client of shard {}: {failure}", self.shard.number);
        progress
    }

    /// Waits until the node with this port serves the client's key, and returns the counter's value there.
    #[track_caller]
    pub(super) fn count_at(&self, port: u16) -> u64 {
        let read = || tell(local(port), &format!("GET {}", self.key)).ok();
        let reply = eventually("the key is served", || read().filter(|reply| !reply.starts_with('-')));
        // A missing key is answered with `$-1`.
        reply.parse().unwrap_or_default()
    }

    /// Waits until the client is turned away, and asserts that the node with this port has all its
    /// acknowledged increments. One more may have been executed without a reply.
    #[track_caller]
    pub(super) fn assert_nothing_lost_at(&self, port: u16) {
        let (found, acknowledged) = (self.count_at(port), self.wait_until_turned_away().count);
        let number = self.shard.number;
        assert!(
            (acknowledged..=acknowledged + 1).contains(&found),
            "shard {number}: {found} of {acknowledged}"
        );
    }

    /// Like [`Client::assert_nothing_lost_at`] for a strict shard. An asynchronous shard may lack increments.
    #[track_caller]
    pub(super) fn assert_write_safety_held_at(&self, port: u16) {
        match is_strict(&self.shard) {
            true => self.assert_nothing_lost_at(port),
            false => assert!(self.count_at(port) <= self.wait_until_turned_away().count + 1),
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn work(mut wire: Wire, key: &str, progress: &Mutex<Progress>, stop: &AtomicBool) -> Result<(), String> {
    for count in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        for (command, expected) in [("INCR", format!(":{count}")), ("GET", count.to_string())] {
            let sent_at = now();
            let reply = wire.tell(&format!("{command} {key}")).map_err(|error| match error.kind() {
                std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut => "no reply".to_owned(),
                _ => format!("closed: {error}"),
            })?;
            if reply != expected {
                return Err(format!("{reply} instead of {expected}"));
            }
            *progress.lock() = Progress { count, served_sent_at: sent_at, failure: None };
        }
        std::thread::park_timeout(PAUSE);
    }
    Ok(())
}
