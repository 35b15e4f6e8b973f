//! Resident bytes per element of collections of several sizes, and per small string, on standalone servers.

use super::{Options, Plan};
use crate::admin::Admin;
use crate::commands::Keys;
use crate::report::Row;
use crate::scenarios::{VALUE_BYTES, send};
use crate::servers::Server;
use capstan_jepsen::resp::encode_command;
use std::io;

const UNIT: &str = "resident bytes per element";
/// The default length of the values in hashes and lists.
const ELEMENT_VALUE_BYTES: u16 = 20;
/// The most elements that one command adds.
const BATCH_ELEMENTS: u64 = 100;
/// Commands are sent in pipelines of about this size.
const PIPELINE_BYTES: usize = 32 << 10;
/// The maximum ratio for strings, and for hashes, sets and sorted sets of at least [`LARGE_ELEMENTS`]. For
/// all other collections it is 1.
const COMPACT_BOUND: f64 = 0.8;
const LARGE_ELEMENTS: u64 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Collection {
    Hash,
    Set,
    SortedSet,
    List,
}

impl Collection {
    const ALL: [Self; 4] = [Self::Hash, Self::Set, Self::SortedSet, Self::List];

    /// Returns its name in the report, and the commands that add and that count elements.
    fn words(self) -> [&'static str; 3] {
        match self {
            Self::Hash => ["hashes", "HSET", "HLEN"],
            Self::Set => ["sets", "SADD", "SCARD"],
            Self::SortedSet => ["sorted sets", "ZADD", "ZCARD"],
            Self::List => ["lists", "RPUSH", "LLEN"],
        }
    }

    /// Returns the arguments that add the element `index` of a key. Members and values are not numbers, which
    /// servers store in fewer bytes. Scores are integers below a million, in no order.
    fn element(self, index: u64, options: &Options) -> Vec<String> {
        let text =
            |letter: char, bytes: u16| format!("{letter}{index:0digits$x}", digits = usize::from(bytes) - 1);
        let member = || text('m', options.member_bytes);
        let value = || text('v', options.value_bytes.unwrap_or(ELEMENT_VALUE_BYTES));
        match self {
            Self::Hash => vec![member(), value()],
            Self::Set => vec![member()],
            Self::SortedSet => vec![(index * 618_041 % 1_000_000).to_string(), member()],
            Self::List => vec![value()],
        }
    }

    /// Adds `options.elements` elements in keys of `size`. The last key may be smaller.
    fn fill(self, server: &Server, size: u64, options: &Options) -> io::Result<()> {
        let [_, adding, counting] = self.words();
        let (mut admin, mut pipeline, mut commands) = (server.admin()?, Vec::new(), 0);
        let keys = options.elements.div_ceil(size);
        for key in 0..keys {
            let length = size.min(options.elements - key * size);
            for first in (0..length).step_by(BATCH_ELEMENTS as usize) {
                let mut words = vec![adding.to_owned(), format!("key:{key}")];
                let batch = first..length.min(first + BATCH_ELEMENTS);
                words.extend(batch.flat_map(|index| self.element(index, options)));
                encode_command(&words, &mut pipeline);
                commands += 1;
                if pipeline.len() >= PIPELINE_BYTES {
                    exchange(&mut admin, &std::mem::take(&mut pipeline), std::mem::take(&mut commands))?;
                }
            }
        }
        exchange(&mut admin, &pipeline, commands)?;
        let found = (admin.keys()?, admin.call(&[counting, "key:0"])?.integer());
        if found == (keys, i64::try_from(size).ok()) {
            return Ok(());
        }
        Err(io::Error::other(format!("{} has {found:?} instead of {keys} keys of {size}", server.name)))
    }
}

/// Sends a pipeline of `commands`, and fails unless each reply is an integer.
fn exchange(admin: &mut Admin, pipeline: &[u8], commands: usize) -> io::Result<()> {
    admin.0.send(pipeline)?;
    for _ in 0..commands {
        let reply = admin.0.value()?;
        reply.integer().ok_or_else(|| io::Error::other(format!("adding elements gave {reply:?}")))?;
    }
    Ok(())
}

/// Returns the numbers of elements per key. No key is larger than the total.
fn sizes(options: &Options) -> Vec<u64> {
    let asked = if options.sizes.is_empty() { &[100, 400, u64::MAX] } else { &options.sizes[..] };
    let mut sizes: Vec<u64> = asked.iter().map(|&size| size.min(options.elements)).collect();
    sizes.dedup();
    sizes
}

pub(super) fn run(plan: &Plan<'_>) -> io::Result<Vec<Row>> {
    let (options, mut rows) = (plan.options, Vec::new());
    let mut measure = |name: String, bound, fill: &dyn Fn(&Server) -> io::Result<()>| {
        let per_element = |servers: &[&Server]| Ok([plan.growth(servers, options.elements, fill)?]);
        rows.extend(plan.rows([name], (UNIT, Some(bound)), || plan.standalone(), per_element)?);
        io::Result::Ok(())
    };
    for collection in Collection::ALL {
        for size in sizes(options) {
            let name = format!("{} of {size} elements", collection.words()[0]);
            let bound =
                if size >= LARGE_ELEMENTS && collection != Collection::List { COMPACT_BOUND } else { 1.0 };
            measure(name, bound, &|server| collection.fill(server, size, options))?;
        }
    }
    let value_bytes = options.value_bytes.map_or(VALUE_BYTES, usize::from);
    for (suffix, writing) in [("", "SET <key> <value>"), (" with expiry", "SET <key> <value> EX 100000")] {
        let fill = |server: &Server| send(server, writing, Keys::Sequence(0), value_bytes, options.elements);
        measure(format!("strings of {value_bytes} bytes{suffix}"), COMPACT_BOUND, &fill)?;
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_have_the_requested_lengths() {
        let options = Options { member_bytes: 4, value_bytes: Some(6), ..Options::default() };
        assert_eq!(Collection::Hash.element(255, &options), ["m0ff", "v000ff"]);
    }

    #[test]
    fn no_key_is_larger_than_the_total() {
        assert_eq!(sizes(&Options::default()), [100, 400, 1_000_000]);
        assert_eq!(sizes(&Options { elements: 300, ..Options::default() }), [100, 300]);
    }
}
