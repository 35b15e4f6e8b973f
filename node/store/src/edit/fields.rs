//! Lazy expiry of hash fields and set members: a command removes the expired ones among those that it names.

use super::{Edit, WrongType};
use crate::Data;
use crate::effect::places::Footprint;
use crate::events::Class;
use crate::field_expiry::earliest;
use crate::object::hash::Live;
use crate::object::{Expiring, Hash, Value};
use capstan_node_resp::key::Key;

impl<'l> Data<'l> {
    /// Starts an edit of a hash or a set. First removes those of the elements in `named` that have expired.
    #[inline(always)]
    pub fn edit_named<'d, 'f, T: Expiring>(
        &'d mut self,
        key: Key<'d>,
        named: impl Iterator<Item = &'f [u8]>,
    ) -> Result<Edit<'d, 'l, T>, WrongType> {
        let (db, now) = (self.db, self.now);
        let mut edit = self.edit::<T>(key)?;
        if let Some((at, share)) = edit.bucket
            && share.field_deadline.is_some_and(|at| at <= now)
        {
            let lane = edit.data.lane(key.slot);
            let is_left = lane.expire_named(db, key, at, now, named);
            let entry = lane.slot(key.slot).table().get_bucket(at).filter(|_| is_left);
            edit.bucket = entry.map(|entry| (at, Footprint::of(entry)));
        }
        Ok(edit)
    }

    /// Like [`Self::edit_named`], for a hash.
    #[inline(always)]
    pub fn edit_hash<'d, 'f>(
        &'d mut self,
        key: Key<'d>,
        named: impl Iterator<Item = &'f [u8]>,
    ) -> Result<Edit<'d, 'l, Hash>, WrongType> {
        self.edit_named(key, named)
    }

    /// Like [`Self::read_named`], for a hash without its expired fields.
    #[inline]
    pub fn read_hash<'f>(
        &mut self,
        key: Key<'_>,
        named: impl Iterator<Item = &'f [u8]>,
    ) -> Result<Option<Live<'_>>, WrongType> {
        let now = self.now;
        Ok(self.read_named::<Hash>(key, named)?.map(|stored| Live { stored, now }))
    }

    /// Reads a hash or a set, and counts a hit or a miss. `named` are the elements that the command names. A primary
    /// removes those that have expired (rule `primary-expires-keys`), unless its writes are paused.
    #[inline]
    pub fn read_named<'f, T: Expiring>(
        &mut self,
        key: Key<'_>,
        named: impl Iterator<Item = &'f [u8]>,
    ) -> Result<Option<T::View<'_>>, WrongType> {
        let (db, now, touches) = (self.db, self.now, self.touches);
        let lane = self.lane(key.slot);
        let Some(at) = lane.live(db, key, now) else {
            lane.counters().miss();
            lane.notify(db, Class::MISS, "keymiss", key.bytes);
            return Ok(None);
        };
        lane.counters().hit();
        let entry = lane.use_entry(key.slot, at, touches).filter(|entry| entry.kind() == T::KIND);
        let deadline = entry.and_then(|entry| earliest(entry));
        if deadline.is_some_and(|at| at <= now)
            && lane.slot(key.slot).access().is_served()
            && !lane.keeps_expired
            && !lane.expire_named(db, key, at, now, named)
        {
            return Ok(None);
        }
        let Some(entry) = lane.read_bucket(key.slot, at) else { return Ok(None) };
        T::of(Value::of(entry)).map(Some).ok_or(WrongType)
    }
}
