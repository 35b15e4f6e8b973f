//! Simulated clients that execute commands inside a node's process, and check the replies.
//!
//! There are no client sockets: commands go straight to `dispatch`, as they do from a connection. A reply is
//! released as a connection would release it, once the log allows that and the lease and epoch have been
//! checked again (rule `reply-under-lease`). Some replies are delayed, as if their thread had been stopped.
//!
//! A client gives up if its command or its reply waits for too long, and writes the key again with a newer
//! value. Its waiting command is then dropped here, because the code that notices a disconnect needs a
//! socket.

use crate::checks::Served;
use crate::contents::Key;
use crate::ledger::Told;
use crate::losses::Acknowledged;
use crate::plain::{self, connection::Connection};
use crate::plan::SHARDS;
use crate::stage::{Answered, Stage};
use capstan_node::commands::session::Session;
use capstan_node::core::NodeCore;
use capstan_node::dispatch::input::Input;
use capstan_node::dispatch::{self, NextStep, RunSummary, Scratch};
use capstan_node::engine::outbox::ReplyConditions;
use capstan_node::resp::{Reply, Resp};
use capstan_node::store::Access;
use capstan_node::view::serving::ReplyAction;
use capstan_proto::slot::{SLOTS, Slot};
use std::collections::VecDeque;
use std::time::Duration;

/// Interval between the commands of a node's clients, in steps.
const COMMAND_INTERVAL: std::ops::Range<u64> = 5..40;
const BUSY_COMMAND_INTERVAL: std::ops::Range<u64> = 2..8;
/// How long a client waits for a reply. Each command draws one of these.
const PATIENCE_MS: [u64; 4] = [200, 1_000, 3_000, 20_000];
/// Maximum number of writes of one shard that wait to be sent again.
const RETRIES_MAX: usize = 16;
/// Number of keys of each kind.
const KEYS: u64 = 600;
/// Number of key names tried to find one in the node's own shard.
const TRIES: u64 = 6;
/// One in this many replies is delayed, by up to `LATE_MAX_MS`.
const LATE_ONE_IN: u64 = 50;
const LATE_MAX_MS: u64 = 9_000;
/// Poll interval of a client during the quiet phase.
const QUIET_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How the ledger treats a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandKind {
    Write(u64),
    Read,
    Other,
}

/// A command, a transaction or a script.
pub(crate) struct Command {
    /// The keys that it is about. A write gives them all the same value, and a read returns theirs in order.
    pub(crate) keys: Vec<Key>,
    pub(crate) about: CommandKind,
    /// The requests that have no reply yet. Only the last one touches data: the others select and queue.
    pub(crate) requests: VecDeque<Vec<String>>,
}

/// A reply that has not been released yet.
struct Waiting {
    keys: Vec<Key>,
    about: CommandKind,
    /// The values that a read has returned.
    seen: Vec<u64>,
    /// The batch of the command's own writes. A strict reply may also wait for a newer one.
    batch: u64,
    executed_ms: u64,
    /// The earliest release time, in milliseconds since the start of the run.
    due: u64,
    /// When the client stops waiting for the reply.
    give_up_ms: u64,
}

/// What the clients of all nodes share.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    /// For each shard, the time until which its clients send nothing.
    pub(crate) idle_until_ms: [u64; SHARDS],
    /// For each shard, the keys whose writes were given up and are to be sent again.
    retries: [VecDeque<Key>; SHARDS],
}

/// The clients of one process.
struct Local<'a> {
    stage: &'a Stage,
    machine: &'a str,
    core: &'a NodeCore,
    session: Session,
    /// The connection to which `session` belongs. Only the clients of a plain group have one.
    connection: Option<Connection>,
    /// The command that waits in a gap of the lease or in a pause, and when its client gives up.
    paused: Option<(Command, u64)>,
    waiting: Vec<(Waiting, ReplyConditions)>,
}

