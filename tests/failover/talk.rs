//! One connection to one node, for tests that say each command themselves.

use capstan_proto::slot::Slot;
use capstan_tests::wire::{Wire, encode};
use std::net::SocketAddr;

pub(crate) struct Talk(Wire);

impl Talk {
    pub(crate) fn to(port: u16) -> Self {
        Self(Wire::connect(SocketAddr::from(([127, 0, 0, 1], port))).expect("it listens"))
    }

    pub(crate) fn say(&mut self, line: &str) {
        self.0.send(&encode(&line.split(' ').collect::<Vec<_>>())).expect("connected");
    }

    /// The next reply or push as one line, without the lengths of its strings.
    pub(crate) fn hear(&mut self) -> String {
        let text = String::from_utf8_lossy(&self.0.reply().expect("it answers")).into_owned();
        text.lines().filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn ask(&mut self, line: &str) -> String {
        self.say(line);
        self.hear()
    }
}

/// What a node answers on a connection of its own.
pub(crate) fn ask(port: u16, line: &str) -> String {
    Talk::to(port).ask(line)
}

/// A key of a slot, whatever is appended to it.
pub(crate) fn key_in(slot: u16) -> String {
    let mut keys = (0..u32::MAX).map(|n| format!("{{{n}}}"));
    keys.find(|key| Slot::of_key(key.as_bytes()).number() == slot).expect("every slot has keys")
}
