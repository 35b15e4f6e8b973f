//! Prefetching across connections: the memory for a single command is fetched while the worker thread reads
//! its other ready connections.
//!
//! A lookup takes several dependent cache misses (`store/entries.rs`), which a pipeline of many commands can
//! overlap. The misses of a client that sends one command at a time can overlap only with those of other
//! clients. So a connection that has read a single command announces its key and yields to the thread's other
//! ready connections, which do the same. The first one to resume prefetches for all, and then they execute in
//! turn. This also keeps the code of each phase in the instruction cache. An announced key is only a hint:
//! losing one costs time, not correctness.

use crate::store::Lanes;
use crate::store::entries::PrefetchDepth;
use capstan_proto::slot::Slot;
use std::cell::RefCell;

/// Maximum number of keys that wait on one thread to be prefetched together. More would evict each other from
/// the CPU cache.
const ANNOUNCED_KEYS_MAX: usize = 64;

thread_local! {
    static SOON: RefCell<Vec<(Slot, u64)>> = const { RefCell::new(Vec::new()) };
}

/// Adds the key of the command in `bytes` to those that this thread will prefetch together. Returns `false`
/// if yielding to other connections would gain nothing: `bytes` is not exactly one command (a pipeline
/// overlaps its own cache misses), the command has no argument, or the list is full.
pub(crate) fn announce(lanes: &Lanes, bytes: &[u8]) -> bool {
    let Some(key) = key_of_single(bytes) else { return false };
    SOON.with_borrow_mut(|soon| {
        let room = soon.len() < ANNOUNCED_KEYS_MAX;
        if room {
            let slot = Slot::of_key(key);
            lanes.prefetch_slot(slot);
            soon.push((slot, lanes.hash(key)));
        }
        room
    })
}

/// Prefetches the keys that `announce` has collected on this thread since the last call, and returns their
/// number.
pub(crate) fn prefetch(lanes: &Lanes) -> usize {
    SOON.with_borrow_mut(|soon| {
        lanes.prefetch(None, PrefetchDepth::Entry, soon, |place| *place);
        soon.drain(..).count()
    })
}

/// Returns the first argument after the command name, where nearly every command has its first key, if
/// `bytes` is exactly one complete command.
#[inline]
fn key_of_single(bytes: &[u8]) -> Option<&[u8]> {
    let (args, mut rest) = number(bytes, b'*')?;
    let mut key = None;
    for arg in 0..args {
        let (len, text) = number(rest, b'$')?;
        rest = text.get(len + 2..)?;
        if arg == 1 {
            key = text.get(..len);
        }
    }
    key.filter(|_| rest.is_empty())
}

/// Parses a line that consists of `mark` and a number of at most four digits. Returns the number and the
/// bytes after the line.
#[inline]
fn number(bytes: &[u8], mark: u8) -> Option<(usize, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    let mut value = 0;
    for (at, byte) in rest.iter().enumerate().take(5) {
        match byte {
            b'0'..=b'9' => value = value * 10 + usize::from(byte - b'0'),
            b'\r' => {
                return rest.get(at + 2..).filter(|_| *first == mark && at > 0).map(|rest| (value, rest));
            }
            _ => return None,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::core::NodeCore;
    use capstan_proto::env::Env;
    use proptest::prelude::*;

    fn encoded(words: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            bytes.extend_from_slice(word);
            bytes.extend_from_slice(b"\r\n");
        }
        bytes
    }

    #[test]
    fn announced_keys_are_bounded_and_prefetched_once() {
        let core = NodeCore::new(Env::real(), Config::default());
        let get = |key: usize| encoded(&[b"GET".to_vec(), key.to_string().into_bytes()]);
        assert_eq!((0..100).filter(|key| announce(core.lanes(), &get(*key))).count(), ANNOUNCED_KEYS_MAX);
        assert_eq!((prefetch(core.lanes()), prefetch(core.lanes())), (ANNOUNCED_KEYS_MAX, 0));
        assert!(announce(core.lanes(), &get(7)), "there is room again");
        assert_eq!(prefetch(core.lanes()), 1);
    }

    #[test]
    fn only_a_single_command_with_a_key_is_announced() {
        let core = NodeCore::new(Env::real(), Config::default());
        for bytes in [
            &b"*1\r\n$4\r\nPING\r\n"[..],
            b"PING\r\n",
            b"GET key\r\n",
            b"",
            b"*",
            b"*2\r\n$3\r\nGET\r\n$3\r\nke",
            b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n",
        ] {
            assert!(!announce(core.lanes(), bytes), "{}", bytes.escape_ascii());
        }
        assert_eq!(prefetch(core.lanes()), 0);
    }

    proptest! {
        #[test]
        fn the_announced_key_is_the_second_argument_of_one_whole_command(
            words in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..1200), 2..6),
            cut in any::<prop::sample::Index>(),
        ) {
            let (bytes, twice) = (encoded(&words), encoded(&words).repeat(2));
            prop_assert_eq!(key_of_single(&bytes), Some(&words[1][..]));
            // Neither a partial command nor two commands count as a single command.
            prop_assert_eq!(key_of_single(&bytes[..cut.index(bytes.len())]), None);
            prop_assert_eq!(key_of_single(&twice), None);
        }

        #[test]
        fn no_bytes_are_too_odd(bytes in prop::collection::vec(prop::sample::select(b"*$0123456789\r\nGETx".to_vec()), 0..60)) {
            let _ = key_of_single(&bytes);
        }
    }
}
