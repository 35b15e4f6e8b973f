//! Compares random changes of a table with a map, and checks the table's invariants and its memory.

use super::page::INLINE_MAX;
use super::*;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng};
use std::collections::BTreeMap;

/// A table, and a map with the id and the value that each key should have.
struct Compared {
    table: Table,
    model: BTreeMap<Vec<u8>, (ElementId, Vec<u8>)>,
}

impl Compared {
    fn new(seed: u64) -> Self {
        Self { table: Table::new(&Hasher::seeded(seed)), model: BTreeMap::new() }
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        let id = match self.table.find(key) {
            Ok((found, old)) => {
                assert_eq!(self.model[key], (found.id, old.to_vec()));
                self.table.set_value(found, value);
                found.id
            }
            Err(missing) => {
                assert!(!self.model.contains_key(key));
                self.table.insert(missing, (key, value)).expect("the table is not full")
            }
        };
        self.model.insert(key.to_vec(), (id, value.to_vec()));
    }

    fn remove(&mut self, key: &[u8]) {
        let found = self.table.find(key).ok().map(|(found, _)| found);
        assert_eq!(found.map(|found| found.id), self.model.remove(key).map(|(id, _)| id));
        let Some(found) = found else { return };
        self.table.remove(found, |table, Renumbered { from, to }| {
            assert!(to < from, "an id only decreases");
            let (id, _) = self.model.get_mut(table.key(to)).expect("a key of the model");
            assert_eq!(std::mem::replace(id, to), from);
        });
    }

    fn check(&self) {
        let Self { table, model } = self;
        let stored = table.iter().map(|(id, (key, value))| (key.to_vec(), (id, value.to_vec())));
        assert!(stored.collect::<BTreeMap<_, _>>() == *model && table.len() == model.len());
        assert!(model.iter().all(|(key, (_, value))| table.get(key) == Some(value)));
        assert_eq!(table.page_bytes, table.pages.iter().map(Page::memory).sum::<usize>());
        assert!(table.places() <= table.len() * CELLS_PER_ELEMENT_MAX + 2 * CELLS, "the table is sparse");
        let Some((last, earlier)) = table.pages.split_last() else { return };
        assert!(!last.is_empty() && table.open_pages.len() <= 3 * table.pages.len());
        for (number, page) in earlier.iter().enumerate() {
            let listed = table.open_pages.iter().filter(|open| **open as usize == number).count();
            assert_eq!(listed, usize::from(page.free_cell().is_some()), "page {number}");
        }
    }
}

/// Returns the key with `number`. The first is empty, and some are as long as a record allows, or longer.
fn key(number: usize) -> Vec<u8> {
    let width = [INLINE_MAX, INLINE_MAX + 1].get(number % 23).copied().unwrap_or(number % 12);
    if number == 0 { Vec::new() } else { format!("{number:0width$}").into_bytes() }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 1 } else { 32 }, ..Default::default() })]
    #[test]
    fn table_behaves_like_a_map(
        seed: u64, keys in prop_oneof![1usize..20, 20usize..300, 300usize..6000],
        removal_percents in proptest::collection::vec(prop_oneof![Just(0), Just(100), 0u32..100], 1..6)
    ) {
        let mut rng = TestRng::from_seed(RngAlgorithm::ChaCha, [seed.to_le_bytes(); 4].as_flattened());
        let mut compared = Compared::new(seed);
        for removal_percent in removal_percents {
            for step in 0..2 * keys {
                let key = key(rng.random_range(0..keys));
                if rng.random_range(0..100) < removal_percent {
                    compared.remove(&key);
                } else {
                    let len = [0, 1, 20, 20, INLINE_MAX, INLINE_MAX + 1, 300, 300][rng.random_range(0..8)];
                    compared.set(&key, &vec![step as u8; len]);
                }
            }
            compared.check();
            compared.table = compared.table.clone();
        }
        compared.check();
    }
}

#[test]
fn a_table_gives_its_memory_back_in_whichever_order_it_is_emptied() {
    const COUNT: usize = 30_000;
    let orders: [fn(usize) -> usize; 3] = [|step| step, |step| COUNT - 1 - step, |step| step * 7919 % COUNT];
    let key = |number: usize| format!("{number:016}").into_bytes();
    for order in orders {
        let mut compared = Compared::new(7);
        (0..COUNT).for_each(|number| compared.set(&key(number), b""));
        assert!(compared.table.memory() < COUNT * (16 + 20), "{} bytes", compared.table.memory());
        for step in 0..COUNT {
            compared.remove(&key(order(step)));
            let (memory, len) = (compared.table.memory(), compared.table.len());
            assert!(memory < 1024 + len * 96, "{memory} bytes for {len} elements");
            if step % 5000 == 0 {
                compared.check();
            }
        }
        assert!(compared.table.pages.is_empty());
    }
}

#[test]
fn a_table_that_is_used_as_a_queue_does_not_grow() {
    let mut compared = Compared::new(7);
    for number in 0..20_000 {
        compared.set(&key(number + 1000), b"value");
        compared.remove(&key(number));
    }
    compared.check();
    assert!(compared.table.places() <= 1001);
}
