//! XREADGROUP.

use super::budget::{Budget, DELETED_ENTRY_BYTES, reply_bytes};
use super::group::ConsumerRef;
use super::read::{Options, ReadOptions, begin_reply, begin_stream, reply};
use super::{Edit, ids, next_delivery_count, no_key_or_group, typed, with_group, write_id, write_record};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::Data;
use capstan_node_store::events::Class;
use capstan_node_store::object::Stream;
use capstan_node_store::object::stream::{Change, Delivery, Group, Id, RawId, Record};

fn no_group(key: Key<'_>, member: ConsumerRef<'_>) -> Error {
    no_key_or_group(key.bytes, member.group, " in XREADGROUP with GROUP option")
}

/// Parses an ID argument. Returns the ID after which the consumer's own pending entries are read, or `None`
/// for `>`, which asks for new entries.
fn position(text: &[u8]) -> Result<Option<Id>, Error> {
    match text {
        b">" => Ok(None),
        [sign @ (b'$' | b'+')] => Err(Error::err(format!(
            "The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
             specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty \
             result set.",
            char::from(*sign)
        ))),
        // Redis treats the maximum ID like `>`.
        _ => ids::exact(text).map(|id| Some(id).filter(|id| *id != Id::MAX)),
    }
}

/// `XREADGROUP GROUP group consumer [COUNT n] [MAXCOUNT n] [MAXSIZE bytes] [BLOCK ms] [CLAIM min-idle-time] [NOACK]
/// STREAMS key ... id ...`
pub(super) fn xreadgroup(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (options, now) = (Options::read(args, ctx.now.0)?, ctx.now.0);
    let member = options.member.ok_or_else(|| Error::err("Missing GROUP option for XREADGROUP"))?;
    let (manner, data) = (options.read_options, &mut *ctx.data);
    for (key, id) in args.keys().zip(args.from(options.ids_at)) {
        with_group(typed(data.read(key))?, member.group).ok_or_else(|| no_group(key, member))?;
        position(id)?;
    }
    let mut budget = manner.budget;
    let has_replied = reply(ctx.out, args.key_count(), |out, number| {
        if budget.is_spent() {
            return Ok(false);
        }
        let reading = GroupRead { key: args.key(number), member, read_options: manner, now };
        reading.run(data, out, position(args.at(options.ids_at + number))?, &mut budget, ReadTrigger::Command)
    })?;
    if !has_replied {
        options.wait(ctx, args, || {
            let (group, name) = (member.group.to_vec(), member.name.to_vec());
            Box::new(move |data: &mut Data<'_>, out: &mut Reply, key: Key<'_>| {
                let reading = GroupRead {
                    key,
                    member: ConsumerRef { group: &group, name: &name },
                    read_options: manner,
                    now: data.now().0,
                };
                let mut budget = manner.budget;
                begin_reply(out, 1);
                reading.run(data, out, None, &mut budget, ReadTrigger::Retry)
            })
        });
    }
    Ok(())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadTrigger {
    Command,
    /// A retry for a blocked client. If it finds nothing, the consumer is neither created nor updated.
    Retry,
}

/// One consumer's read of one stream.
struct GroupRead<'a> {
    key: Key<'a>,
    member: ConsumerRef<'a>,
    read_options: ReadOptions,
    now: u64,
}

/// The entries delivered to a consumer by one read.
#[derive(Default)]
struct Delivered {
    /// Entries that were already pending, each with its new delivery count.
    again: Vec<(Id, u64)>,
    new: Vec<RawId>,
}

