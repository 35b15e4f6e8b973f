//! The shards of a cluster at the start of a workload: their slots, and the keys counted in them. Pure.
//!
//! Here a shard is the set of slots that one primary serves, which is all that a client can see. These
//! workloads do not move slots, so a shard keeps its slots across failovers.

use capstan_proto::slot::Slot;

pub(crate) struct Shard {
    /// The shard's slots in ascending order.
    pub(crate) slots: Vec<Slot>,
    /// The shard's keys, as indexes into the list of all keys.
    pub(crate) keys: Vec<usize>,
}

/// Groups the slots by their primary, and returns the shards in the order of their first slots.
pub(crate) fn of<'a>(primary_of: impl Fn(Slot) -> Option<&'a str>) -> Vec<Shard> {
    let mut shards: Vec<Shard> = Vec::new();
    for slot in Slot::all().filter(|slot| primary_of(*slot).is_some()) {
        match shards.iter_mut().find(|shard| primary_of(shard.slots[0]) == primary_of(slot)) {
            Some(shard) => shard.slots.push(slot),
            None => shards.push(Shard { slots: vec![slot], keys: Vec::new() }),
        }
    }
    shards
}

/// Names at least `count` keys, the same number in each shard.
pub(crate) fn name_keys(shards: &mut [Shard], run: &str, count: usize) -> Vec<String> {
    let each = count.div_ceil(shards.len().max(1));
    let mut names = Vec::with_capacity(each * shards.len());
    let mut n = 0u64;
    while shards.iter().any(|shard| shard.keys.len() < each) {
        let name = format!("increments:{run}:{n}");
        n += 1;
        let slot = Slot::of_key(name.as_bytes());
        let owner = shards.iter_mut().find(|shard| shard.slots.binary_search(&slot).is_ok());
        if let Some(shard) = owner.filter(|shard| shard.keys.len() < each) {
            shard.keys.push(names.len());
            names.push(name);
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_grouped_by_primary_and_each_shard_gets_equally_many_keys() {
        let mut shards = of(|slot| match slot.number() {
            0..100 | 200..8000 => Some("h:1"),
            100..200 => Some("h:3"),
            8000..16000 => Some("h:2"),
            _ => None,
        });
        assert_eq!(Vec::from_iter(shards.iter().map(|shard| shard.slots.len())), [7900, 100, 8000]);
        let names = name_keys(&mut shards, "x", 10);
        assert_eq!(names.len(), 12);
        for Shard { slots, keys } in &shards {
            assert_eq!(keys.len(), 4);
            assert!(keys.iter().all(|key| slots.contains(&Slot::of_key(names[*key].as_bytes()))));
        }
    }
}