/// Executes commands for ever.
pub(crate) async fn run(stage: &Stage, machine: &str, node: usize, core: &NodeCore) {
    let session = Session { authenticated: true, ..Session::default() };
    let mut local =
        Local { stage, machine, core, session, connection: None, paused: None, waiting: Vec::new() };
    let shard = stage.setup.layout.shard_of(node);
    let interval = if stage.setup.is_busy { BUSY_COMMAND_INTERVAL } else { COMMAND_INTERVAL };
    loop {
        let chance = core.engine.env.random.u64();
        let steps = interval.start + chance % (interval.end - interval.start);
        tokio::time::sleep(Duration::from_millis(steps * stage.setup.step_ms)).await;
        local.answer();
        if stage.is_quiet() || stage.now.millis() < stage.shared.lock().clients.idle_until_ms[shard] {
            tokio::time::sleep(QUIET_POLL_INTERVAL).await;
            continue;
        }
        if stage.setup.layout.is_plain() && !local.find_primary(node, chance) {
            continue;
        }
        let (command, give_up_ms) = local.next_command(chance, shard);
        if local.send(command, give_up_ms, chance) {
            // The batcher has its turn; what is not late leaves then.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            local.answer();
        }
    }
}

fn shard_of(key: &str) -> usize {
    usize::from(Slot::of_key(key.as_bytes()).number()) * SHARDS / usize::from(SLOTS)
}

impl Local<'_> {
    /// Returns whether the clients of a plain group have a connection on which ROLE has said `master`. If
    /// theirs was closed, they connect and ask again.
    fn find_primary(&mut self, node: usize, chance: u64) -> bool {
        if self.connection.as_ref().is_some_and(|connection| connection.is_open(&self.session)) {
            return true;
        }
        if let Some((command, _)) = self.paused.take() {
            self.abandon(command);
        }
        let connection;
        (connection, self.session) = Connection::open(self.core, node);
        if plain::connection::says_master(self.core, &mut self.session) {
            self.stage.count("client: found a primary");
            self.connection = Some(connection);
        } else {
            self.connection = None;
            plain::connection::read_from_replica(self.stage, self.machine, &mut self.session, chance);
        }
        self.connection.is_some()
    }

    /// Returns the paused command if its client is still there, or else a retry or a new command. The number
    /// is the time at which the client gives up.
    fn next_command(&mut self, chance: u64, shard: usize) -> (Command, u64) {
        let (now_ms, is_plain) = (self.stage.now.millis(), self.stage.setup.layout.is_plain());
        match self.paused.take() {
            Some((command, give_up_ms)) if now_ms < give_up_ms => return (command, give_up_ms),
            Some((command, _)) => self.abandon(command),
            None => {}
        }
        if self.session.multi.is_some() {
            ask(self.core, &mut self.session, "DISCARD");
        }
        let give_up_ms = now_ms + PATIENCE_MS[(chance >> 56) as usize % PATIENCE_MS.len()];
        // A client finds the primary sooner or later, so the redirects on its way are left out.
        let is_primary = self.core.engine.serving.covers(self.core.engine.env.clock.boot());
        let retry = is_primary.then(|| self.stage.shared.lock().clients.retries[shard].pop_front()).flatten();
        let command = match retry {
            None if is_plain => plain::commands::draw(chance, self.stage.next_serial()),
            None => command(self.stage, chance >> 8, shard),
            Some(key) => {
                self.stage.count("client: retried");
                let serial = self.stage.next_serial();
                let select = is_plain.then(|| words(&format!("SELECT {}", key.db)));
                let requests =
                    select.into_iter().chain([words(&format!("SET {} {serial}", key.name))]).collect();
                Command { keys: vec![key], about: CommandKind::Write(serial), requests }
            }
        };
        (command, give_up_ms)
    }

    /// Gives up a command that has not been executed.
    fn abandon(&self, command: Command) {
        self.never_executed(&command);
        self.give_up(&command.keys, command.about);
    }

    /// Stops waiting for a command. Only a write of one key is sent again.
    fn give_up(&self, keys: &[Key], about: CommandKind) {
        self.stage.count("client: gave up");
        let ([key], CommandKind::Write(_)) = (keys, about) else { return };
        let shard = if self.stage.setup.layout.is_plain() { 0 } else { shard_of(&key.name) };
        let retries = &mut self.stage.shared.lock().clients.retries[shard];
        if retries.len() < RETRIES_MAX {
            retries.push_back(key.clone());
        }
    }

    fn never_executed(&self, command: &Command) {
        if let CommandKind::Write(serial) = command.about {
            self.stage.shared.lock().ledger.never_executed.insert(serial);
        }
    }

    /// Passes a command to the node, and returns whether it was executed.
    fn send(&mut self, mut command: Command, give_up_ms: u64, chance: u64) -> bool {
        self.stage.look_at(self.machine);
        while let Some(request) = command.requests.pop_front() {
            let (ran, reply) = execute_to_end(self.core, &mut self.session, &request);
            let Some(&kind) = reply.first() else {
                command.requests.push_front(request);
                self.paused = Some((command, give_up_ms));
                return false;
            };
            if self.connection.is_some() {
                let last = command.requests.is_empty().then_some(&ran);
                plain::connection::check_reply(self.stage, self.machine, &request[0], &reply, last);
            }
            if kind == b'-' {
                self.never_executed(&command);
                return false;
            }
            if command.requests.is_empty() {
                self.executed(command, &ran, &reply, give_up_ms, chance);
                return true;
            }
        }
        false
    }

    /// Checks an executed command, and makes its reply wait.
    fn executed(&mut self, command: Command, ran: &RunSummary, reply: &[u8], give_up_ms: u64, chance: u64) {
        let (stage, Command { keys, about, .. }, epoch) = (self.stage, command, ran.tenure.epoch);
        let seen = if about == CommandKind::Read { numbers(reply) } else { Vec::new() };
        for (index, key) in keys.iter().enumerate() {
            let slot = key.slot();
            stage.executed(slot, Served { by: stage.name(self.machine), epoch, at: stage.now.nanos() });
            match about {
                CommandKind::Write(serial) => stage.wrote(slot, epoch, &key.label(), serial, ran.batch),
                CommandKind::Read => stage.read(slot, epoch, &key.label(), seen[index]),
                CommandKind::Other => {}
            }
        }
        let executed_ms = stage.now.millis();
        // The client of a late reply never gives up, so that every late reply is checked.
        let (due, give_up_ms) = match (chance >> 32).is_multiple_of(LATE_ONE_IN) {
            true => (executed_ms + (chance >> 40) % LATE_MAX_MS, u64::MAX),
            false => (executed_ms, give_up_ms),
        };
        let reply = Waiting { keys, about, seen, batch: ran.batch, executed_ms, due, give_up_ms };
        self.waiting.push((reply, ran.reply_conditions().with_reads(&self.core.engine)));
    }

    /// Sends the replies that are due and that the log has released, and drops those whose client has given
    /// up.
    fn answer(&mut self) {
        let log = &self.core.engine.log;
        let (now_ms, gate) = (self.stage.now.millis(), log.reply_gate());
        let going =
            release(self.core, &mut self.waiting, |reply, stamp| reply.due <= now_ms && stamp.batch <= gate);
        for (Waiting { keys, about, seen, batch, executed_ms, .. }, stamp) in going {
            if !log.in_sync().has_enough_copies(batch) {
                self.give_up(&keys, about);
                continue;
            }
            for (index, key) in keys.iter().enumerate() {
                let (write, told) = match about {
                    CommandKind::Write(serial) => (
                        Some(Acknowledged { serial, batch, executed_ms, was_sent: false }),
                        Some(Told::Written(serial)),
                    ),
                    CommandKind::Read => (None, Some(Told::Read(seen[index]))),
                    CommandKind::Other => (None, None),
                };
                let (slot, epoch, key) = (key.slot(), stamp.tenure.epoch, &key.label());
                self.stage.answered(self.machine, &Answered { slot, epoch, key, write, told });
            }
        }
        let overdue: Vec<_> = self.waiting.extract_if(.., |(reply, _)| reply.give_up_ms <= now_ms).collect();
        overdue.into_iter().for_each(|(reply, _)| self.give_up(&reply.keys, reply.about));
    }
}

