//! Tests of the rounds of a batch. A seeded model lets slots move and links break between and during rounds, and
//! checks the rules of forwarding.

use super::*;
use crate::gateway::wire::Marker;
use capstan_node_store::usage::SplitMix64;

const TIMEOUT: Duration = Duration::from_secs(10);
const NODES: [NodeId; 2] = [NodeId([0; 20]), NodeId([1; 20])];
const SEEDS: u64 = 2000;
const PARTS: usize = 8;

fn at(millis: u64) -> BootInstant {
    BootInstant(millis * 1_000_000)
}

fn slot(number: usize) -> Slot {
    Slot::new(number as u16).unwrap()
}

/// Returns a batch with one part for each pair of a slot's number and whether the part is a write.
fn batch_of(parts: &[(usize, bool)], rules: Rules) -> Batch {
    let mut batch = Batch::new(Caller::default(), TIMEOUT, rules, at(0));
    for &(number, is_write) in parts {
        let kind = PartKind {
            target: Target::Slot(slot(number)),
            commands: 1,
            is_repeatable: !is_write,
            may_wait: false,
        };
        batch.add(kind, |out| out.push(0));
    }
    batch
}

fn stopped(replies: &[&'static str], stop: Option<Stop>) -> Response {
    let ending = Ending::Marker(Marker { stop, ..Marker::default() });
    Response { replies: replies.iter().map(|reply| Bytes::from(*reply)).collect(), ending }
}

/// Runs a round whose only request goes to the first node, and gets `response` at the time `now`.
fn round(batch: &mut Batch, response: Response, now: BootInstant) -> Next {
    let request = batch.requests(|_| Ok(NODES[0])).pop().unwrap();
    batch.record(request, response);
    batch.end_round(now)
}

/// The state of a slot in the model.
#[derive(Clone, Copy)]
struct ModelSlot {
    owner: usize,
    /// Whether the owner sends some parts to the other node with ASK.
    is_open: bool,
}

/// Runs random parts to their end, and returns the rule that was broken, if any.
fn broken_rule(seed: u64, rules: Rules) -> Option<Rule> {
    let mut random = SplitMix64(seed);
    let mut chance = |one_in: u64| random.next_u64().is_multiple_of(one_in);
    let parts: [(usize, bool); PARTS] = std::array::from_fn(|_| (usize::from(chance(2)), chance(2)));
    let (mut batch, mut runs) = (batch_of(&parts, rules), Vec::new());
    let mut slots = [0, 1].map(|owner| ModelSlot { owner, is_open: false });
    let mut has_client_left = false;
    for millis in 0.. {
        for slot in &mut slots {
            *slot =
                ModelSlot { owner: slot.owner ^ usize::from(chance(6)), is_open: slot.is_open ^ chance(3) };
        }
        // The gateway's view never changes.
        let mut requests = batch.requests(|target| Ok(NODES[usize::from(target == Target::Slot(slot(1)))]));
        if has_client_left && batch.must_check_client(at(millis)) {
            break;
        }
        if chance(2) {
            requests.reverse();
        }
        for request in requests {
            let (mut replies, mut stop) = (Vec::new(), None);
            for &index in &request.parts {
                let ModelSlot { owner, is_open } = slots[parts[index].0];
                let is_asking = is_open && batch.parts[index].ask_target.is_some();
                stop = match request.node == NODES[owner] {
                    _ if chance(10) => Some(Stop::Unavailable("paused".into())),
                    true => (is_open && chance(2)).then_some(Stop::Ask(NODES[1 - owner])),
                    false => (!is_asking).then_some(Stop::Moved(NODES[owner])),
                };
                if stop.is_some() {
                    break;
                }
                if has_client_left {
                    return Some(Rule::RetryNeedsClient);
                }
                runs.push(index);
                replies.push("+OK\r\n");
            }
            let mut response = stopped(&replies, stop);
            if chance(8) {
                response.replies.truncate(usize::from(chance(2)));
                response.ending = Ending::Broken;
            }
            batch.record(request, response);
        }
        match batch.end_round(at(millis)) {
            Next::Round(pause) => has_client_left |= !pause.is_zero() && chance(4),
            Next::Done | Next::OutcomeUnknown | Next::FetchScript { .. } => break,
        }
    }
    let pairs = || {
        runs.iter()
            .enumerate()
            .flat_map(|(at, first)| runs[at + 1..].iter().map(move |second| (*first, *second)))
    };
    let is_repeated = |(first, second): (usize, usize)| first == second && parts[first].1;
    let is_reordered = |(first, second): (usize, usize)| {
        first > second && parts[first].0 == parts[second].0 && (parts[first].1 || parts[second].1)
    };
    if pairs().any(is_repeated) {
        Some(Rule::ForwardAtMostOnce)
    } else {
        pairs().any(is_reordered).then_some(Rule::ForwardInSlotOrder)
    }
}

#[test]
fn no_write_is_repeated_reordered_or_run_for_a_departed_client() {
    for seed in 0..SEEDS {
        assert_eq!(broken_rule(seed, Rules::ALL), None, "seed {seed}");
    }
}

#[cfg(debug_assertions)]
fn breaks_without(rule: Rule) -> bool {
    (0..SEEDS).any(|seed| broken_rule(seed, Rules::ALL.without(rule)) == Some(rule))
}

#[cfg(debug_assertions)]
#[test]
fn without_forward_at_most_once_a_write_runs_twice() {
    assert!(breaks_without(Rule::ForwardAtMostOnce));
}

#[cfg(debug_assertions)]
#[test]
fn without_forward_in_slot_order_a_write_overtakes_an_asked_one() {
    assert!(breaks_without(Rule::ForwardInSlotOrder));
}

#[cfg(debug_assertions)]
#[test]
fn without_retry_needs_client_an_abandoned_write_runs() {
    assert!(breaks_without(Rule::RetryNeedsClient));
}

#[test]
fn part_that_no_node_runs_gets_tryagain_with_the_cause_after_the_timeout() {
    let (mut batch, refusal) =
        (batch_of(&[(0, true)], Rules::ALL), || Response::not_sent("its node has failed"));
    assert_eq!(round(&mut batch, refusal(), at(0)), Next::Round(Duration::ZERO));
    assert_eq!(round(&mut batch, refusal(), at(9999)), Next::Round(RETRY_PAUSE_MIN));
    assert_eq!(round(&mut batch, refusal(), at(10_000)), Next::Done);
    let error = frames::error_text(&batch.take_reply(0)).unwrap();
    assert!(error.starts_with("TRYAGAIN ") && error.contains("its node has failed"), "{error}");
}

#[test]
fn time_spent_blocked_does_not_count_towards_the_timeout() {
    let mut batch = batch_of(&[(0, true)], Rules::ALL);
    for millis in [0, 60_000] {
        assert_eq!(
            round(&mut batch, stopped(&[], Some(Stop::Unblocked)), at(millis)),
            Next::Round(Duration::ZERO)
        );
    }
}

#[test]
fn part_that_would_wait_moves_to_an_exclusive_link() {
    let mut batch = batch_of(&[(0, false), (0, true)], Rules::ALL);
    round(&mut batch, stopped(&[":1\r\n"], Some(Stop::WouldWait)), at(0));
    let expected = Request { node: NODES[0], may_wait: true, parts: vec![1], bytes: 1 };
    assert_eq!(batch.requests(|_| Ok(NODES[0])), [expected]);
}

#[test]
fn sequential_batch_sends_no_part_before_the_earlier_ones_of_other_nodes() {
    let mut batch = batch_of(&[(0, true), (0, true), (1, true), (0, true)], Rules::ALL);
    batch.is_sequential = true;
    let requests = batch.requests(|target| Ok(NODES[usize::from(target == Target::Slot(slot(1)))]));
    assert_eq!(requests, [Request { node: NODES[0], may_wait: false, parts: vec![0, 1], bytes: 2 }]);
}

#[test]
fn aborted_transaction_names_the_error_of_its_queued_command() {
    let replies = ["+QUEUED\r\n", "-OOM full\r\n", "-EXECABORT previous errors\r\n"].map(Bytes::from);
    assert_eq!(last_reply(replies.into_iter()), "-EXECABORT Transaction discarded because of: OOM full\r\n");
}

#[test]
fn early_end_refuses_the_parts_that_hold_back_a_reply() {
    let mut batch = batch_of(&[(0, true), (1, true)], Rules::ALL);
    batch.end_early();
    assert_eq!(batch.answered_len(), 0, "a client that is owed no reply is only disconnected");
    let mut requests = batch.requests(|target| Ok(NODES[usize::from(target == Target::Slot(slot(1)))]));
    batch.record(requests.pop().unwrap(), stopped(&[":1\r\n"], None));
    batch.record(requests.pop().unwrap(), Response::not_sent("its node has failed"));
    batch.end_round(at(0));
    batch.end_early();
    let replies = batch.take_replies();
    assert!(replies[0].starts_with(b"-TRYAGAIN ") && replies[1] == ":1\r\n", "{replies:?}");
}
