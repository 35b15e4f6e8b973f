//! A test harness that runs commands one at a time on a node without connections, with a frozen clock.

use super::Ctx;
use crate::commands::framework::invoke::account::Account;
use crate::commands::framework::invoke::call::{Within, call};
use crate::commands::framework::lookup::Command;
use crate::commands::framework::session::Session;
use crate::commands::table;
use crate::core::NodeCore;
use capstan_node_engine::config::{Change, Config, Key, Value, load::load};
use capstan_node_resp::args::Args;
use capstan_node_resp::key::{KeyAt, Span};
use capstan_node_resp::{Reply, Resp};
use capstan_node_store::test_harness::{Contents, contents_of};
use capstan_node_store::{Access, Data, Effect, Locked, codec};
use capstan_proto::env::{BootInstant, Env, UnixMs};
use capstan_proto::level::Level;
use std::sync::Arc;

/// A node with one session.
pub(crate) struct TestNode {
    pub(crate) core: Arc<NodeCore>,
    pub(crate) session: Session,
    pub(crate) now: UnixMs,
    pub(crate) within: Within,
    /// Whether commands run as they do while writes are paused.
    pub(crate) keeps_expired: bool,
    /// What the commands so far have written, as if they were one chunk.
    pub(crate) written: capstan_node_store::Written,
}

impl TestNode {
    /// Creates an empty standalone node whose lanes record effects.
    pub(crate) fn new() -> Self {
        Self::with_config(Config::default())
    }

    fn with_config(config: Config) -> Self {
        let core = NodeCore::new(Env::real(), config);
        for number in 0..core.lanes().count() {
            core.lanes().lock(number).gathered().set_enabled(true);
        }
        Self {
            core,
            session: Session::default(),
            written: Default::default(),
            now: UnixMs(1_700_000_000_000),
            within: Within::Connection,
            keeps_expired: false,
        }
    }

    /// Creates an empty cluster node that serves every slot, at the feature level `level`.
    pub(crate) fn at_level(level: Level) -> Self {
        let flags = [("meta".to_owned(), "127.0.0.1:1".to_owned())];
        let node = Self::with_config(load(None, |_| None, flags).expect("a valid setting"));
        node.core.lanes().set_access(|_| Access::Mine);
        node.core.lanes().open_batch().raise_level(level);
        node
    }

    /// Sets `enable-debug-command yes`.
    pub(crate) fn allow_debug(&self) {
        let value = Value::Number(2);
        self.core.config().apply(vec![Change { key: Key::EnableDebugCommand, value, raised_from: None }]);
    }

    /// Runs a command given as whitespace-separated words, and returns the ASCII-escaped reply. `''` is an
    /// empty argument.
    pub(crate) fn run_line(&mut self, text: &str) -> String {
        let words: Vec<&[u8]> =
            text.split_whitespace().map(|word| if word == "''" { "" } else { word }.as_bytes()).collect();
        self.run(&words).escape_ascii().to_string()
    }

    /// Runs each command, and asserts its reply. An expected reply has spaces for line ends, and omits the lengths of
    /// strings. An expected error need only be a prefix.
    #[track_caller]
    pub(crate) fn expect(&mut self, exchanges: &[(&str, &str)]) {
        for (line, expected) in exchanges {
            let reply = self.run_line(line);
            let parts =
                reply.split_terminator("\\r\\n").filter(|part| !part.starts_with('$') || *part == "$-1");
            let reply = Vec::from_iter(parts).join(" ");
            let is_expected = reply == *expected || expected.starts_with('-') && reply.starts_with(expected);
            assert!(is_expected, "{line}: {reply}, not {expected}");
        }
    }

    /// Runs a command and returns the bytes of its reply.
    pub(crate) fn run(&mut self, words: &[&[u8]]) -> Vec<u8> {
        let row = row_of(words);
        assert!(row.spec.accepts_argc(words.len()), "arity of {}", row.spec.full_name());
        let bytes = words.concat();
        let mut spans = Vec::new();
        for word in words {
            let at = spans.last().map_or(0, |last: &Span| last.at + last.len);
            spans.push(Span { at, len: word.len() as u32 });
        }
        let mut found = Vec::new();
        row.spec.keys.find(Args::new(&bytes, &spans, &[]), &mut found);
        let keys: Vec<KeyAt> = found
            .into_iter()
            .map(|arg| {
                let key = words[arg as usize];
                KeyAt {
                    arg,
                    slot: self.core.lanes().slot_of(self.session.db, key),
                    hash: self.core.lanes().hash(key),
                }
            })
            .collect();
        let mut out = Reply::over(Vec::new(), Resp::Two);
        let all = self.core.lanes().lock_all().into_iter().map(Some).collect();
        let mut data = Data::new(self.core.lanes(), Locked::Many(all), self.session.db, self.now);
        if self.keeps_expired {
            data.keep_expired();
        }
        let (core, now, within) = (&*self.core, self.now, self.within);
        let mut ctx = Ctx {
            core,
            table: table(),
            session: &mut self.session,
            out: &mut out,
            data,
            now,
            within,
            earlier_batch: self.written.batch,
        };
        let mut account = Account::of_chunk(core, BootInstant(0));
        call(&mut ctx, &mut account, row, Args::new(&bytes, &spans, &keys)).expect("every lane is held");
        self.written.merge(ctx.data.settle());
        drop(ctx);
        out.into_bytes()
    }

    /// Takes the effects recorded since the previous call.
    pub(crate) fn take_effects(&self) -> Vec<u8> {
        (0..self.core.lanes().count()).flat_map(|lane| self.core.lanes().recorded(lane).take_all()).collect()
    }

    /// Applies recorded effects as a replica would, and returns their number.
    pub(crate) fn replay(&self, mut bytes: &[u8]) -> usize {
        let mut count = 0;
        while !bytes.is_empty() {
            let (effect, rest): (Effect<'_>, _) =
                codec::decode(bytes).expect("what was recorded can be read");
            self.core.lanes().lock(self.core.lanes().of(effect.slot)).apply(&effect);
            bytes = rest;
            count += 1;
        }
        count
    }

    /// Returns all of the node's data.
    pub(crate) fn content(&self) -> Contents {
        let content = contents_of(self.core.lanes());
        for ((_, key), (changes, _)) in &content {
            assert!(!changes.is_empty(), "{}: an empty collection is left over", key.escape_ascii());
        }
        content
    }
}

fn row_of(words: &[&[u8]]) -> Command {
    let row = table().command(words[0]).unwrap_or_else(|| panic!("no command {}", words[0].escape_ascii()));
    if row.spec.subcommands.is_empty() {
        return row;
    }
    table().subcommand(row, words[1]).unwrap_or_else(|| panic!("no subcommand {}", words[1].escape_ascii()))
}

/// Runs lines of the form `command => reply`, and checks each reply. Replies are written as plain words,
/// without the lengths of strings and arrays.
#[track_caller]
pub(crate) fn check(node: &mut TestNode, lines: &[&str]) {
    for line in lines {
        let (command, wanted) = line.split_once(" =>").expect("a reply");
        let reply = node.run_line(command).replace("$-1", "nil");
        let words = reply.split_terminator("\\r\\n").filter(|word| !word.starts_with(['*', '$']));
        let words: Vec<&str> = words.map(|word| word.trim_start_matches(':')).collect();
        assert_eq!(words.join(" "), wanted.trim(), "{command}");
    }
}
