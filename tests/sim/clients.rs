//! Simulated clients that execute commands inside a node's process, and check the replies.
//!
//! There are no client sockets: commands go straight to `dispatch`, as they do from a connection. A reply is
//! released as a connection would release it, once its batch has been sent and the lease and epoch have been
//! checked again (rule `reply-under-lease`). Some replies are delayed, as if their thread had been stopped.

use crate::checks::Served;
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
use std::time::Duration;

/// Interval between the commands of a node's clients, in steps.
const COMMAND_INTERVAL: std::ops::Range<u64> = 5..40;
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
    /// The earliest release time, in milliseconds since the start of the run.
    due: u64,
}

/// Executes commands for ever.
pub(crate) async fn run(stage: &Stage, machine: &str, node: usize, core: &NodeCore) {
    let mut session = Session { authenticated: true, ..Session::default() };
    let mut waiting = Vec::new();
    loop {
        let chance = core.engine.env.random.u64();
        let steps = COMMAND_INTERVAL.start + chance % (COMMAND_INTERVAL.end - COMMAND_INTERVAL.start);
        tokio::time::sleep(Duration::from_millis(steps * stage.setup.step_ms)).await;
        answer(stage, machine, core, &mut waiting);
        if stage.is_quiet() {
            tokio::time::sleep(QUIET_POLL_INTERVAL).await;
            continue;
        }
        let command = command(stage, chance >> 8, node);
        stage.look_at(machine);
        let (ran, reply) = execute(core, &mut session, &bytes(&command.words));
        let Some(kind) = reply.first().filter(|&&kind| kind != b'-') else { continue };
        let slot = Slot::of_key(command.key.as_bytes());
        stage.executed(
            slot,
            Served { by: stage.name(machine), epoch: ran.tenure.epoch, at: stage.now.nanos() },
        );
        match command.about {
            CommandKind::Write(serial) => {
                stage.wrote(slot, ran.tenure.epoch, &command.key, (serial, ran.batch))
            }
            CommandKind::Read if *kind == b'$' => {
                stage.read(slot, ran.tenure.epoch, &command.key, number(&reply))
            }
            CommandKind::Read | CommandKind::Other => {}
        }
        let late = (chance >> 32).is_multiple_of(LATE_ONE_IN);
        let due = stage.now.millis() + if late { (chance >> 40) % LATE_MAX_MS } else { 0 };
        let Command { key, about, .. } = command;
        waiting.push((Waiting { slot, key, about, due }, ran.stamp()));
        // The batcher has its turn; what is not late leaves then.
        tokio::task::yield_now().await;
        tokio::task::yield_now().await;
        answer(stage, machine, core, &mut waiting);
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

/// Sends the replies that are due, and whose batch was sent.
fn answer(stage: &Stage, machine: &str, core: &NodeCore, waiting: &mut Vec<(Waiting, ReplyConditions)>) {
    let now = stage.now.millis();
    let going =
        release(core, waiting, |reply, stamp| reply.due <= now && core.engine.log.is_sent(stamp.batch));
    for (Waiting { slot, key, about, .. }, stamp) in going {
        let serial = if let CommandKind::Write(serial) = about { Some(serial) } else { None };
        stage.answered(machine, &Answered { slot, epoch: stamp.tenure.epoch, key: &key, serial });
    }
}

/// Most commands are about slots of the shard that the node belongs to.
fn command(stage: &Stage, chance: u64, node: usize) -> Command {
    let shard = stage.setup.layout.shard_of(node);
    let own = |name: &String| {
        usize::from(Slot::of_key(name.as_bytes()).number()) * SHARDS / usize::from(SLOTS) == shard
    };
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
