//! A client's commands that are forwarded together, and the order of their replies. It does no I/O.

use super::batch::{Batch, PartKind, Target};
use super::merge::Merge;
use super::{GATHERED_BYTES_MAX, error_reply, route, too_large};
use crate::commands::{Args, Spec};
use crate::gateway::wire;
use bytes::Bytes;
use capstan_node_resp::Reply;
use capstan_node_resp::key::KeyAt;
use capstan_proto::slot::Slot;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

#[derive(Debug)]
pub(crate) struct Pipeline {
    pub(crate) batch: Batch,
    /// The commands whose replies have not been written yet.
    commands: VecDeque<Command>,
    /// Whether the last command is a transaction that may select another database.
    pub(crate) may_select: bool,
    /// The number of commands that have got PARTIAL.
    pub(crate) partial_writes: u64,
}

#[derive(Debug)]
struct Command {
    parts: Range<usize>,
    merge: Merge,
    /// Whether CLIENT REPLY suppresses the reply.
    is_silent: bool,
}

impl Pipeline {
    pub(crate) const fn new(batch: Batch) -> Self {
        Self { batch, commands: VecDeque::new(), may_select: false, partial_writes: 0 }
    }

    /// Makes the parts that were added to the batch since the last call a command.
    pub(crate) fn end_command(&mut self, merge: Merge, is_silent: bool) {
        let start = self.commands.back().map_or(0, |last| last.parts.end);
        self.commands.push_back(Command { parts: start..self.batch.len(), merge, is_silent });
    }

    /// Adds a command whose `reply` is known.
    pub(super) fn add_reply(&mut self, reply: Bytes, is_silent: bool) {
        self.batch.add_answered(reply);
        self.end_command(Merge::First, is_silent);
    }

    /// Adds one part for each slot of `keys`, which are consecutive groups of arguments from argument 1 on. Arguments
    /// after the last group, such as the path of JSON.MGET, go into every part.
    pub(super) fn add_split(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        keys: &[KeyAt],
        mut merge: Merge,
        is_silent: bool,
    ) {
        let width = if let [first, second, ..] = keys { (second.arg - first.arg) as usize } else { 1 };
        let mut by_slot = BTreeMap::<Slot, (u16, Vec<usize>)>::new();
        for key in keys {
            let at = key.arg as usize;
            by_slot.entry(key.slot).or_insert_with(|| (0, vec![0])).1.extend(at..at + width);
        }
        for (number, (slot, (part, positions))) in by_slot.iter_mut().enumerate() {
            *part = number as u16;
            positions.extend(1 + keys.len() * width..args.len());
            let is_repeatable = route::is_repeatable(spec);
            let kind = PartKind { target: Target::Slot(*slot), commands: 1, is_repeatable, may_wait: false };
            self.batch.add(kind, |out| wire::encode_command(positions.iter().map(|at| args.at(*at)), out));
        }
        if let Merge::Values(part_of_key) | Merge::Results(part_of_key) = &mut merge {
            part_of_key.extend(keys.iter().filter_map(|key| Some(by_slot.get(&key.slot)?.0)));
        }
        self.end_command(merge, is_silent);
    }

    /// Writes the replies of the leading commands whose parts are all answered.
    pub(crate) fn write_replies(&mut self, out: &mut Reply) {
        while let Some(command) = self.commands.pop_front_if(|it| it.parts.end <= self.batch.answered_len()) {
            let before = out.len();
            if command.parts.len() == 1 {
                out.raw(&self.batch.take_reply(command.parts.start));
            } else {
                let replies = Vec::from_iter(command.parts.map(|index| self.batch.take_reply(index)));
                // Only the parts for other nodes that are down have empty replies.
                let given = replies.iter().filter(|reply| !reply.is_empty());
                let is_partial = command.merge.write(&Vec::from_iter(given.map(|it| &it[..])), out);
                self.partial_writes += u64::from(is_partial);
            }
            if command.is_silent {
                out.truncate(before);
            }
        }
        // Only a read of values can have long replies in many parts.
        if let Some(Command { parts, merge: Merge::Values(_), .. }) = self.commands.front()
            && self.batch.held_bytes() > GATHERED_BYTES_MAX
        {
            self.batch.answer_all(parts.clone(), &error_reply(&too_large()));
            self.write_replies(out);
        }
    }
}
