//! The BY and GET patterns of SORT, which name a string or a hash field for each element.

use crate::commands::Ctx;
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_proto::slot::Slot;

/// `prefix*suffix` or `prefix*suffix->field`. The element replaces the first `*`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pattern<'a> {
    prefix: &'a [u8],
    suffix: &'a [u8],
    field: Option<&'a [u8]>,
}

impl<'a> Pattern<'a> {
    /// Returns `None` if `text` has no `*`, and so names no key.
    pub(super) fn parse(text: &'a [u8]) -> Option<Self> {
        let star = memchr::memchr(b'*', text)?;
        let (prefix, rest) = (&text[..star], &text[star + 1..]);
        Some(match memchr::memmem::find(rest, b"->").filter(|arrow| arrow + 2 < rest.len()) {
            Some(arrow) => Self { prefix, suffix: &rest[..arrow], field: Some(&rest[arrow + 2..]) },
            None => Self { prefix, suffix: rest, field: None },
        })
    }

    /// Returns the slot of all keys that the pattern can name, if a hash tag before the `*` fixes it.
    /// As in Redis, a glob character before the end of the tag gives `None`.
    pub(super) fn slot(self) -> Option<Slot> {
        let open = memchr::memchr(b'{', self.prefix)?;
        let close = open + memchr::memchr(b'}', &self.prefix[open..])?;
        let has_glob = memchr::memchr3(b'?', b'[', b'\\', &self.prefix[..close]).is_some();
        (close > open + 1 && !has_glob).then(|| Slot::of_key(self.prefix))
    }

    /// Returns the value that the pattern names for `element`, or `None` if it is missing or its key has
    /// another type.
    pub(super) fn look_up(self, ctx: &mut Ctx<'_>, element: &[u8]) -> Result<Option<Box<[u8]>>, Error> {
        let name = [self.prefix, element, self.suffix].concat();
        let key = Key {
            bytes: &name,
            slot: ctx.core.lanes().slot_of(ctx.session.db, &name),
            hash: ctx.core.lanes().hash(&name),
        };
        // In a slot that migrates key by key, a missing key may be on the other node.
        let is_pinned = ctx.core.lanes().home(ctx.session.db).is_some();
        if !is_pinned
            && ctx.data.lane(key.slot).slot(key.slot).access().is_open()
            && ctx.data.peek(key).is_none()
        {
            // A client repeats a command after TRYAGAIN. A script or a transaction may have written already
            // and must not be repeated, so it gets ERR.
            return Err(match ctx.within.may_wait() {
                true => Error::TryAgain,
                false => Error::err(
                    "SORT pattern names a key that may have migrated. Retry when the slot has moved",
                ),
            });
        }
        let value = match self.field {
            None => ctx.data.read(key).and_then(|entry| entry.text()),
            Some(field) => {
                let hash = ctx.data.read_hash(key, std::iter::once(field)).ok().flatten();
                hash.and_then(|hash| hash.get(field))
            }
        };
        Ok(value.map(Into::into))
    }
}

/// Returns the slot that Redis assigns to a pattern without `*`: that of a key with this name, unless a glob
/// character comes before the end of the hash tag, or anywhere if there is no tag.
pub(super) fn slot_without_star(text: &[u8]) -> Option<Slot> {
    let has_glob = memchr::memchr3(b'?', b'[', b'\\', text).is_some();
    if has_glob {
        Pattern { prefix: text, suffix: b"", field: None }.slot()
    } else {
        Some(Slot::of_key(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_hash_tag_before_the_star_fixes_the_slot() {
        let slot = |text: &str| Pattern::parse(text.as_bytes()).expect("a star").slot();
        for text in ["{a}*", "w{a}:*->f", "{a}?[*", "}{a}{b}*"] {
            assert_eq!(slot(text), Some(Slot::of_key(b"a")), "{text}");
        }
        for text in ["*", "w*{a}", "{a*}", "{}{a}*", "?{a}*", "\\{a}*", "{[a]}*"] {
            assert_eq!(slot(text), None, "{text}");
        }
    }

    #[test]
    fn pattern_without_a_star_has_the_slot_of_its_name_unless_it_is_a_glob() {
        for text in ["a", "x{a}", "{a}?"] {
            assert_eq!(slot_without_star(text.as_bytes()), Some(Slot::of_key(b"a")), "{text}");
        }
        for text in ["a?", "?{a}", "{}["] {
            assert_eq!(slot_without_star(text.as_bytes()), None, "{text}");
        }
    }
}
