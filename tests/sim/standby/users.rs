//! The clients in every process of both clusters. They read, and try to write, whatever their cluster's role is.

use super::book::{Book, Write};
use super::listener::Port;
use crate::clients::{execute_to_end, numbers, release};
use capstan_node::commands::session::Session;
use capstan_node::control::simulated;
use capstan_node::core::NodeCore;
use capstan_node::engine::outbox::ReplyConditions;
use capstan_proto::pairing::PairRole;
use capstan_proto::rpc::v1;
use capstan_proto::slot::{Slot, SlotRange};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const PAIR: u64 = 7;
/// The number of hash tags in each range of slots.
const TAGS_PER_RANGE: usize = 3;

/// State shared by all clients.
pub(super) struct Users {
    pub(super) tags: Vec<String>,
    pub(super) book: Mutex<Book>,
    pub(super) is_writing: AtomicBool,
    /// The address of a source, which the next client of the second cluster asks to accept a standby.
    pub(super) source_to_ask: Mutex<Option<String>>,
    /// The slots that sources have copied since the driver last looked, each time with a description.
    pub(super) copies: Mutex<Vec<(Vec<SlotRange>, String)>>,
}

impl Users {
    pub(super) fn new(ranges: &[SlotRange], is_strict: bool) -> Self {
        let tags_in = |range: SlotRange| {
            let all = (0u32..).map(|number| format!("{{{number}}}"));
            all.filter(move |tag| range.has(Slot::of_key(tag.as_bytes()))).take(TAGS_PER_RANGE)
        };
        let mut book = Book::default();
        book.is_strict = is_strict;
        Self {
            tags: ranges.iter().copied().flat_map(tags_in).collect(),
            book: Mutex::new(book),
            is_writing: AtomicBool::new(false),
            source_to_ask: Mutex::default(),
            copies: Mutex::default(),
        }
    }

    /// Reads and judges the lists of `tag`. Returns `None` if the node redirects, refuses or waits.
    pub(super) fn read(
        &self,
        side: usize,
        name: &str,
        core: &NodeCore,
        tag: usize,
    ) -> Result<Option<Vec<u64>>, String> {
        let mut session = Session { authenticated: true, readonly: true, ..Session::default() };
        let lists = ["a", "b"].map(|key| {
            let (_, reply) = say(core, &mut session, &format!("LRANGE {}{key} 0 -1", self.tags[tag]));
            reply.starts_with(b"*").then(|| numbers(&reply))
        });
        let [Some(first), Some(second)] = lists else { return Ok(None) };
        let judged = self.book.lock().read(side, tag, &first, &second);
        judged.map_err(|why| self.locate(&why, name, tag))?;
        Ok(Some(first))
    }

    fn locate(&self, why: &str, name: &str, tag: usize) -> String {
        format!("{why} (on {name}, tag {tag}, slot {})", Slot::of_key(self.tags[tag].as_bytes()))
    }
}

fn say(core: &NodeCore, session: &mut Session, command: &str) -> (ReplyConditions, Vec<u8>) {
    let words = Vec::from_iter(command.split(' ').map(str::to_owned));
    let (ran, reply) = execute_to_end(core, session, &words);
    (ran.reply_conditions(), reply)
}

/// Runs the client port and the client of one process.
pub(super) async fn run(port: Port, side: usize, port_number: u16) {
    tokio::spawn(port.clone().listen(port_number));
    let mut waiting = Vec::new();
    for tag in (0..port.users.tags.len()).cycle() {
        let pause_ms = 10 + port.core.engine.env.random.u64() % 50;
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let address = if side == 1 { port.users.source_to_ask.lock().take() } else { None };
        if let Some(address) = address {
            let request = Some(v1::peer_question::Request::AcceptStandby(PAIR));
            let question = v1::PeerQuestion { address, request };
            let answer = simulated::answer_question(&port.core.control, question).await;
            port.stage.event(&format!("{} has asked to be accepted: {:?}", port.name, answer.failure));
        }
        let turn = read_and_write(&port, side, tag).map(|write| waiting.extend(write));
        // The batcher has its turn.
        tokio::task::yield_now().await;
        tokio::task::yield_now().await;
        if let Err(why) = turn.and_then(|()| acknowledge(&port, &mut waiting)) {
            port.stage.broken(why);
        }
    }
}

fn read_and_write(port: &Port, side: usize, tag: usize) -> Result<Option<(Write, ReplyConditions)>, String> {
    let Port { users, stage, name, core } = port;
    let pairing = core.engine.topology().pairing.clone();
    // Until it is paired, the second cluster is an empty one of its own.
    if side == 1 && pairing.is_none() {
        return Ok(None);
    }
    let Some(before) = users.read(side, name, core, tag)? else { return Ok(None) };
    if pairing.as_ref().is_some_and(|pairing| pairing.role == PairRole::Standby) {
        stage.count("reads at the standby");
    }
    if !users.is_writing.load(Relaxed) {
        return Ok(None);
    }
    let number = users.book.lock().serial + 1;
    let mut session = Session { authenticated: true, ..Session::default() };
    let push = |key: &str| format!("RPUSH {}{key} {number}", users.tags[tag]);
    for command in ["MULTI".to_owned(), push("a"), push("b")] {
        if !say(core, &mut session, &command).1.starts_with(b"+") {
            return Ok(None);
        }
    }
    let (conditions, reply) = say(core, &mut session, "EXEC");
    if !reply.starts_with(b"*2\r\n:") {
        return Ok(None);
    }
    let generation = pairing.map_or(1, |pairing| pairing.generation.number);
    let write = Write { tag, number, side, generation };
    stage.event(&format!("{name} executes {write:?} in batch {}", conditions.batch));
    let mut book = users.book.lock();
    book.serial = number;
    book.wrote(write, &before).map_err(|why| users.locate(&why, name, tag))?;
    Ok(Some((write, conditions)))
}

/// Sends the replies that a connection would send now.
fn acknowledge(port: &Port, waiting: &mut Vec<(Write, ReplyConditions)>) -> Result<(), String> {
    let log = &port.core.engine.log;
    for (write, conditions) in release(&port.core, waiting, |_, it| it.batch <= log.reply_gate()) {
        if log.in_sync().has_enough_copies(conditions.batch) {
            port.stage.count("replies");
            let judged = port.users.book.lock().acknowledge(write);
            judged.map_err(|why| port.users.locate(&why, &port.name, write.tag))?;
        }
    }
    Ok(())
}