impl GroupRead<'_> {
    /// Writes the stream's part of the reply and records the deliveries. Returns whether a part was written.
    fn run(
        &self,
        data: &mut Data<'_>,
        out: &mut Reply,
        after: Option<Id>,
        budget: &mut Budget,
        trigger: ReadTrigger,
    ) -> Result<bool, Error> {
        let mut edit = data.edit::<Stream>(self.key)?;
        if self.read_options.idle_min.is_some() {
            edit.apply(Change::IndexByTime(self.member.group));
        }
        let found = with_group(edit.view(), self.member.group);
        let (stream, group) = found.ok_or_else(|| no_group(self.key, self.member))?;
        let given = match after {
            Some(after) => Some(self.write_history(out, stream, group, after, budget)),
            None => self.write_new_entries(out, stream, group, budget),
        };
        if given.is_none() && trigger == ReadTrigger::Retry {
            return Ok(false);
        }
        let is_active = |given: &Delivered| {
            !given.again.is_empty() || (!given.new.is_empty() && !self.read_options.no_ack)
        };
        let got_any = after.is_none() && given.as_ref().is_some_and(is_active);
        let is_new = self.member.record_attempt(&mut edit, self.now, got_any);
        given.iter().for_each(|given| self.record(&mut edit, given));
        drop(edit);
        if is_new {
            data.notify(Class::STREAM, "xgroup-createconsumer", self.key);
        }
        Ok(given.is_some())
    }

    /// Writes the consumer's own pending entries. An entry that has been deleted from the stream is written
    /// without fields.
    fn write_history(
        &self,
        out: &mut Reply,
        stream: &Stream,
        group: &Group,
        after: Id,
        budget: &mut Budget,
    ) -> Delivered {
        let owned =
            group.consumer(self.member.name).zip(after.next()).map(|(it, from)| it.pending.range(from..));
        let ids = owned.unwrap_or_default().take(self.read_options.count);
        let mut given = Delivered::default();
        begin_stream(out, self.key);
        let size = |id: &Id| stream.entries.get(*id).map_or(DELETED_ENTRY_BYTES, reply_bytes);
        let count = budget.spend(ids.clone(), size);
        out.array(count);
        for id in ids.take(count) {
            if let Some((record, pending)) = stream.entries.get(*id).zip(group.pending().get(id)) {
                write_record(out, record, 0);
                given.again.push((*id, next_delivery_count(pending.delivery.count)));
            } else {
                out.array(2);
                write_id(out, *id);
                out.null_array();
            }
        }
        given
    }

    /// Returns the pending entries that XREADGROUP's CLAIM option takes over, each with its idle time and
    /// delivery count.
    fn claimable<'s>(&self, stream: &'s Stream, group: &Group) -> Vec<(Record<'s>, u64, u64)> {
        let Some(idle_min) = self.read_options.idle_min else { return Vec::new() };
        let idle = |time: u64| self.now.saturating_sub(time);
        let is_due = |(time, _): &(u64, Id)| idle(*time) >= idle_min;
        let found = |(time, id): (u64, Id)| {
            Some((stream.entries.get(id)?, idle(time), group.pending().get(&id)?.delivery.count))
        };
        let Some(first) = stream.entries.first().map(|record| record.id) else { return Vec::new() };
        let untrimmed = group.pending().range(first..);
        // Entries that were trimmed from the stream stay pending but cannot be claimed, and the loop below
        // tends to meet them first. To bound its work, it skips at most as many of them as there are
        // untrimmed pending entries.
        let mut skips_left = untrimmed.clone();
        let mut claimed = Vec::new();
        for candidate in group.longest_idle().take_while(is_due) {
            if claimed.len() == self.read_options.count {
                break;
            }
            if candidate.1 < first && skips_left.next().is_none() {
                // Sorting the untrimmed entries by delivery time is now cheaper than skipping more trimmed
                // ones.
                let owned = untrimmed.filter(|(_, pending)| pending.owner().is_some());
                let mut owned: Vec<_> = owned.map(|(id, pending)| (pending.delivery.time, *id)).collect();
                owned.sort_unstable();
                let released = group.released().filter(|id| *id >= first).map(|id| (0, id));
                return released
                    .chain(owned)
                    .take_while(is_due)
                    .filter_map(found)
                    .take(self.read_options.count)
                    .collect();
            }
            claimed.extend(found(candidate));
        }
        claimed
    }

    /// Writes the claimed entries, followed by entries that the group has not read yet. Returns `None`,
    /// without writing, if there are none.
    fn write_new_entries(
        &self,
        out: &mut Reply,
        stream: &Stream,
        group: &Group,
        budget: &mut Budget,
    ) -> Option<Delivered> {
        let mut claimed = self.claimable(stream, group);
        claimed.truncate(budget.spend(claimed.iter().map(|(record, ..)| *record), reply_bytes));
        let unread = group.progress.last.next().map(|from| stream.entries.from(from));
        let unread = unread.into_iter().flatten().take(self.read_options.count - claimed.len());
        let new = unread.clone().take(budget.spend(unread, reply_bytes));
        let given = Delivered {
            again: claimed
                .iter()
                .map(|(record, _, count)| (record.id, next_delivery_count(*count)))
                .collect(),
            new: new.clone().map(|record| record.id.raw()).collect(),
        };
        let total = given.again.len() + given.new.len();
        (total > 0).then_some(())?;
        begin_stream(out, self.key);
        out.array(total);
        for (record, idle, count) in claimed.into_iter().chain(new.map(|record| (record, 0, 0))) {
            let has_claim = self.read_options.idle_min.is_some();
            write_record(out, record, if has_claim { 2 } else { 0 });
            if has_claim {
                out.int(idle as i64);
                out.int(count as i64);
            }
        }
        Some(given)
    }

    fn record(&self, edit: &mut Edit<'_, '_>, Delivered { again, new }: &Delivered) {
        let (group, owner, time) = (self.member.group, Some(self.member.name), self.now);
        for &(id, count) in again {
            edit.apply(Change::Deliver {
                group,
                owner,
                delivery: Delivery { time, count },
                ids: &[id.raw()],
            });
        }
        let Some((stream, found)) = with_group(edit.view(), group).filter(|_| !new.is_empty()) else {
            return;
        };
        let progress =
            new.iter().fold(found.progress, |progress, id| stream.advance(progress, Id::of_raw(*id)));
        edit.apply(Change::Group { group, progress });
        if !self.read_options.no_ack {
            edit.apply(Change::Deliver { group, owner, delivery: Delivery { time, count: 1 }, ids: new });
        }
    }
}
