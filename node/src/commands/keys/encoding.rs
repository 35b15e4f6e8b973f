//! Computes the reply of OBJECT ENCODING: the encoding that Redis 7.2 would use for a value under the current
//! thresholds (`hash-max-listpack-entries` and so on). Performs no I/O.
//!
//! The thresholds affect only the reported name, because Capstan has its own representations with fixed
//! limits. In Redis, a collection that has outgrown its packed encoding never returns to it. Capstan can
//! reproduce that only if the collection has also outgrown Capstan's packed form, or has had a long text. Any other
//! collection is reported as if it had just been created.

use capstan_node_engine::config::{Config, Key};
use capstan_node_resp::numbers::text::parse_int;
use capstan_node_store::object::{PACKED_ELEMENTS_MAX, PACKED_FIELDS_MAX, PACKED_TEXT_MAX, Value, list, set};
use capstan_node_store::{Entry, SHORT_MAX};

/// A collection with more elements than this is reported as unpacked regardless of the thresholds, which
/// bounds the time spent inspecting it.
const INSPECTED_ELEMENTS_MAX: usize = 8192;
/// The size in bytes of a listpack's header. `LISTPACK_ELEMENT` is the overhead of each element.
const LISTPACK_HEAD: usize = 7;
const LISTPACK_ELEMENT: usize = 2;
/// The default of `list-max-listpack-size`, which means 8 KiB.
const LIST_SIZE_DEFAULT: i64 = -2;
/// The size limit that also applies to a list's listpack when `list-max-listpack-size` counts elements.
const LIST_BYTES_MAX: usize = 8192;

/// Returns the name of the encoding of `entry`.
pub(super) fn name(entry: &Entry, config: &Config) -> &'static str {
    let outgrew = entry.object().is_some() || entry.has_had_long_text();
    match Value::of(entry) {
        // In Redis, a string that was modified in place stays `raw`, whatever its content, until it is
        // replaced.
        Value::Text(_) if entry.was_written() => "raw",
        Value::Text(text) => of_text(text),
        Value::Hash(hash) if hash.has_had_deadlines() => {
            let bounds = Bounds::of_hash(config);
            let texts = hash.iter().map(|(field, value)| field.len().max(value.len()));
            if bounds.admit(hash.len(), false, texts) { "listpackex" } else { "hashtable" }
        }
        Value::Hash(hash) => {
            let bounds = Bounds::of_hash(config);
            let texts = hash.iter().map(|(field, value)| field.len().max(value.len()));
            let packed = bounds.admit(hash.len(), outgrew, texts);
            if packed { "listpack" } else { "hashtable" }
        }
        Value::Set(set) => of_set(set, outgrew, config),
        Value::Zset(zset) => {
            let bounds = Bounds::of(config, Key::ZsetMaxListpackEntries, Key::ZsetMaxListpackValue);
            let texts = zset.iter().map(|(member, _)| member.len());
            let packed = bounds.admit(zset.len(), outgrew, texts);
            if packed { "listpack" } else { "skiplist" }
        }
        Value::Stream(_) => "stream",
        Value::Registered(value) => value.data_type.encoding,
        Value::List(list) => of_list(list, config.number(Key::ListMaxListpackSize)),
    }
}

/// Returns the encoding that a string has after SET.
fn of_text(value: &[u8]) -> &'static str {
    if parse_int(value).is_some() {
        "int"
    } else if value.len() <= SHORT_MAX {
        "embstr"
    } else {
        "raw"
    }
}

