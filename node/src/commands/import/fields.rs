//! Imports expiring hash fields and set members from the files of other servers. No field expires while commands are being
//! replayed.

use super::Importer;
use super::newer::Expiry;
use crate::commands::{Args, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::object::hash::{Change, DEADLINE_MAX};
use capstan_node_store::object::{Expiring, Hash, Set};
use capstan_node_store::{Data, Lane, field_expiry};
use capstan_proto::env::UnixMs;
use capstan_proto::slot::Slot;

impl Importer<'_> {
    /// Deletes the expired hash fields and set members in `slot`.
    pub(super) fn expire_fields(&mut self, slot: Slot, now: UnixMs) {
        let mut hashes = Vec::new();
        for entry in self.ctx.data.lane(slot).slot(slot).entries() {
            if field_expiry::earliest(entry).is_some_and(|at| at <= now)
                && !Lane::has_expired(entry, now)
                && let Some(hash) = entry.plain().and_then(field_expiry::fields)
            {
                let expired = hash.fields().filter(|field| field.has_expired(now));
                let names: Vec<Vec<u8>> = expired.map(|field| field.name.to_vec()).collect();
                self.result.expired += usize::from(names.len() == hash.len());
                hashes.push((entry.db(), entry.key().to_vec(), names));
            }
        }
        for (db, key, names) in hashes {
            let key = self.key(&key);
            if self.select(db.into()) {
                remove_elements::<Hash>(&mut self.ctx.data, key, &names);
                remove_elements::<Set>(&mut self.ctx.data, key, &names);
            }
        }
    }
}

/// Removes `names` from `key`, if that has the type `T`.
fn remove_elements<T: Expiring>(data: &mut Data<'_>, key: Key<'_>, names: &[Vec<u8>]) {
    if let Ok(mut edit) = data.edit::<T>(key) {
        names.iter().for_each(|name| _ = edit.apply(T::remove(name)));
    }
}

/// Replays `HSETEX key [options] FIELDS numfields field value [field value ...] [options]`. Conditions are
/// ignored, because a logged command has met them.
pub(super) fn hsetex(importer: &mut Importer<'_>, args: Args<'_>) -> Outcome {
    let word = (2..args.len()).find(|at| args.is(*at, "FIELDS")).ok_or(Error::Syntax)?;
    let end = args.count(word + 1)?.saturating_mul(2).saturating_add(word + 2);
    if end > args.len() {
        return Err(Error::Syntax);
    }
    let expiry = importer.expiry(args, (2..word).chain(end..args.len()))?;
    if importer.is_placeholder(args.at(1)) {
        return Ok(());
    }
    let key = importer.key(args.at(1));
    let mut hash = importer.ctx.data.edit::<Hash>(key)?;
    hash.ensure_room((end - word - 2) / 2)?;
    for at in (word + 2..end).step_by(2) {
        let field = args.at(at);
        let deadline = match expiry {
            Expiry::Set(deadline) => deadline.map(|at| at.min(DEADLINE_MAX)),
            Expiry::Keep => hash.view().and_then(|hash| hash.field(field)?.deadline),
        };
        hash.apply(Change::set(field, args.at(at + 1), deadline));
    }
    Ok(())
}
