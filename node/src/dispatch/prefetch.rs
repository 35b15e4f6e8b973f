//! Prefetching across connections: the memory for a single command is fetched while the worker thread reads
//! its other ready connections.
//!
//! A lookup takes several dependent cache misses (`store/entries.rs`), which a pipeline of many commands can
//! overlap. The misses of a client that sends one command at a time can overlap only with those of other
//! clients. So a connection that has read a single command announces its key and yields to the thread's other
//! ready connections, which do the same. The first one to resume prefetches for all, and then they execute in
//! turn. This also keeps the code of each phase in the instruction cache. An announced key is only a hint:
//! losing one costs time, not correctness.
//!
//! The prefetch costs about 0.1 us per command, which is wasted if the data fits into the CPU cache. A
//! connection does not keep its large read buffer while it waits: that needs more buffers than a worker
//! keeps, and clearing new ones took half of the worker's time.
//!
//! Revisit the prefetch if data sets usually fit into the CPU cache.

use capstan_node_resp::parse::short;
use capstan_node_store::Lanes;
use capstan_node_store::entries::PrefetchDepth;
use capstan_proto::slot::Slot;
use std::cell::RefCell;

/// Maximum number of keys that wait on one thread to be prefetched together. Tokio's run queue of a thread
/// holds as many tasks. The commands beyond this limit run without a prefetch.
const ANNOUNCED_KEYS_MAX: usize = 256;
/// A prefetch of fewer keys is *small*: it saves less than the yields cost. With several worker threads, a
/// yield also wakes an idle one.
const USEFUL_KEYS_MIN: usize = 4;
/// After this many small prefetches in a row, the thread stops announcing keys.
const SMALL_PREFETCHES_MAX: u32 = 8;
/// The number of commands that are then executed at once, before the thread tries announcing again.
const UNANNOUNCED_COMMANDS: u32 = 32;

/// The keys that one thread is about to look up.
struct Announced {
    keys: Vec<(Slot, u64)>,
    /// The hash of the key that was announced last.
    last_hash: Option<u64>,
    /// The number of consecutive small prefetches.
    small_prefetches: u32,
    /// The number of commands still to execute without announcing their keys.
    to_skip: u32,
}

thread_local! {
    /// A reusable buffer and counters, which only decide what this thread prefetches into its CPU cache.
    static ANNOUNCED: RefCell<Announced> =
        const { RefCell::new(Announced { keys: Vec::new(), last_hash: None, small_prefetches: 0, to_skip: 0 }) };
}

/// Adds the key of the command in `bytes` to those that this thread will prefetch together. Returns `false`
/// if yielding to other connections would gain nothing: `bytes` is not exactly one command (a pipeline
/// overlaps its own cache misses), the command has no argument or repeats the last key, the list is full, or
/// few connections have been ready together lately.
pub(crate) fn announce(lanes: &Lanes, bytes: &[u8]) -> bool {
    ANNOUNCED.with_borrow_mut(|announced| {
        if announced.to_skip > 0 {
            announced.to_skip -= 1;
            return false;
        }
        let Some(key) = key_of_single(bytes) else { return false };
        let hash = lanes.hash(key);
        if announced.keys.len() >= ANNOUNCED_KEYS_MAX || announced.last_hash.replace(hash) == Some(hash) {
            return false;
        }
        let slot = Slot::of_key(key);
        lanes.prefetch_slot(slot);
        announced.keys.push((slot, hash));
        true
    })
}

/// Prefetches the keys that `announce` has collected on this thread since the last call, and returns their
/// number.
pub(crate) fn prefetch(lanes: &Lanes) -> usize {
    ANNOUNCED.with_borrow_mut(|announced| {
        let count = announced.keys.len();
        if count > 1 {
            lanes.prefetch(None, PrefetchDepth::Entry, &announced.keys, |place| *place);
        }
        if count >= USEFUL_KEYS_MIN {
            announced.small_prefetches = 0;
        } else if count > 0 {
            announced.small_prefetches = announced.small_prefetches.saturating_add(1);
            if announced.small_prefetches >= SMALL_PREFETCHES_MAX {
                announced.to_skip = UNANNOUNCED_COMMANDS;
            }
        }
        announced.keys.clear();
        count
    })
}

/// Returns the argument in which the command probably has its first key, if `bytes` is exactly one complete
/// command. That is the first argument after the name, or the third in a call of a script.
#[inline]
fn key_of_single(bytes: &[u8]) -> Option<&[u8]> {
    let (mut key, mut key_index, mut args) = (None, 1, 0);
    let len = short::command(bytes, |span| {
        let start = || bytes.get(span.at as usize..)?.first_chunk();
        if args == 0 && matches!(start(), Some(b"EVAL" | b"eval" | b"FCAL" | b"fcal")) {
            key_index = 3;
        }
        key = if args == key_index { Some(span) } else { key };
        args += 1;
    })?;
    let key = key.filter(|_| len == bytes.len())?;
    bytes.get(key.at as usize..)?.get(..key.len as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::NodeCore;
    use capstan_node_engine::config::Config;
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

    fn get(key: impl std::fmt::Display) -> Vec<u8> {
        encoded(&[b"GET".to_vec(), key.to_string().into_bytes()])
    }

    #[test]
    fn announced_keys_are_bounded_and_prefetched_once() {
        let core = NodeCore::new(Env::real(), Config::default());
        assert_eq!(
            (0..2 * ANNOUNCED_KEYS_MAX).filter(|key| announce(core.lanes(), &get(*key))).count(),
            ANNOUNCED_KEYS_MAX
        );
        assert_eq!((prefetch(core.lanes()), prefetch(core.lanes())), (ANNOUNCED_KEYS_MAX, 0));
        assert!(announce(core.lanes(), &get(7)), "there is room again");
        assert_eq!(prefetch(core.lanes()), 1);
    }

    #[test]
    fn repeated_key_is_announced_once() {
        let core = NodeCore::new(Env::real(), Config::default());
        let announced = ["a", "a", "b", "a"].map(|key| announce(core.lanes(), &get(key)));
        assert_eq!(announced, [true, false, true, true]);
    }

    #[test]
    fn announcing_pauses_while_commands_arrive_one_by_one() {
        let core = NodeCore::new(Env::real(), Config::default());
        let mut keys = 0..;
        let mut round = |commands: u32| {
            keys.by_ref().take(commands as usize).for_each(|key| _ = announce(core.lanes(), &get(key)));
            prefetch(core.lanes())
        };
        assert!((0..SMALL_PREFETCHES_MAX).all(|_| round(1) == 1));
        assert_eq!([round(UNANNOUNCED_COMMANDS), round(1), round(UNANNOUNCED_COMMANDS)], [0, 1, 0]);
        assert_eq!([round(10), round(1), round(1)], [10, 1, 1], "many ready connections end the pauses");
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

    #[test]
    fn a_script_announces_its_first_key() {
        for name in ["EVALSHA", "eval", "FCALL_RO"] {
            let call = encoded(&[name, "script", "1", "key", "argument"].map(Vec::from));
            assert_eq!(key_of_single(&call), Some(&b"key"[..]));
        }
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
        fn arbitrary_input_causes_no_panic(bytes in prop::collection::vec(prop::sample::select(b"*$0123456789\r\nGETx".to_vec()), 0..60)) {
            let _ = key_of_single(&bytes);
        }
    }
}
