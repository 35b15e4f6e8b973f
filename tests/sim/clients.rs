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
use crate::losses::Acknowledged;
use crate::plan::SHARDS;
use crate::stage::{Answered, Stage};
use capstan_node::commands::session::Session;
use capstan_node::core::NodeCore;
use capstan_node::dispatch::input::Input;
use capstan_node::dispatch::{self, RunSummary, Scratch};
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
#[derive(Debug, Clone, PartialEq, Eq)]
enum CommandKind {
    Write(u64),
    Read,
    Other,
}

struct Command {
    key: String,
    about: CommandKind,
    words: Vec<String>,
}

/// A reply that has not been released yet.
struct Waiting {
    slot: Slot,
    key: String,
    about: CommandKind,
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
    retries: [VecDeque<String>; SHARDS],
}

/// The clients of one process.
struct Local<'a> {
    stage: &'a Stage,
    machine: &'a str,
    core: &'a NodeCore,
    session: Session,
    /// The command that waits in a gap of the lease or in a pause, and when its client gives up.
    paused: Option<(Command, u64)>,
    waiting: Vec<(Waiting, ReplyConditions)>,
}

/// Executes commands for ever.
pub(crate) async fn run(stage: &Stage, machine: &str, node: usize, core: &NodeCore) {
    let session = Session { authenticated: true, ..Session::default() };
    let mut local = Local { stage, machine, core, session, paused: None, waiting: Vec::new() };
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
    /// Returns the paused command if its client is still there, or else a retry or a new command. The number
    /// is the time at which the client gives up.
    fn next_command(&mut self, chance: u64, shard: usize) -> (Command, u64) {
        let now_ms = self.stage.now.millis();
        match self.paused.take() {
            Some((command, give_up_ms)) if now_ms < give_up_ms => return (command, give_up_ms),
            Some((command, _)) => {
                self.never_executed(&command);
                self.give_up(command.key, &command.about);
            }
            None => {}
        }
        let give_up_ms = now_ms + PATIENCE_MS[(chance >> 56) as usize % PATIENCE_MS.len()];
        // A client finds the primary sooner or later, so the redirects on its way are left out.
        let is_primary = self.core.engine.serving.covers(self.core.engine.env.clock.boot());
        let retry = is_primary.then(|| self.stage.shared.lock().clients.retries[shard].pop_front()).flatten();
        let Some(key) = retry else { return (command(self.stage, chance >> 8, shard), give_up_ms) };
        self.stage.count("client: retried");
        let serial = self.stage.next_serial();
        let words = vec!["SET".to_owned(), key.clone(), serial.to_string()];
        (Command { key, about: CommandKind::Write(serial), words }, give_up_ms)
    }

    fn give_up(&self, key: String, about: &CommandKind) {
        self.stage.count("client: gave up");
        let retries = &mut self.stage.shared.lock().clients.retries[shard_of(&key)];
        if matches!(about, CommandKind::Write(_)) && retries.len() < RETRIES_MAX {
            retries.push_back(key);
        }
    }

    fn never_executed(&self, command: &Command) {
        if let CommandKind::Write(serial) = command.about {
            self.stage.shared.lock().ledger.never_executed.insert(serial);
        }
    }

    /// Passes a command to the node, and returns whether it was executed.
    fn send(&mut self, command: Command, give_up_ms: u64, chance: u64) -> bool {
        let (stage, machine) = (self.stage, self.machine);
        stage.look_at(machine);
        let (ran, reply) = execute(self.core, &mut self.session, &bytes(&command.words));
        let Some(&kind) = reply.first() else {
            self.paused = Some((command, give_up_ms));
            return false;
        };
        if kind == b'-' {
            self.never_executed(&command);
            return false;
        }
        let (Command { key, about, .. }, epoch) = (command, ran.tenure.epoch);
        let slot = Slot::of_key(key.as_bytes());
        stage.executed(slot, Served { by: stage.name(machine), epoch, at: stage.now.nanos() });
        match about {
            CommandKind::Write(serial) => stage.wrote(slot, epoch, &key, (serial, ran.batch)),
            CommandKind::Read if kind == b'$' => stage.read(slot, epoch, &key, number(&reply)),
            CommandKind::Read | CommandKind::Other => {}
        }
        let executed_ms = stage.now.millis();
        // The client of a late reply never gives up, so that every late reply is checked.
        let (due, give_up_ms) = match (chance >> 32).is_multiple_of(LATE_ONE_IN) {
            true => (executed_ms + (chance >> 40) % LATE_MAX_MS, u64::MAX),
            false => (executed_ms, give_up_ms),
        };
        self.waiting
            .push((Waiting { slot, key, about, executed_ms, due, give_up_ms }, ran.reply_conditions()));
        true
    }

    /// Sends the replies that are due and that the log has released, and drops those whose client has given
    /// up.
    fn answer(&mut self) {
        let (now_ms, gate) = (self.stage.now.millis(), self.core.engine.log.reply_gate());
        let going =
            release(self.core, &mut self.waiting, |reply, stamp| reply.due <= now_ms && stamp.batch <= gate);
        for (Waiting { slot, key, about, executed_ms, .. }, stamp) in going {
            let serial = if let CommandKind::Write(serial) = about { Some(serial) } else { None };
            let write = serial.map(|serial| Acknowledged {
                serial,
                batch: stamp.batch,
                executed_ms,
                was_sent: false,
            });
            self.stage
                .answered(self.machine, &Answered { slot, epoch: stamp.tenure.epoch, key: &key, write });
        }
        let overdue: Vec<_> = self.waiting.extract_if(.., |(reply, _)| reply.give_up_ms <= now_ms).collect();
        overdue.into_iter().for_each(|(reply, _)| self.give_up(reply.key, &reply.about));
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
    let words = words.collect();
    Command { key, about, words }
}

pub(crate) fn bytes(words: &[String]) -> Vec<u8> {
    let mut text = format!("*{}\r\n", words.len());
    words.iter().for_each(|word| text.push_str(&format!("${}\r\n{word}\r\n", word.len())));
    text.into_bytes()
}

/// The number in a bulk string; 0 for none.
fn number(reply: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(reply);
    text.split("\r\n").nth(1).and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// Sends one command through the hot path.
pub(crate) fn execute(core: &NodeCore, session: &mut Session, command: &[u8]) -> (RunSummary, Vec<u8>) {
    let mut input = Input::default();
    input.free_space()[..command.len()].copy_from_slice(command);
    input.filled(command.len());
    let mut out = Reply::over(Vec::new(), Resp::default());
    let mut ran = RunSummary::default();
    let _step =
        Scratch::with(|scratch| dispatch::run(core, session, &mut input, &mut out, scratch, &mut ran));
    (ran, out.into_bytes())
}

/// Whether a process could execute a command of a slot at this instant.
pub(crate) fn is_able(core: &NodeCore, slot: Slot) -> bool {
    let mine = core.engine.lanes.lock(core.engine.lanes.of(slot)).slot(slot).access() == Access::Mine;
    mine && core.engine.serving.covers(core.engine.env.clock.boot())
}

#[test]
fn requests_and_numbers_are_written_and_read_as_resp() {
    assert_eq!(bytes(&["GET".to_owned(), "v:1".to_owned()]), b"*2\r\n$3\r\nGET\r\n$3\r\nv:1\r\n");
    assert_eq!((number(b"$2\r\n42\r\n"), number(b"$-1\r\n")), (42, 0));
}
