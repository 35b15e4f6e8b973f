//! Keyspace events on a replica. A replica sees effects, not commands, so it raises the event of the simplest
//! command that has each effect.

use super::Class;
use crate::Lane;
use crate::effect::{Change, Effect, KeyChange, TextChange};
use crate::object::{End, hash, list, set, stream, zset};

/// Raises the events of an effect that a replica has applied.
pub(crate) fn raise(lane: &Lane, effect: &Effect<'_>) {
    match (event_of(effect.change), effect.change) {
        (None, _) => {}
        (Some((_, name)), Change::Hash(change)) => {
            let (hash::Change::Set { field, .. }
            | hash::Change::SetExpiring { field, .. }
            | hash::Change::Expire { field, .. }
            | hash::Change::Delete { field }) = change;
            lane.notify_elements(effect.db, Class::HASH, name, effect.key, std::iter::once(field));
        }
        (Some((class, name)), _) => lane.notify(effect.db, class, name, effect.key),
    }
    if let Change::Key(KeyChange::Rename { to }) = effect.change {
        lane.notify(effect.db, Class::GENERIC, "rename_to", to);
    }
}

fn event_of(change: Change<'_>) -> Option<(Class, &'static str)> {
    Some(match change {
        Change::Key(KeyChange::Put { .. }) => (Class::GENERIC, "restore"),
        Change::Key(KeyChange::Rename { .. }) => (Class::GENERIC, "rename_from"),
        Change::Key(KeyChange::Expire { at: Some(_) }) => (Class::GENERIC, "expire"),
        Change::Key(KeyChange::Expire { at: None }) => (Class::GENERIC, "persist"),
        Change::Key(KeyChange::Protect { is_protected: true }) => (Class::GENERIC, "bless"),
        Change::Key(KeyChange::Protect { is_protected: false }) => (Class::GENERIC, "unbless"),
        Change::Key(KeyChange::Delete) => (Class::GENERIC, "del"),
        Change::Key(
            KeyChange::Preallocate(_)
            | KeyChange::Clear
            | KeyChange::ClearDatabase
            | KeyChange::SwapDatabases { .. }
            | KeyChange::Version(_)
            | KeyChange::Bookmark(_)
            | KeyChange::Marker { .. },
        ) => return None,
        Change::Text(TextChange::Set { .. }) => (Class::STRING, "set"),
        Change::Text(TextChange::Write { .. }) => (Class::STRING, "setrange"),
        Change::Hash(hash::Change::Set { .. } | hash::Change::SetExpiring { .. }) => (Class::HASH, "hset"),
        Change::Hash(hash::Change::Expire { at: Some(_), .. }) => (Class::HASH, "hexpire"),
        Change::Hash(hash::Change::Expire { at: None, .. }) => (Class::HASH, "hpersist"),
        Change::Hash(hash::Change::Delete { .. }) => (Class::HASH, "hdel"),
        Change::List(list::Change::Push { end: End::Left, .. }) => (Class::LIST, "lpush"),
        Change::List(list::Change::Push { end: End::Right, .. }) => (Class::LIST, "rpush"),
        Change::List(list::Change::Pop { end: End::Left, .. }) => (Class::LIST, "lpop"),
        Change::List(list::Change::Pop { end: End::Right, .. }) => (Class::LIST, "rpop"),
        Change::List(list::Change::Set { .. }) => (Class::LIST, "lset"),
        Change::List(list::Change::Insert { .. }) => (Class::LIST, "linsert"),
        Change::List(list::Change::Remove { .. }) => (Class::LIST, "lrem"),
        Change::Set(set::Change::Add { .. }) => (Class::SET, "sadd"),
        Change::Set(set::Change::Remove { .. }) => (Class::SET, "srem"),
        Change::Set(set::Change::Expire { at: Some(_), .. }) => (Class::SET, "sexpire"),
        Change::Set(set::Change::Expire { at: None, .. }) => (Class::SET, "spersist"),
        Change::Zset(zset::Change::Set { .. }) => (Class::ZSET, "zadd"),
        Change::Zset(zset::Change::Remove { .. }) => (Class::ZSET, "zrem"),
        Change::Stream(stream::Change::Add { .. }) => (Class::STREAM, "xadd"),
        Change::Stream(stream::Change::Delete(_)) => (Class::STREAM, "xdel"),
        Change::Stream(stream::Change::Trim(_)) => (Class::STREAM, "xtrim"),
        Change::Stream(stream::Change::DestroyGroup(_)) => (Class::STREAM, "xgroup-destroy"),
        Change::Stream(stream::Change::DeleteConsumer { .. }) => (Class::STREAM, "xgroup-delconsumer"),
        Change::Registered(change) => (Class::of_type(change.data_type), change.event()?),
        // The other stream effects raise no event, because they can also come from commands that read or
        // delete, and so do not identify one command.
        Change::Stream(_) => return None,
    })
}