fn of_set(set: set::View<'_>, outgrew: bool, config: &Config) -> &'static str {
    let integers_max = config.size(Key::SetMaxIntsetEntries);
    if matches!(set, set::View::Integers(_)) && integers_max > 0 {
        return if set.len() as u64 <= integers_max { "intset" } else { "hashtable" };
    }
    let bounds = Bounds::of(config, Key::SetMaxListpackEntries, Key::SetMaxListpackValue);
    let packed = bounds.admit(set.len(), outgrew, set.iter().map(|member| member.len()));
    match set {
        _ if !packed => "hashtable",
        set::View::Expiring(_) => "listpackex",
        set::View::Integers(_) | set::View::Small(_) | set::View::Large(_) => "listpack",
    }
}

/// Returns the encoding of a list. `size_setting` is `list-max-listpack-size`: a number of elements, or if
/// negative a size in bytes (-1 is 4 KiB, -2 is 8 KiB, and so on).
fn of_list(list: list::View<'_>, size_setting: i64) -> &'static str {
    if size_setting == LIST_SIZE_DEFAULT {
        // A list tracks this itself, because a shrinking list converts back only at half the limit.
        return list.encoding();
    }
    let (elements, bytes) = match size_setting {
        0.. => (usize::try_from(size_setting).unwrap_or(usize::MAX).max(1), LIST_BYTES_MAX),
        _ => (usize::MAX, 4096 << (size_setting.unsigned_abs().min(5) - 1)),
    };
    let fits = list.len() <= elements.min(bytes / LISTPACK_ELEMENT)
        && LISTPACK_HEAD + list.iter_from(0).map(|element| element.len() + LISTPACK_ELEMENT).sum::<usize>()
            <= bytes;
    if fits { "listpack" } else { "quicklist" }
}

/// The limits of a packed collection: the number of elements, and the length of one element in bytes.
struct Bounds {
    elements: usize,
    text: usize,
    /// The most elements that Capstan's own packed form of the type holds.
    packed_elements_max: usize,
}

impl Bounds {
    fn of(config: &Config, elements: Key, text: Key) -> Self {
        let bound = |key| usize::try_from(config.size(key)).unwrap_or(usize::MAX);
        Self {
            elements: bound(elements).min(INSPECTED_ELEMENTS_MAX),
            text: bound(text),
            packed_elements_max: PACKED_ELEMENTS_MAX,
        }
    }

    fn of_hash(config: &Config) -> Self {
        let bounds = Self::of(config, Key::HashMaxListpackEntries, Key::HashMaxListpackValue);
        Self { packed_elements_max: PACKED_FIELDS_MAX, ..bounds }
    }

    /// Returns whether Redis would use its packed encoding for a collection of `len` elements, whose lengths
    /// are `texts`. `outgrew` is true if the collection has ever been too large for Capstan's own packed
    /// form, or has had a long text.
    fn admit(&self, len: usize, outgrew: bool, texts: impl Iterator<Item = usize>) -> bool {
        if len > self.elements {
            return false;
        }
        let longest = texts.max().unwrap_or(0);
        let has_shrunk = outgrew && len <= self.packed_elements_max && longest <= PACKED_TEXT_MAX;
        longest <= self.text && !has_shrunk
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;

    /// Runs `commands`, and returns the encoding of `key`.
    fn encoding(node: &mut TestNode, commands: &[&str], key: &str) -> String {
        commands.iter().for_each(|command| drop(node.run_line(command)));
        node.run_line(&format!("OBJECT ENCODING {key}")).split("\\r\\n").nth(1).unwrap_or_default().to_owned()
    }

    #[test]
    fn thresholds_determine_the_reported_encoding() {
        let mut node = TestNode::new();
        let mut check = |commands: &[&str], key: &str, want: &str| {
            assert_eq!(encoding(&mut node, commands, key), want, "{commands:?} {key}");
        };
        check(&["HSET h a 1 b 2 c 3", "SADD i 1 2 3", "SADD s a b c", "ZADD z 1 a 2 b 3 c"], "h", "listpack");
        check(&["CONFIG SET hash-max-listpack-entries 2"], "h", "hashtable");
        check(&["CONFIG SET hash-max-ziplist-entries 3"], "h", "listpack");
        check(&["CONFIG SET hash-max-listpack-value 0"], "h", "hashtable");
        check(&[], "i", "intset");
        check(&["CONFIG SET set-max-intset-entries 2"], "i", "hashtable");
        check(&["CONFIG SET set-max-intset-entries 0"], "i", "listpack");
        check(&["CONFIG SET set-max-listpack-entries 2"], "s", "hashtable");
        check(&["CONFIG SET zset-max-ziplist-value 0"], "z", "skiplist");
        check(&["RPUSH l a b c"], "l", "listpack");
        check(&["CONFIG SET list-max-listpack-size 2"], "l", "quicklist");
        check(&["CONFIG SET list-max-ziplist-size -1"], "l", "listpack");
    }

    #[test]
    fn string_modified_in_place_is_raw_until_replaced() {
        let mut node = TestNode::new();
        let mut check = |commands: &[&str], key: &str, want: &str| {
            assert_eq!(encoding(&mut node, commands, key), want, "{commands:?} {key}");
        };
        check(&["SET a 12", "APPEND a 3"], "a", "raw");
        check(&["SET b abc", "SETRANGE b 1 x", "EXPIRE b 100", "PERSIST b"], "b", "raw");
        check(&["SETBIT c 1 1"], "c", "raw");
        check(&["SET e 1", "SETBIT e 0 0"], "e", "raw");
        check(&["SET f 1", "BITFIELD f GET u1 0"], "f", "int");
        check(&["BITOP OR {f}or f"], "{f}or", "raw");
        check(&["BITFIELD f SET u1 0 0"], "f", "raw");
        check(&["SET d abc", "APPEND d ''"], "d", "raw");
        // The `raw` encoding stays with a copied value. A value that is deserialized counts as newly set.
        check(&["COPY a {a}copied"], "{a}copied", "raw");
        check(&["RENAME a {a}renamed"], "{a}renamed", "raw");
        check(&["INCR {a}renamed"], "{a}renamed", "int");
        check(&["SET b abc"], "b", "embstr");
        check(&["APPEND new 1"], "new", "int");
    }

    #[test]
    fn hash_is_packed_up_to_512_fields_and_never_converts_back() {
        let mut node = TestNode::new();
        let fill = |fields: usize| (0..fields).fold("HSET h".to_owned(), |line, i| format!("{line} f{i} v"));
        assert_eq!(encoding(&mut node, &[&fill(512)], "h"), "listpack");
        assert_eq!(encoding(&mut node, &[&fill(513)], "h"), "hashtable");
        assert_eq!(encoding(&mut node, &["HDEL h f0 f1 f2"], "h"), "hashtable");
        let long = "x".repeat(65);
        let commands = [format!("HSET g a {long}"), "HSET g a short".into()];
        assert_eq!(encoding(&mut node, &[&commands[0], &commands[1]], "g"), "hashtable");
    }

    #[test]
    fn set_that_has_had_a_long_member_is_not_reported_as_packed_again() {
        let (mut node, long) = (TestNode::new(), "x".repeat(65));
        let commands = [format!("SADD s a {long}"), format!("SREM s {long}"), "EXPIRE s 100".into()];
        assert_eq!(encoding(&mut node, &commands.each_ref().map(String::as_str), "s"), "hashtable");
        let commands = [format!("ZADD z 1 a 2 {long}"), format!("ZREM z {long}")];
        assert_eq!(encoding(&mut node, &commands.each_ref().map(String::as_str), "z"), "skiplist");
        assert_eq!(encoding(&mut node, &["SET s 1"], "s"), "int");
    }
}
