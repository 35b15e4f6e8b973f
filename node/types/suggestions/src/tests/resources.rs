//! Tests of the memory accounting, the work estimates and the depth of the trie.

use super::{dictionary_of, text};
use crate::dictionary::Dictionary;
use crate::prefix::{Matching, Prefix};
use capstan_node_datatype::DataType;
use capstan_node_datatype::command::work::LARGE;
use capstan_node_datatype::memory::Relocator;

/// The allocation of the trie's table of widths, which is not relocated, while the trie is shallow.
const WIDTHS_BYTES: usize = 16;

/// Moves every block, and adds up their sizes.
struct Counter(usize);

impl Relocator for Counter {
    fn has_budget(&self) -> bool {
        true
    }

    fn visit_block(&mut self, _: usize, bytes: usize, relocate: &mut dyn FnMut() -> usize) {
        self.0 += bytes;
        relocate();
    }
}

fn numbers(count: u32) -> impl Iterator<Item = (String, f32)> {
    (0..count).map(|number| ((number * 7).to_string(), (1 + number % 13) as f32))
}

#[test]
fn the_counted_memory_is_that_of_all_allocations() {
    let check = |dictionary: &mut Dictionary| {
        let mut counter = Counter(WIDTHS_BYTES);
        assert_eq!(dictionary.relocate(0, &mut counter), None);
        assert_eq!(dictionary.memory(), counter.0);
    };
    let mut dictionary = dictionary_of(numbers(3000));
    check(&mut dictionary);
    for (index, (string, weight)) in numbers(3000).enumerate() {
        dictionary.put(text(&string), weight, &[1; 100][..index % 100]);
    }
    check(&mut dictionary.clone());
    for (index, (string, _)) in numbers(3000).enumerate() {
        if index % 500 == 0 {
            check(&mut dictionary);
        }
        dictionary.remove(text(&string));
    }
    assert_eq!(dictionary.memory(), WIDTHS_BYTES);
}

#[test]
fn only_many_results_or_many_fuzzy_alternatives_are_long_work() {
    let is_long = |dictionary: &Dictionary, matching, count| {
        dictionary.work_of_search(&Prefix::new("12", matching), count) > LARGE
    };
    let digits = dictionary_of(numbers(20_000));
    assert!(!is_long(&digits, Matching::Fuzzy, 100));
    assert!(is_long(&digits, Matching::Strict, 10_000));
    let ideographs = dictionary_of(('一'..).take(20_000).map(|letter| (letter.to_string(), 1.0)));
    assert!(!is_long(&ideographs, Matching::Strict, 10));
    assert!(is_long(&ideographs, Matching::Fuzzy, 10));
}

#[test]
fn the_deepest_trie_fits_a_small_stack() {
    // These strings have the longest keys, which differ only at their end.
    let variant = |bits: u32| {
        let end = (0..6).map(|bit| if bits >> bit & 1 == 0 { 'é' } else { 'É' });
        "Ⱥ".repeat(249) + &String::from_iter(end)
    };
    let run = move || {
        let mut dictionary = dictionary_of((0..64).map(|bits| (variant(bits), bits as f32))).clone();
        let found = dictionary.suggest(&Prefix::new("ⱥ", Matching::Fuzzy), 1);
        assert_eq!(found[0].1.text().bytes(), variant(63).as_bytes());
        assert_eq!(dictionary.relocate(0, &mut Counter(0)), None);
        (0..64).for_each(|bits| _ = dictionary.remove(text(&variant(bits))));
        assert_eq!(dictionary.entries().len(), 0);
    };
    std::thread::Builder::new().stack_size(3 << 19).spawn(run).unwrap().join().unwrap();
}