/// Removes the replies that `is_due` accepts from `waiting`, and returns those that a connection would send.
/// During a gap in the lease they stay, and after the end of their epoch they are dropped (rule
/// `reply-under-lease`).
pub(crate) fn release<T>(
    core: &NodeCore,
    waiting: &mut Vec<(T, ReplyConditions)>,
    is_due: impl Fn(&T, &ReplyConditions) -> bool,
) -> Vec<(T, ReplyConditions)> {
    let is_decided = |(reply, stamp): &mut (T, ReplyConditions)| {
        is_due(reply, stamp) && stamp.action(&core.engine) != ReplyAction::Wait
    };
    let decided = waiting.extract_if(.., is_decided);
    decided.filter(|(_, stamp)| stamp.action(&core.engine) == ReplyAction::Send).collect()
}

/// Returns a random command, most likely about a slot of `shard`.
fn command(stage: &Stage, chance: u64, shard: usize) -> Command {
    let own = |name: &String| shard_of(name) == shard;
    let (kind, first) = (chance % 20, (chance >> 5) % KEYS);
    let name = |letter: &str| {
        let mut names = (0..TRIES).map(|step| format!("{letter}:{}", (first + step) % KEYS));
        let any = format!("{letter}:{first}");
        names.find(own).unwrap_or(any)
    };
    let small = format!("{}", (chance >> 20) % 8);
    let serial = stage.next_serial();
    let text = serial.to_string();
    let (letter, about, words): (&str, CommandKind, Vec<&str>) = match kind {
        0..8 => ("v", CommandKind::Write(serial), vec!["SET", "", &text]),
        8..13 => ("v", CommandKind::Read, vec!["GET", ""]),
        13 => ("c", CommandKind::Other, vec!["INCR", ""]),
        14 => ("h", CommandKind::Other, vec!["HSET", "", &small, &text]),
        15 => ("l", CommandKind::Other, vec!["RPUSH", "", &text]),
        16 => ("l", CommandKind::Other, vec!["LPOP", ""]),
        17 => ("s", CommandKind::Other, vec!["SADD", "", &small]),
        18 => ("e", CommandKind::Other, vec!["SET", "", &text, "PX", "400"]),
        _ => ("c", CommandKind::Other, vec!["DEL", ""]),
    };
    let key = name(letter);
    let words = words.into_iter().map(|word| if word.is_empty() { key.clone() } else { word.to_owned() });
    let requests = [words.collect()].into();
    Command { keys: vec![Key { db: 0, name: key }], about, requests }
}

