//! Records the writes to the moving slots, and decides which of them their next server may lack. Pure.
//!
//! Each key is a list of numbers that are unique per write, so a lost, duplicated or resurrected write is
//! visible. A new server must have exactly the state after some write. It may lack later writes only if they
//! are the last ones of a primary that suffered the fault (docs/start/guarantees.md). A migration loses none (I9).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The lists by key. An empty list is equivalent to a missing key.
pub(super) type Lists = BTreeMap<String, Vec<u64>>;

/// A write to a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListOp {
    /// Appends the write's number.
    Push,
    Delete,
}

#[derive(Debug)]
struct Write {
    key: String,
    before: Option<Vec<u64>>,
    by: String,
    at_ms: u64,
    acknowledged: bool,
}

/// The writes that a failover may lose.
#[derive(Debug)]
pub(super) struct AtRisk {
    /// The process that executed the writes.
    pub(super) by: String,
    /// Acknowledged writes are at risk only if they were executed in this time range.
    pub(super) within_ms: RangeInclusive<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Book {
    lists: Lists,
    /// The writes by number.
    writes: BTreeMap<u64, Write>,
    /// The process that serves the slots.
    pub(super) server: String,
    pub(super) at_risk: Option<AtRisk>,
    pub(super) acknowledged: u64,
    /// Number of acknowledged writes that were lost.
    pub(super) lost: u64,
}

impl Book {
    pub(super) fn has(&self, key: &str) -> bool {
        self.lists.contains_key(key)
    }

    /// The server has executed a write; says what it must have answered.
    pub(super) fn wrote(&mut self, number: u64, key: &str, deed: ListOp, at_ms: u64) -> usize {
        let before = self.lists.get(key).cloned();
        let write =
            Write { key: key.to_owned(), before, by: self.server.clone(), at_ms, acknowledged: false };
        self.writes.insert(number, write);
        match deed {
            ListOp::Delete => self.lists.remove(key).iter().count(),
            ListOp::Push => {
                let list = self.lists.entry(key.to_owned()).or_default();
                list.push(number);
                list.len()
            }
        }
    }

    /// A client was told of a write.
    pub(super) fn acknowledge(&mut self, number: u64) -> Result<(), String> {
        let write = self.writes.get_mut(&number);
        write
            .ok_or_else(|| format!("reply-under-lease: write {number} is acknowledged when it is gone"))?
            .acknowledged = true;
        self.acknowledged += 1;
        Ok(())
    }

    /// This process serves from now on, and has these lists.
    pub(super) fn serves(&mut self, server: &str, found: &Lists) -> Result<(), String> {
        server.clone_into(&mut self.server);
        let differs = |key: &&String| self.lists.get(*key) != found.get(*key);
        let Some(key) = self.lists.keys().chain(found.keys()).find(differs) else { return Ok(()) };
        let wrong = format!("I9: {server} has {key} as {:?}, not {:?}", found.get(key), self.lists.get(key));
        while self.lists != *found {
            let Some((number, write)) = self.writes.pop_last() else { return Err(wrong) };
            let at_risk = self.at_risk.as_ref().filter(|risk| risk.by == write.by && risk.by != server);
            if !at_risk.is_some_and(|risk| !write.acknowledged || risk.within_ms.contains(&write.at_ms)) {
                return Err(format!("{wrong}, and write {number} may not be lost: {write:?}"));
            }
            self.lost += u64::from(write.acknowledged);
            match write.before {
                Some(list) => self.lists.insert(write.key, list),
                None => self.lists.remove(&write.key),
            };
        }
        Ok(())
    }
}

#[test]
fn only_a_failed_primarys_last_writes_may_be_lost_and_are_counted() {
    let lost = |struck: &str, found: &[u64]| {
        let at_risk = Some(AtRisk { by: struck.to_owned(), within_ms: 20..=30 });
        let mut book = Book { server: "old".to_owned(), at_risk, ..Book::default() };
        for number in 0..4 {
            book.wrote(number, "list", ListOp::Push, 10 * number);
            book.acknowledge(number).expect("it is there");
        }
        book.serves("new", &Lists::from([("list".to_owned(), found.to_vec())])).ok().map(|()| book.lost)
    };
    assert_eq!(lost("another", &[0, 1, 2, 3]), Some(0));
    assert_eq!(lost("another", &[0, 1, 2]), None);
    assert_eq!(lost("old", &[0, 1]), Some(2));
    assert_eq!(lost("old", &[0]), None, "too long before the blow");
    assert_eq!(lost("old", &[0, 1, 3]), None, "a hole");
    assert_eq!(lost("old", &[0, 1, 2, 3, 3]), None, "doubled");
}
