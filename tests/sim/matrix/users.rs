//! Clients of the moving slots, in every process. They write on the node that serves the slots, and read on
//! all others.
//!
//! They run fast while the cluster is changing, so that writes land between the pieces of a copy and just
//! before a fault. They run slowly while the cluster waits for a lease to expire.

use super::book::{Book, ListOp, Lists};
use crate::clients::{bytes, execute, is_able, release};
use crate::stage::Stage;
use capstan_node::commands::session::Session;
use capstan_node::core::NodeCore;
use capstan_node::engine::outbox::ReplyConditions;
use capstan_proto::slot::{Slot, SlotRange};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// Number of hash tags with keys from before the migration. As many other tags have only a list, so their
/// slots are sometimes empty.
const OLD_TAGS: usize = 12;
/// A client runs fast for this long after its node sees a change. Otherwise it waits `SLOW_MS` between
/// commands.
const BUSY_MS: u64 = 150;
const SLOW_MS: u64 = 40;
/// One in this many writes is a deletion.
const DELETES_ONE_IN: u64 = 6;

/// State shared by all clients.
pub(super) struct Users {
    tags: Vec<String>,
    pub(super) book: Mutex<Book>,
    pub(super) at_work: AtomicBool,
}

impl Users {
    pub(super) fn of(slots: SlotRange) -> Self {
        let tags = (0..).map(|n| format!("{{{n}}}")).filter(|tag| slots.has(Slot::of_key(tag.as_bytes())));
        Self { tags: tags.take(2 * OLD_TAGS).collect(), book: Mutex::default(), at_work: false.into() }
    }

    /// Writes the keys that nobody changes afterwards: one of each type for each tag. Says how many.
    pub(super) fn fill(&self, core: &NodeCore) -> usize {
        let old = self.tags[..OLD_TAGS].iter().flat_map(|tag| {
            [
                format!("SET old{tag} text"),
                format!("SET old{tag}e text EX 86400"),
                format!("RPUSH old{tag}l a b a"),
                format!("HSET old{tag}h a b c d"),
                format!("SADD old{tag}s a b"),
                format!("ZADD old{tag}z 1 a 2 b"),
            ]
        });
        old.fold(0, |count, command| {
            let (_, reply) = say(core, &command);
            assert!(reply.starts_with(['+', ':']), "{command}: {reply}");
            count + 1
        })
    }

    /// Of each slot with such keys, whether a node holds anything in it.
    pub(super) fn held_by(&self, core: &NodeCore) -> Vec<bool> {
        let slots = self.tags[..OLD_TAGS].iter().map(|tag| Slot::of_key(tag.as_bytes()));
        slots.map(|slot| !core.engine.lanes.lock(core.engine.lanes.of(slot)).slot(slot).is_empty()).collect()
    }

    /// The lists, as the node that serves them shows them.
    pub(super) fn lists(&self, core: &NodeCore) -> Lists {
        let list = |tag: &String| {
            let (_, reply) = say(core, &format!("LRANGE {tag} 0 -1"));
            let numbers: Vec<u64> = reply.lines().filter_map(|line| line.parse().ok()).collect();
            (!numbers.is_empty()).then(|| (tag.clone(), numbers))
        };
        self.tags.iter().filter_map(list).collect()
    }

    /// The client of one process. Ends when something does not hold.
    pub(super) async fn run(self: Arc<Self>, stage: Stage, name: String, core: Arc<NodeCore>) {
        let (mut waiting, mut news) = (Vec::new(), (core.engine.topology().version, 0));
        loop {
            let (version, now) = (core.engine.topology().version, stage.now.millis());
            news = if news.0 == version { news } else { (version, now) };
            let pause = if now < news.1 + BUSY_MS { 1 + core.engine.env.random.u64() % 3 } else { SLOW_MS };
            tokio::time::sleep(Duration::from_millis(pause)).await;
            if self.at_work.load(Relaxed)
                && let Err(why) = self.turn(&stage, &name, &core, &mut waiting).await
            {
                return stage.broken(why);
            }
        }
    }

    async fn turn(
        &self,
        stage: &Stage,
        name: &str,
        core: &NodeCore,
        waiting: &mut Vec<(u64, ReplyConditions)>,
    ) -> Result<(), String> {
        let chance = core.engine.env.random.u64();
        let tag = &self.tags[chance as usize % self.tags.len()];
        if is_able(core, Slot::of_key(tag.as_bytes())) {
            let deed =
                if (chance >> 32).is_multiple_of(DELETES_ONE_IN) { ListOp::Delete } else { ListOp::Push };
            waiting.push(self.write(stage, name, core, tag, deed)?);
            // The batcher has its turn.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
        } else {
            let key = format!("old{}", self.tags[chance as usize % OLD_TAGS]);
            if say(core, &format!("GET {key}")).1 == "$-1\r\n" {
                return Err(format!("missing: {name} tells a READONLY client that there is no {key}"));
            }
        }
        // As a connection's outbox lets them go (rules `reply-under-lease`, `isolation-withholds-replies`).
        let sent = release(core, waiting, |_, stamp| stamp.batch <= core.engine.log.reply_gate());
        sent.into_iter().try_for_each(|(number, _)| self.book.lock().acknowledge(number))
    }

    fn write(
        &self,
        stage: &Stage,
        name: &str,
        core: &NodeCore,
        key: &str,
        deed: ListOp,
    ) -> Result<(u64, ReplyConditions), String> {
        let mut book = self.book.lock();
        if book.server != name {
            stage.event(&format!("{name} serves the slots"));
            book.serves(name, &self.lists(core))?;
        }
        // What changes nothing is no write: its reply waits for no batch.
        let (number, deed) = (stage.next_serial(), if book.has(key) { deed } else { ListOp::Push });
        let command = match deed {
            ListOp::Push => format!("RPUSH {key} {number}"),
            ListOp::Delete => format!("DEL {key}"),
        };
        let (stamp, reply) = say(core, &command);
        let wanted = book.wrote(number, key, deed, stage.now.millis());
        match reply == format!(":{wanted}\r\n") {
            true => Ok((number, stamp)),
            false => Err(format!("I9: {name} answers {command} with {reply:?}, not with {wanted}")),
        }
    }
}

/// A command of a client that has said READONLY, and its reply: none if it is held.
fn say(core: &NodeCore, command: &str) -> (ReplyConditions, String) {
    let mut session = Session { authenticated: true, readonly: true, ..Session::default() };
    let words: Vec<String> = command.split(' ').map(str::to_owned).collect();
    let (ran, reply) = execute(core, &mut session, &bytes(&words));
    (ran.reply_conditions(), String::from_utf8_lossy(&reply).into_owned())
}