/// Splits a request at its spaces.
pub(crate) fn words(request: &str) -> Vec<String> {
    request.split(' ').map(str::to_owned).collect()
}

pub(crate) fn bytes(words: &[String]) -> Vec<u8> {
    let mut text = format!("*{}\r\n", words.len());
    words.iter().for_each(|word| text.push_str(&format!("${}\r\n{word}\r\n", word.len())));
    text.into_bytes()
}

/// Returns the numbers in the bulk strings of a reply, with 0 for a missing one.
pub(crate) fn numbers(reply: &[u8]) -> Vec<u64> {
    let text = String::from_utf8_lossy(reply);
    let lines = Vec::from_iter(text.split("\r\n"));
    lines
        .windows(2)
        .filter(|pair| pair[0].starts_with('$'))
        .map(|pair| pair[1].parse().unwrap_or(0))
        .collect()
}

/// Sends one command through the hot path.
pub(crate) fn execute(core: &NodeCore, session: &mut Session, command: &[u8]) -> (RunSummary, Vec<u8>) {
    let (ran, out, _) = dispatch_once(core, session, command);
    (ran, out.into_bytes())
}

/// Like [`execute`], but also runs a long command, which a connection would pass to another thread. The reply
/// is empty if the command has to wait.
pub(crate) fn execute_to_end(
    core: &NodeCore,
    session: &mut Session,
    request: &[String],
) -> (RunSummary, Vec<u8>) {
    let (mut ran, mut out, step) = dispatch_once(core, session, &bytes(request));
    if let NextStep::Long(call) = step {
        ran = call.run(core, session, &mut out).unwrap_or_default();
    }
    (ran, out.into_bytes())
}

/// Returns the reply to a request that needs neither the lease nor the log.
pub(crate) fn ask(core: &NodeCore, session: &mut Session, request: &str) -> String {
    String::from_utf8_lossy(&execute_to_end(core, session, &words(request)).1).into_owned()
}

fn dispatch_once(core: &NodeCore, session: &mut Session, command: &[u8]) -> (RunSummary, Reply, NextStep) {
    let mut input = Input::default();
    input.free_space()[..command.len()].copy_from_slice(command);
    input.filled(command.len());
    let mut out = Reply::over(Vec::new(), Resp::default());
    let mut ran = RunSummary::default();
    let step = Scratch::with(|scratch| dispatch::run(core, session, &mut input, &mut out, scratch, &mut ran));
    (ran, out, step)
}

/// Whether a process could execute a command of a slot at this instant.
pub(crate) fn is_able(core: &NodeCore, slot: Slot) -> bool {
    let mine = core.engine.lanes.lock(core.engine.lanes.of(slot)).slot(slot).access() == Access::Mine;
    mine && core.engine.serving.covers(core.engine.env.clock.boot())
}

#[test]
fn requests_and_numbers_are_written_and_read_as_resp() {
    assert_eq!(bytes(&["GET".to_owned(), "v:1".to_owned()]), b"*2\r\n$3\r\nGET\r\n$3\r\nv:1\r\n");
    assert_eq!(numbers(b"*3\r\n$-1\r\n+OK\r\n$2\r\n42\r\n"), [0, 42]);
}
