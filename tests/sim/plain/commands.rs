//! Draws the commands of a plain group's clients. Pure.
//!
//! The ledger tracks single keys and *pairs*. The two keys of a pair are in different slots, mostly in
//! different databases, and always get the same value at once. So a copy in which they differ has half of a
//! write. The commands that move or drop keys use other databases, and are checked by comparing the copies.

use crate::clients::{Command, CommandKind, words};
use crate::contents::Key;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

/// The last request of every kind of command.
pub(super) const NAMES: [&str; 15] = [
    "SET", "GET", "MSET", "MGET", "EXEC", "EVAL", "RPUSH", "LMOVE", "RENAME", "MOVE", "COPY", "DEL", "SETEX",
    "SWAPDB", "FLUSHDB",
];
/// The databases of the keys that the ledger tracks.
const TRACKED_DATABASES: [u8; 3] = [0, 1, 7];
/// The databases of all other keys.
const OTHER_DATABASES: [u8; 3] = [2, 9, 15];
/// Number of single keys, and of pairs. Most are rarely written, so that a later write hides no loss.
const KEYS: usize = 300;
/// Half of the commands use one of this many keys or pairs, so that reads meet writes that are in flight.
const HOT_KEYS: usize = 2;
/// Number of lists in each database.
const LISTS: usize = 6;
/// Writes a pair. Only its first key is declared.
const WRITE_PAIR: &str = "redis.call('SET', KEYS[1], ARGV[1]) redis.call('SELECT', ARGV[2]) \
                          return redis.call('SET', ARGV[3], ARGV[1])";

/// Returns the command that `chance` decides. If it writes a value, that is `serial`.
pub(crate) fn draw(chance: u64, serial: u64) -> Command {
    let rng = &mut SmallRng::seed_from_u64(chance);
    let number = key_number(rng);
    match rng.random_range(0..10) {
        0 | 1 => on_single(number, CommandKind::Write(serial)),
        2 => on_single(number, CommandKind::Read),
        3..6 => write_pair(number, serial, rng),
        6 | 7 => read_pair(number),
        _ => on_lists(serial, rng),
    }
}

/// Returns a read of the pair that `chance` decides.
pub(super) fn draw_read(chance: u64) -> Command {
    read_pair(key_number(&mut SmallRng::seed_from_u64(chance)))
}

/// Describes a pair whose keys have different values in `contents`, if there is one.
pub(crate) fn split_pair(contents: &BTreeMap<String, u64>) -> Option<String> {
    (0..KEYS).find_map(|number| {
        let [left, right] = pair(number).map(|key| key.label());
        let (ours, theirs) = (contents.get(&left), contents.get(&right));
        (ours != theirs).then(|| format!("{left} = {ours:?}, but {right} = {theirs:?}"))
    })
}

fn key_number(rng: &mut SmallRng) -> usize {
    let count = if rng.random_bool(0.5) { HOT_KEYS } else { KEYS };
    rng.random_range(0..count)
}

fn tracked_database(index: usize) -> u8 {
    TRACKED_DATABASES[index % TRACKED_DATABASES.len()]
}

fn pair(number: usize) -> [Key; 2] {
    [("left", number), ("right", number / TRACKED_DATABASES.len())]
        .map(|(side, index)| Key { db: tracked_database(index), name: format!("v:{side}:{number}") })
}

/// Returns a command that selects the database of its first key, and then sends `requests`.
fn command(keys: &[Key], about: CommandKind, requests: impl IntoIterator<Item = String>) -> Command {
    let requests = [format!("SELECT {}", keys[0].db)].into_iter().chain(requests);
    Command { keys: keys.to_vec(), about, requests: requests.map(|request| words(&request)).collect() }
}

/// Returns a transaction that sends `request` for each key of a pair.
fn transaction(keys: &[Key; 2], about: CommandKind, request: impl Fn(&str) -> String) -> Command {
    let [left, right] = keys;
    let select = format!("SELECT {}", right.db);
    command(
        keys,
        about,
        ["MULTI".to_owned(), request(&left.name), select, request(&right.name), "EXEC".to_owned()],
    )
}

fn on_single(number: usize, about: CommandKind) -> Command {
    // The databases share the names, so a write that a replica applies to the wrong one is noticed.
    let name = format!("v:{}", number / TRACKED_DATABASES.len());
    let request = match about {
        CommandKind::Write(serial) => format!("SET {name} {serial}"),
        CommandKind::Read | CommandKind::Other => format!("GET {name}"),
    };
    command(&[Key { db: tracked_database(number), name }], about, [request])
}

fn write_pair(number: usize, serial: u64, rng: &mut SmallRng) -> Command {
    let (keys, about) = (pair(number), CommandKind::Write(serial));
    let [left, right] = &keys;
    match rng.random_range(0..3) {
        0 if left.db == right.db => {
            command(&keys, about, [format!("MSET {} {serial} {} {serial}", left.name, right.name)])
        }
        1 => {
            let mut request = words(&format!("EVAL 1 {} {serial} {} {}", left.name, right.db, right.name));
            request.insert(1, WRITE_PAIR.to_owned());
            let mut script = command(&keys, about, []);
            script.requests.push_back(request);
            script
        }
        _ => transaction(&keys, about, |name| format!("SET {name} {serial}")),
    }
}

fn read_pair(number: usize) -> Command {
    let keys = pair(number);
    match &keys {
        [left, right] if left.db == right.db => {
            command(&keys, CommandKind::Read, [format!("MGET {} {}", left.name, right.name)])
        }
        _ => transaction(&keys, CommandKind::Read, |name| format!("GET {name}")),
    }
}

fn on_lists(serial: u64, rng: &mut SmallRng) -> Command {
    let [name, other] = [(); 2].map(|()| format!("l:{}", rng.random_range(0..LISTS)));
    let index = rng.random_range(0..OTHER_DATABASES.len());
    let [db, other_db] = [index, index + 1].map(|index| OTHER_DATABASES[index % OTHER_DATABASES.len()]);
    let request = match rng.random_range(0..50) {
        0 => "FLUSHDB".to_owned(),
        1 | 2 => format!("SWAPDB {db} {other_db}"),
        3..5 => format!("DEL {name} {other}"),
        5..8 => format!("RENAME {name} {other}"),
        8..12 => format!("MOVE {name} {other_db}"),
        12..15 => format!("COPY {name} {other} DB {other_db} REPLACE"),
        15..18 => format!("SETEX e{name} 1 {serial}"),
        18..30 => format!("LMOVE {name} {other} LEFT RIGHT"),
        _ => format!("RPUSH {name} {serial}"),
    };
    command(&[Key { db, name }], CommandKind::Other, [request])
}

#[test]
fn pair_with_one_key_written_is_noticed() {
    let [left, right] = pair(1);
    assert!(left.db != right.db && left.slot() != right.slot());
    let mut contents = BTreeMap::from([(left.label(), 5)]);
    assert!(split_pair(&contents).is_some());
    contents.insert(right.label(), 4);
    assert!(split_pair(&contents).is_some());
    contents.insert(right.label(), 5);
    assert_eq!(split_pair(&contents), None);
}
