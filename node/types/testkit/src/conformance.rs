//! Checks that a type keeps the contract of `DataType`, using the samples and examples in its descriptor.

use crate::{OwnedChange, OwnedValue, Sandbox};
use capstan_node_datatype::Descriptor;
use capstan_node_datatype::command::Flags;
use capstan_node_datatype::erased::Holder;
use capstan_node_datatype::memory::Relocator;
use rand::rngs::SmallRng;
use rand::seq::{IndexedMutRandom, IndexedRandom};
use rand::{RngExt, SeedableRng};

const KEY: &str = "key";
/// The number of calls of the `grow` sample that make a large value.
const GROWTH_STEPS: u64 = 600;

/// Runs every check. `seed` decides the random commands.
pub fn check(data_type: &'static Descriptor, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    examples_succeed_and_only_writes_change_data(data_type);
    a_blank_value_is_empty(data_type);
    for growth_steps in [0, GROWTH_STEPS] {
        let sandbox = with_samples(data_type, growth_steps);
        let value = sandbox.value(KEY.as_bytes()).expect("the samples create a value");
        rdb_form_round_trips(data_type, value, &mut rng);
        relocation_changes_nothing(value);
        damaged_changes_are_refused_or_harmless(data_type, value, &mut rng);
        for _ in 0..8 {
            copy_in_parts_equals_the_changing_original(data_type, value, &mut rng);
        }
        commands_for_a_follower_reproduce_the_changes(data_type, value, &mut rng);
    }
}

/// Returns a sandbox with values at `key` and `key:other`. With `growth_steps`, the first is a large one.
#[must_use]
pub fn with_samples(data_type: &'static Descriptor, growth_steps: u64) -> Sandbox {
    let (mut sandbox, samples) = (Sandbox::new(data_type, 1), data_type.samples);
    sandbox.checks_replica = false;
    let create = if growth_steps > 0 { samples.create_large } else { samples.create };
    let lines = create.iter().map(|line| (*line, KEY));
    let lines = lines.chain(samples.create.iter().map(|line| (*line, "key:other")));
    for (number, (line, key)) in (0..).zip(lines.chain((0..growth_steps).map(|_| (samples.grow, KEY)))) {
        let reply = sandbox.run_sample(line, key, number);
        assert!(!reply.starts_with(b"-"), "{line}: {}", reply.escape_ascii());
    }
    sandbox.checks_replica = true;
    sandbox
}

/// Runs a random write of the type's examples on `key`. It may fail.
fn change_randomly(sandbox: &mut Sandbox, data_type: &Descriptor, rng: &mut SmallRng) {
    let writes = data_type.commands.iter().filter(|command| command.flags.contains(Flags::WRITE));
    let mut lines: Vec<&str> = writes.flat_map(|command| command.examples).copied().collect();
    lines.extend(std::iter::repeat_n(data_type.samples.grow, lines.len()));
    lines.extend(data_type.samples.create);
    let line = lines.choose(rng).expect("the type has a write");
    sandbox.run_sample(line, KEY, rng.random_range(0..2 * GROWTH_STEPS));
}

fn sandbox_with(data_type: &'static Descriptor, value: &OwnedValue) -> Sandbox {
    let mut sandbox = with_samples(data_type, 0);
    sandbox.set_value(KEY.as_bytes(), Some(value.clone()));
    sandbox
}

fn examples_succeed_and_only_writes_change_data(data_type: &'static Descriptor) {
    for command in data_type.commands {
        assert!(!command.examples.is_empty(), "{} has no example", command.name);
        for example in command.examples {
            let mut sandbox = with_samples(data_type, 0);
            command.example_setup.iter().for_each(|line| _ = sandbox.run_sample(line, KEY, 1000));
            let reply = sandbox.run_sample(example, KEY, 1000);
            assert!(!reply.is_empty() && !reply.starts_with(b"-"), "{example}: {}", reply.escape_ascii());
            assert_eq!(!sandbox.log().is_empty(), command.flags.contains(Flags::WRITE), "{example}");
        }
    }
}

fn a_blank_value_is_empty(data_type: &'static Descriptor) {
    let blank = OwnedValue::blank(data_type);
    assert!(blank.borrowed().is_empty());
    assert_eq!(blank.borrowed().describe(0..u64::MAX, 100, &mut |_| ()), None);
    assert!(OwnedValue::from_rdb(data_type, &blank.to_rdb()).is_err());
}

/// Uses `value` in every way that the node does, none of which may panic.
fn use_fully(data_type: &'static Descriptor, value: OwnedValue) {
    let mut from = Some(0);
    while let Some(start) = from {
        from = value
            .borrowed()
            .describe(start..u64::MAX, 1 << 20, &mut |change| _ = OwnedChange::checked(change));
    }
    let _ = value.to_rdb();
    let mut sandbox = sandbox_with(data_type, &value);
    sandbox.checks_replica = false;
    for command in data_type.commands.iter().filter(|_| !value.borrowed().is_empty()) {
        sandbox.run_sample(command.examples[0], KEY, 1000);
    }
}

fn damage(bytes: &mut [u8], rng: &mut SmallRng) {
    // Headers and lengths come first, so damage there is the most likely to be fatal.
    let reach = if rng.random_bool(0.5) { bytes.len().min(64) } else { bytes.len() };
    if let Some(byte) = bytes[..reach].choose_mut(rng) {
        *byte = *[0, 1, 0xff, byte.wrapping_add(1), *byte ^ 0x10].choose(rng).expect("not empty");
    }
}

