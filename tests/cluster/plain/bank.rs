//! A workload whose sum is constant: transfers between keys, slots and databases. Also the check of a copy of it.

use capstan_node_store::hash::Hasher;
use capstan_node_store::object::Value;
use capstan_node_store::rdb::file::{self, RdbItem};
use capstan_tests::ports::local;
use capstan_tests::talk::Talk;
use capstan_tests::wire::Wire;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::BTreeMap;

/// The databases with money. They are swapped with each other.
const DATABASES: u8 = 4;
/// The database that is flushed all the time.
const CACHE: u8 = 7;
/// The number of accounts, of lists of coins, and of purses in each database at the start.
const HOLDERS: u32 = 16;
const BALANCE: i64 = 100;
const COINS: i64 = 5;
/// The number of pages in each database. They never change, and name the database in which they began.
const PAGES: usize = 1000;
const TOTAL: i64 = DATABASES as i64 * HOLDERS as i64 * (2 * BALANCE + COINS);

/// Creates the money and the pages.
pub(super) fn open(primary: u16) {
    let mut talk = Talk::to(primary);
    for db in 0..DATABASES {
        assert_eq!(talk.ask(&format!("SELECT {db}")), "+OK");
        let pages = String::from_iter((0..PAGES).map(|page| format!(" page-{page} {db}")));
        assert_eq!(talk.ask(&format!("MSET{pages}")), "+OK");
        for holder in 0..HOLDERS {
            assert_eq!(
                talk.ask(&format!("MSET account-{holder} {BALANCE} purse-{db}-{holder} {BALANCE}")),
                "+OK"
            );
            let coins = " coin".repeat(COINS as usize);
            assert_eq!(talk.ask(&format!("RPUSH coins-{holder}{coins}")), format!(":{COINS}"));
        }
    }
}

/// Returns the commands of a random step that keeps the sum.
fn step(random: &mut SmallRng) -> Vec<String> {
    let [db, other_db] = [(); 2].map(|()| random.random_range(0..DATABASES));
    let [from, to] = [(); 2].map(|()| random.random_range(0..HOLDERS));
    let amount = random.random_range(1..50);
    let commands = match random.random_range(0..20) {
        0 => format!("SWAPDB {db} {other_db}"),
        1 => format!("SELECT {CACHE}; SET cached-{from} 1; FLUSHDB"),
        2..6 => format!(
            "MULTI; DECRBY account-{from} {amount}; SELECT {other_db}; INCRBY account-{to} {amount}; EXEC"
        ),
        6..9 => format!(
            "EVAL \"redis.call('DECRBY', 'account-{from}', {amount}) redis.call('INCRBY', 'account-{to}', {amount})\" 0"
        ),
        9..12 if db != other_db => format!("MOVE purse-{}-{from} {other_db}", amount % DATABASES),
        12..15 => format!("RENAMENX purse-{}-{from} purse-{other_db}-{to}", amount % DATABASES),
        15 => format!("BLMOVE coins-{from} coins-{to} LEFT RIGHT 0.01"),
        _ => format!("LMOVE coins-{from} coins-{to} LEFT RIGHT"),
    };
    format!("SELECT {db}; {commands}").split("; ").map(str::to_owned).collect()
}

/// A client that transfers money on whichever node accepts its writes.
pub(super) struct Teller {
    pub(super) random: SmallRng,
    pub(super) wire: Option<Wire>,
}

impl Teller {
    /// Runs one step, and returns whether it succeeded. After a failure, the next step tries one of `nodes`.
    pub(super) fn transfer(&mut self, nodes: &[u16]) -> bool {
        let port = nodes[self.random.random_range(0..nodes.len())];
        let Some(mut wire) = self.wire.take().or_else(|| Wire::connect(local(port)).ok()) else {
            return false;
        };
        let is_fine = |reply: String| !reply.starts_with('-') || reply == "-ERR no such key";
        let has_run = step(&mut self.random).iter().all(|command| wire.tell(command).is_ok_and(is_fine));
        self.wire = has_run.then_some(wire);
        has_run
    }
}

/// Asserts that an RDB file has all money, and the pages of each database together.
#[track_caller]
pub(super) fn audit(dump: &[u8], what: &str) {
    let (mut sum, mut pages) = (0, BTreeMap::new());
    let read = file::read(dump, &Hasher::seeded(1), |item| {
        let RdbItem::Key(entry) = item else { panic!("{what}: {item:?}") };
        match Value::of(&entry) {
            _ if entry.db() >= DATABASES => {}
            Value::List(coins) => sum += coins.len() as i64,
            Value::Text(home) if entry.key().starts_with(b"page-") => {
                *pages.entry((entry.db(), home.to_vec())).or_insert(0) += 1;
            }
            Value::Text(balance) => sum += String::from_utf8_lossy(balance).parse::<i64>().expect("a number"),
            _ => panic!("{what}: {entry:?}"),
        }
    });
    assert_eq!(read, Ok(dump.len()), "{what}");
    assert_eq!(sum, TOTAL, "{what}");
    assert_eq!(Vec::from_iter(pages.values().copied()), [PAGES; DATABASES as usize], "{what}: {pages:?}");
}
