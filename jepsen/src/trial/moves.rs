//! The workload `list-move`: one queue that is spread over three lists, in two slots and two databases. Pure.
//!
//! Elements are pushed onto the inbox, and move on to the middle list and then to the outbox, which has the
//! middle list's name in database 1. A move keeps the order of the whole, so it is no operation of the
//! history. One that is not atomic shows as a lost, repeated or reordered element of the queue.

use super::client::Request;
use super::workload::words;
use rand::RngExt;
use rand::rngs::SmallRng;

/// Scripts that get the inbox and the middle list as their keys.
const POP: &str = "redis.call('SELECT', 1) local oldest = redis.call('LPOP', KEYS[2]) redis.call('SELECT', 0) \
    return oldest or redis.call('LPOP', KEYS[2]) or redis.call('LPOP', KEYS[1])";
const READ: &str = "local all = {} for _, list in ipairs({{1, KEYS[2]}, {0, KEYS[2]}, {0, KEYS[1]}}) do \
    redis.call('SELECT', list[1]) \
    for _, value in ipairs(redis.call('LRANGE', list[2], 0, -1)) do all[#all + 1] = value end end return all";
const MOVE_TO_OUTBOX: &str = "local value = redis.call('LPOP', KEYS[2]) redis.call('SELECT', 1) \
    return value and redis.call('RPUSH', KEYS[2], value)";

fn middle(inbox: &str) -> String {
    format!("{inbox}:moved")
}

fn script(source: &str, inbox: &str) -> Vec<String> {
    words(&["EVAL", source, "2", inbox, &middle(inbox)])
}

/// Returns the command that takes the oldest element of the queue.
pub(super) fn pop(inbox: &str) -> Vec<String> {
    script(POP, inbox)
}

/// Returns the command that reads the whole queue.
pub(super) fn read(inbox: &str) -> Vec<String> {
    script(READ, inbox)
}

/// Returns a request that moves elements towards the outbox.
pub(super) fn random_move(inbox: &str, rng: &mut SmallRng) -> Request {
    let middle = middle(inbox);
    let one_element = words(&["LMOVE", inbox, &middle, "LEFT", "RIGHT"]);
    // MOVE does nothing unless the outbox is empty.
    let whole_list = words(&["MOVE", &middle, "1"]);
    match rng.random_range(0..6) {
        0 | 1 => Request::One(one_element),
        2 => Request::One(words(&["BLMOVE", inbox, &middle, "LEFT", "RIGHT", "0.2"])),
        3 => Request::One(whole_list),
        4 => Request::One(script(MOVE_TO_OUTBOX, inbox)),
        _ => Request::Transaction(vec![one_element, whole_list]),
    }
}