fn rdb_form_round_trips(data_type: &'static Descriptor, value: &OwnedValue, rng: &mut SmallRng) {
    let bytes = value.to_rdb();
    let read_back = OwnedValue::from_rdb(data_type, &bytes).expect("the type reads what it wrote");
    assert_eq!(read_back.checksum(), value.checksum(), "the RDB form loses something");
    for _ in 0..20 {
        assert!(OwnedValue::from_rdb(data_type, &bytes[..rng.random_range(0..bytes.len())]).is_err());
        let mut damaged = bytes.clone();
        damage(&mut damaged, rng);
        OwnedValue::from_rdb(data_type, &damaged).into_iter().for_each(|value| use_fully(data_type, value));
    }
}

fn damaged_changes_are_refused_or_harmless(
    data_type: &'static Descriptor,
    value: &OwnedValue,
    rng: &mut SmallRng,
) {
    let mut changes = Vec::new();
    value.borrowed().describe(0..u64::MAX, 200, &mut |change| changes.push(OwnedChange::checked(change)));
    for _ in 0..20 {
        let mut sandbox = sandbox_with(data_type, value);
        change_randomly(&mut sandbox, data_type, rng);
        changes.extend(sandbox.log().iter().filter_map(|(_, change)| change.clone()).take(2));
    }
    for mut change in changes {
        damage(&mut change.bytes, rng);
        if change.borrowed().is_valid() {
            let mut changed = Some(value.clone());
            change.apply_to(&mut changed);
            let _ = change.borrowed().commands(KEY.as_bytes(), &mut |_| ());
            changed.into_iter().for_each(|value| use_fully(data_type, value));
        }
    }
}

/// Moves every block, and has budget for three at a time.
struct EagerRelocator(usize);

impl Relocator for EagerRelocator {
    fn has_budget(&self) -> bool {
        self.0 < 3
    }

    fn visit_block(&mut self, address: usize, _: usize, relocate: &mut dyn FnMut() -> usize) {
        self.0 += 1;
        assert_ne!(relocate(), address);
    }
}

fn relocation_changes_nothing(original: &OwnedValue) {
    let mut value = original.clone();
    let (memory, mut from) = (value.borrowed().memory(), Some(0));
    while let (Some(start), Some(large)) = (from, value.large_mut()) {
        from = large.relocate_from(start, &mut EagerRelocator(0));
        assert!(from.is_none_or(|next| next > start), "relocation does not advance");
    }
    assert_eq!((value.checksum(), value.borrowed().memory()), (original.checksum(), memory));
}

fn copy_in_parts_equals_the_changing_original(
    data_type: &'static Descriptor,
    value: &OwnedValue,
    rng: &mut SmallRng,
) {
    let mut sandbox = sandbox_with(data_type, value);
    sandbox.checks_replica = false;
    let (mut copy, end) = (Some(OwnedValue::blank(data_type)), value.borrowed().end());
    let (mut from, part_bytes) = (Some(0), 1 + value.borrowed().memory() / rng.random_range(1..12));
    while let (Some(start), Some(original)) = (from, sandbox.value(KEY.as_bytes())) {
        let mut receive = |change: &OwnedChange| _ = change.apply_to(&mut copy);
        from = original
            .borrowed()
            .describe(start..end, part_bytes, &mut |change| receive(&OwnedChange::checked(change)));
        assert!(from.is_none_or(|next| next > start), "the copy does not advance");
        for _ in 0..rng.random_range(0..4) {
            change_randomly(&mut sandbox, data_type, rng);
            for (_, change) in sandbox.log().iter().filter(|(key, _)| key == KEY.as_bytes()) {
                match change {
                    Some(change) => _ = change.apply_to(&mut copy),
                    None => copy = None,
                }
            }
        }
    }
    let original = sandbox.value(KEY.as_bytes()).map(OwnedValue::checksum);
    assert_eq!(copy.as_ref().map(OwnedValue::checksum), original, "a copy in parts differs");
}

fn commands_for_a_follower_reproduce_the_changes(
    data_type: &'static Descriptor,
    value: &OwnedValue,
    rng: &mut SmallRng,
) {
    let (mut primary, mut follower) = (sandbox_with(data_type, value), sandbox_with(data_type, value));
    for _ in 0..60 {
        change_randomly(&mut primary, data_type, rng);
        let mut restored = Vec::new();
        for (key, change) in primary.log() {
            let mut send = |words: &[&[u8]]| {
                let reply = follower.run(words);
                assert!(
                    !reply.starts_with(b"-"),
                    "{}: {}",
                    words.join(&b' ').escape_ascii(),
                    reply.escape_ascii()
                );
            };
            let is_sent = |change: &OwnedChange| change.borrowed().commands(key, &mut send).is_ok();
            match change {
                None => follower.set_value(key, None),
                Some(change) if !restored.contains(&key) && Some(change).is_some_and(is_sent) => {}
                Some(_) => restored.push(key),
            }
        }
        restored.into_iter().for_each(|key| follower.set_value(key, primary.value(key).cloned()));
        for (key, _) in primary.log() {
            let [expected, found] = [&primary, &follower].map(|it| it.value(key).map(OwnedValue::checksum));
            assert_eq!(found, expected, "the follower differs after {:?}", primary.log());
        }
    }
}
