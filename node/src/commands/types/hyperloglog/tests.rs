//! Tests of the encodings, and of the effects that the commands log. `tests/compat` compares the bytes with
//! those of Redis.

use super::estimate::{Histogram, REGISTERS, Register, estimate};
use super::sketch::{Sketch, View};
use crate::commands::test_harness::TestNode;
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any};
use proptest::{prop_assert, prop_assert_eq, prop_oneof, proptest};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn both_encodings_hold_the_highest_value_of_each_register(
        raises in vec((prop_oneof![0..24usize, REGISTERS - 8..REGISTERS, 0..REGISTERS], prop_oneof![80 => 0..4u8, 1 => 0..52u8]), 0..150),
        limit in 0..400usize,
    ) {
        let (mut sketch, mut model) = (Sketch::new(None, limit).unwrap(), [0; REGISTERS]);
        for (index, value) in raises {
            sketch.raise(Register { index, value });
            model[index] = value.max(model[index]);
            prop_assert_eq!(sketch.view().is_below(Register { index, value }), Ok(false));
        }
        let (view, mut registers) = (View::new(sketch.view().bytes()).unwrap(), [0; REGISTERS]);
        view.merge_into(&mut registers).unwrap();
        prop_assert!(registers == model);
        prop_assert_eq!(view.count(), Ok(estimate(&Histogram::of(model.as_chunks::<4>().0.iter().copied()))));
        prop_assert!(view.is_dense() || view.bytes().len() <= limit.max(18));
    }

    #[test]
    fn a_damaged_value_is_refused_unchanged_or_is_still_a_hyperloglog(
        limit in prop_oneof![0..1usize, 3000..3001usize],
        damage in vec((0..80usize, any::<u8>()), 0..3),
        cut in 0..2usize,
        tail in vec(any::<u8>(), 0..2),
    ) {
        let mut sketch = Sketch::new(None, limit).unwrap();
        (0..20u8).for_each(|n| sketch.raise(Register::of(&[n])));
        sketch.mark_stale();
        let mut bytes = sketch.view().bytes().to_vec();
        let len = bytes.len();
        damage.into_iter().for_each(|(at, byte)| bytes[at % len] = byte);
        bytes.splice(len - cut.., tail);
        let is_valid = View::new(&bytes).and_then(View::count).is_ok();
        let mut node = TestNode::new();
        for command in ["PFADD k a b c", "PFCOUNT k k", "PFMERGE k", "PFMERGE other k", "PFDEBUG TODENSE k"] {
            node.run(&[b"SET", b"k", &bytes]);
            node.take_effects();
            let reply = node.run_line(command);
            prop_assert_eq!(reply.starts_with('-'), !is_valid, "{}: {}", command, reply);
            prop_assert!(is_valid || node.take_effects().is_empty());
        }
    }
}

#[test]
fn fuzzing_hyperloglogs_finds_no_panic() {
    let sound = [0, 3000].map(|limit| {
        let mut sketch = Sketch::new(None, limit).unwrap();
        (0..20u8).for_each(|n| sketch.raise(Register::of(&[n])));
        sketch.mark_stale();
        sketch.view().bytes().to_vec()
    });
    bolero::check!().for_each(|bytes: &[u8]| {
        for sound in &sound {
            let mut edited = sound.clone();
            for [at, byte] in bytes.as_chunks().0.iter().take(3) {
                edited[usize::from(*at) % sound.len()] = *byte;
            }
            for value in [edited, [&sound[..16], bytes].concat()] {
                let _ = View::new(&value).and_then(View::count);
                let _ = View::new(&value).and_then(|view| view.merge_into(&mut [0; REGISTERS]));
                if let Ok(mut sketch) = View::new(&value).and_then(|view| Sketch::new(Some(view), 3000)) {
                    sketch.raise(Register::of(bytes));
                    assert_eq!(sketch.view().is_below(Register::of(bytes)), Ok(false));
                }
            }
        }
    });
}

#[test]
fn a_dense_value_logs_a_few_bytes_for_an_element_and_none_for_a_known_one() {
    let mut node = TestNode::new();
    node.run_line("PFADD k a");
    node.run_line("PFDEBUG TODENSE k");
    node.take_effects();
    assert_eq!(node.run_line("PFADD k b"), ":1\\r\\n");
    assert!((1..32).contains(&node.take_effects().len()));
    assert_eq!(node.run_line("PFADD k a b"), ":0\\r\\n");
    assert!(node.take_effects().is_empty());
}

#[test]
fn the_effects_rebuild_a_value_as_it_grows_and_turns_dense() {
    let (mut node, copy) = (TestNode::new(), TestNode::new());
    for round in 0..70 {
        let elements: String = (0..1 + round % 2 * 90).map(|n| format!(" {round}-{n}")).collect();
        node.run_line(&format!("PFADD k{elements}"));
        node.run_line(["PFCOUNT k", "PFMERGE all k", "PEXPIREAT k 4000000000000"][round % 3]);
        copy.replay(&node.take_effects());
        assert_eq!(node.content(), copy.content(), "round {round}");
    }
    assert_eq!(node.run_line("PFDEBUG ENCODING k"), "+dense\\r\\n");
}
