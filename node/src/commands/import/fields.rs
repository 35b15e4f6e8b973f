//! Replays the expiry of hash fields, so that a hash is refused only if a field of it is still to expire in the end.
//!
//! While files are read, a field's deadline is one more field of the same hash, named by the random sign and the field.
//! So it is renamed, copied, moved and deleted with its key. No such field is left when the node serves.

use super::newer::Expiry;
use super::{Filling, Remedy};
use crate::commands::{Args, Outcome};
use crate::rdb::Foreign;
use crate::resp::Error;
use crate::store::Lane;
use crate::store::object::hash::Change;
use crate::store::object::{Hash, Value};
use capstan_proto::env::UnixMs;
use capstan_proto::slot::Slot;
use std::ops::Range;

impl Filling<'_> {
    /// Gives a field a deadline, or takes it away. The key is a hash.
    pub(super) fn set_deadline(&mut self, key: &[u8], field: &[u8], at: Option<UnixMs>) {
        self.has_deadlines |= at.is_some();
        if self.has_deadlines {
            let field = &[&self.sign, field].concat();
            _ = match at {
                Some(at) => self.change_hash(key, Change::Set { field, value: &at.0.to_le_bytes() }),
                None => self.change_hash(key, Change::Delete { field }),
            };
        }
    }

    /// Takes their deadlines from the fields that a command of this node is about to overwrite or delete.
    pub(super) fn clear_deadlines(&mut self, command: &str, args: Args<'_>) {
        let step = match command {
            "hset" | "hmset" if self.has_deadlines => 2,
            "hdel" if self.has_deadlines => 1,
            _ => return,
        };
        args.from(2).step_by(step).for_each(|field| self.set_deadline(args.at(1), field, None));
    }

    /// Deletes the fields whose time is over. A hash with a later deadline gets a stand-in.
    pub(super) fn expire_fields(&mut self, slot: Slot, now: UnixMs) {
        if !self.has_deadlines {
            return;
        }
        let mut hashes = Vec::new();
        for entry in self.ctx.data.lane(slot).slot(slot).entries().filter(|it| !Lane::has_expired(it, now)) {
            let Value::Hash(hash) = Value::of(entry) else { continue };
            let deadlines: Vec<(Vec<u8>, UnixMs)> = hash
                .iter()
                .filter_map(|(name, at)| Some((name.strip_prefix(&self.sign[..])?.to_vec(), time(at)?)))
                .collect();
            if !deadlines.is_empty() {
                hashes.push((entry.db(), entry.key().to_vec(), deadlines));
            }
        }
        for (db, key, deadlines) in hashes {
            if deadlines.iter().any(|(_, at)| *at >= now) {
                self.filled.unknown.remedies.insert(Remedy::Persist);
                self.stand_in(db.into(), &key, Foreign::FieldExpiry, None);
            } else if self.select(db.into()) {
                deadlines.iter().for_each(|(field, _)| _ = self.delete_field(&key, field));
                self.filled.expired += usize::from(self.ctx.data.peek(self.key(&key)).is_none());
            }
        }
    }

    fn change_hash(&mut self, key: &[u8], change: Change<'_>) -> Outcome {
        if !self.stands_in(key) {
            let key = self.key(key);
            self.ctx.data.edit::<Hash>(key)?.apply(change);
        }
        Ok(())
    }

    fn delete_field(&mut self, key: &[u8], field: &[u8]) -> Outcome {
        self.set_deadline(key, field, None);
        self.change_hash(key, Change::Delete { field })
    }

    fn field(&mut self, key: &[u8], field: &[u8]) -> Option<&[u8]> {
        let Value::Hash(hash) = Value::of(self.ctx.data.peek(self.key(key))?) else { return None };
        hash.get(field)
    }
}

fn time(bytes: &[u8]) -> Option<UnixMs> {
    bytes.try_into().ok().map(u64::from_le_bytes).map(UnixMs)
}

/// The arguments that `FIELDS numfields` announces, `width` for each field; and the options, which Redis takes on both
/// sides of them, from argument `from` on.
fn split(args: Args<'_>, from: usize, width: usize) -> Result<(Range<usize>, Vec<usize>), Error> {
    let word = (from..args.len()).find(|at| args.is(*at, "FIELDS")).ok_or(Error::Syntax)?;
    let end = args.count(word + 1)?.saturating_mul(width).saturating_add(word + 2);
    if end > args.len() {
        return Err(Error::Syntax);
    }
    Ok((word + 2..end, (from..word).chain(end..args.len()).collect()))
}

/// `HSETEX key [options] FIELDS numfields field value [field value ...]`
pub(super) fn hsetex(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    let (pairs, options) = split(args, 2, 2)?;
    let (key, expiry) = (args.at(1), filling.expiry(args, options.into_iter())?);
    for at in pairs.step_by(2) {
        filling.change_hash(key, Change::Set { field: args.at(at), value: args.at(at + 1) })?;
        if let Expiry::Set(deadline) = expiry {
            filling.set_deadline(key, args.at(at), deadline);
        }
    }
    Ok(())
}

/// `HPEXPIREAT key unix-time-ms [NX | XX | GT | LT] FIELDS numfields field [field ...]`, as which every command that
/// sets a deadline is logged. Its condition holds for each field apart.
pub(super) fn hpexpireat(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    let (key, new, (fields, options)) = (args.at(1), UnixMs(args.count(2)? as u64), split(args, 3, 1)?);
    for field in fields.map(|at| args.at(at)) {
        let name = [&filling.sign, field].concat();
        let old = filling.field(key, &name).and_then(time);
        let conditions = [
            ("NX", old.is_none()),
            ("XX", old.is_some()),
            ("GT", old.is_some_and(|old| new > old)),
            ("LT", old.is_none_or(|old| new < old)),
        ];
        let holds = |at: &usize| conditions.iter().any(|(word, holds)| *holds && args.is(*at, word));
        if options.iter().all(holds) && filling.field(key, field).is_some() {
            filling.set_deadline(key, field, Some(new));
        }
    }
    Ok(())
}

/// `HPERSIST key FIELDS numfields field [field ...]`
pub(super) fn hpersist(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    split(args, 2, 1)?.0.for_each(|at| filling.set_deadline(args.at(1), args.at(at), None));
    Ok(())
}

/// `HGETDEL key FIELDS numfields field [field ...]`
pub(super) fn hgetdel(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    split(args, 2, 1)?.0.try_for_each(|at| filling.delete_field(args.at(1), args.at(at)))
}
