//! Resident bytes per element of collections of several sizes and contents, and per small string, on
//! standalone servers.

use super::{Options, Plan};
use crate::admin::Admin;
use crate::commands::Keys;
use crate::page::count;
use crate::report::{Row, Topic};
use crate::scenarios::{VALUE_BYTES, send};
use crate::servers::Server;
use capstan_jepsen::resp::encode_command;
use std::io;

const UNIT: &str = "resident bytes per element";
const ELEMENTS: Topic = ("elements", "Resident bytes per element");
const INTEGERS: Topic =
    ("integers", "Resident bytes per element, with integers of seven digits as members or values");
const LENGTHS: Topic =
    ("lengths", "Resident bytes per element, with short and long fields, members and values");
/// The size of the collections that are measured with other contents too.
const SMALL_SIZE: u64 = 100;
/// Small collections of tiny elements get this multiple of the elements, so that they fill several MiB too.
const TINY_ELEMENTS_FACTOR: u64 = 2;
const SHORT_BYTES: u16 = 6;
const LONG_BYTES: u16 = 100;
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
}

/// The contents of one measurement.
#[derive(Clone, Copy)]
struct Shape {
    collection: Collection,
    /// Number of elements per key.
    size: u64,
    /// Number of elements of all keys.
    elements: u64,
    member_bytes: u16,
    value_bytes: u16,
    /// Whether members and values are integers, which servers store in fewer bytes. Fields never are.
    has_integers: bool,
}

impl Shape {
    fn new(collection: Collection, size: u64, options: &Options) -> Self {
        let Options { elements, member_bytes, .. } = *options;
        let value_bytes = options.value_bytes.unwrap_or(ELEMENT_VALUE_BYTES);
        Self {
            collection,
            size: size.min(elements),
            elements,
            member_bytes,
            value_bytes,
            has_integers: false,
        }
    }

    /// Returns the arguments that add the element `index` of a key. Scores are integers below a million, in
    /// no order.
    fn element(self, index: u64) -> Vec<String> {
        let text =
            |letter: char, bytes: u16| format!("{letter}{index:0digits$x}", digits = usize::from(bytes) - 1);
        let content =
            |letter, bytes| if self.has_integers { integer(index).to_string() } else { text(letter, bytes) };
        let (member, value) = (|| content('m', self.member_bytes), || content('v', self.value_bytes));
        match self.collection {
            Collection::Hash => vec![text('m', self.member_bytes), value()],
            Collection::Set => vec![member()],
            Collection::SortedSet => vec![(index * 618_041 % 1_000_000).to_string(), member()],
            Collection::List => vec![value()],
        }
    }

    /// Adds the elements. The last key may be smaller.
    fn fill(self, server: &Server) -> io::Result<()> {
        let ([_, adding, counting], size) = (self.collection.words(), self.size);
        let (mut admin, mut pipeline, mut commands) = (server.admin()?, Vec::new(), 0);
        let keys = self.elements.div_ceil(size);
        for key in 0..keys {
            let length = size.min(self.elements - key * size);
            for first in (0..length).step_by(BATCH_ELEMENTS as usize) {
                let mut words = vec![adding.to_owned(), format!("key:{key}")];
                let batch = first..length.min(first + BATCH_ELEMENTS);
                words.extend(batch.flat_map(|index| self.element(index)));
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

/// Returns another integer for each index, in no order. The first nine million have seven digits.
fn integer(index: u64) -> u64 {
    const RANGE: u64 = 9_000_000;
    1_000_000 + index / RANGE * RANGE + index % RANGE * 5_562_307 % RANGE
}

/// Sends a pipeline of `commands`, and fails if a reply is an error.
pub(super) fn exchange(admin: &mut Admin, pipeline: &[u8], commands: usize) -> io::Result<()> {
    admin.0.send(pipeline)?;
    for _ in 0..commands {
        let reply = admin.0.value()?;
        if reply.error().is_some() {
            return Err(io::Error::other(format!("adding data gave {reply:?}")));
        }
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

/// Returns the shapes with integers: sets of every size, and the other collections when they are small.
fn with_integers(options: &Options) -> impl Iterator<Item = Shape> {
    let sets = sizes(options).into_iter().map(|size| (Collection::Set, size));
    let others = [Collection::Hash, Collection::SortedSet, Collection::List].map(|other| (other, SMALL_SIZE));
    sets.chain(others).map(|(collection, size)| {
        let factor = if size < options.elements { TINY_ELEMENTS_FACTOR } else { 1 };
        Shape {
            elements: factor * options.elements,
            has_integers: true,
            ..Shape::new(collection, size, options)
        }
    })
}

/// Returns the shapes of small collections with short and with long elements.
fn with_other_lengths(options: &Options) -> impl Iterator<Item = Shape> {
    let lengths =
        [(SHORT_BYTES, TINY_ELEMENTS_FACTOR * options.elements), (LONG_BYTES, options.elements.div_ceil(2))];
    Collection::ALL.into_iter().flat_map(move |collection| {
        lengths.map(|(bytes, elements)| {
            let shape = Shape::new(collection, SMALL_SIZE.min(elements), options);
            Shape { elements, member_bytes: bytes, value_bytes: bytes, ..shape }
        })
    })
}

pub(super) fn run(plan: &Plan<'_>) -> io::Result<Vec<Row>> {
    let (options, mut rows) = (plan.options, Vec::new());
    let mut measure = |names, (topic, bound), elements, fill: &dyn Fn(&Server) -> io::Result<()>| {
        let per_element = |servers: &[&Server]| Ok([plan.growth(servers, elements, fill)?]);
        rows.extend(plan.rows([names], topic, UNIT, bound, || plan.standalone(), per_element)?);
        io::Result::Ok(())
    };
    // The name and the label of a row.
    let names = |shape: Shape, ending: &str| {
        let plural = shape.collection.words()[0];
        (format!("{plural} of {}{ending}", shape.size), format!("{plural} of {}{ending}", count(shape.size)))
    };
    for collection in Collection::ALL {
        for shape in sizes(options).into_iter().map(|size| Shape::new(collection, size, options)) {
            let is_compact = shape.size >= LARGE_ELEMENTS && collection != Collection::List;
            let bound = if is_compact { COMPACT_BOUND } else { 1.0 };
            let names = (names(shape, " elements").0, names(shape, "").1);
            measure(names, (ELEMENTS, Some(bound)), shape.elements, &|server| shape.fill(server))?;
        }
    }
    let value_bytes = options.value_bytes.map_or(VALUE_BYTES, usize::from);
    for (suffix, writing) in [("", "SET <key> <value>"), (" with expiry", "SET <key> <value> EX 100000")] {
        let fill = |server: &Server| send(server, writing, Keys::Sequence(0), value_bytes, options.elements);
        let name = format!("strings of {value_bytes} bytes{suffix}");
        measure((name.clone(), name), (ELEMENTS, Some(COMPACT_BOUND)), options.elements, &fill)?;
    }
    for shape in with_integers(options) {
        let bound = matches!(shape.collection, Collection::List | Collection::SortedSet).then_some(1.0);
        measure(names(shape, " integers"), (INTEGERS, bound), shape.elements, &|server| shape.fill(server))?;
    }
    for shape in with_other_lengths(options) {
        let names = names(shape, &format!(", each {} bytes", shape.member_bytes));
        measure(names, (LENGTHS, None), shape.elements, &|server| shape.fill(server))?;
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_have_the_requested_lengths() {
        let options = Options { member_bytes: 4, value_bytes: Some(6), ..Options::default() };
        assert_eq!(Shape::new(Collection::Hash, 100, &options).element(255), ["m0ff", "v000ff"]);
    }

    #[test]
    fn integers_differ_and_have_seven_digits() {
        let integers = std::collections::BTreeSet::from_iter((0..20_000).map(integer));
        assert_eq!(integers.len(), 20_000);
        assert!(integers.iter().all(|integer| (1_000_000..10_000_000).contains(integer)));
        assert_eq!(integer(9_000_000), 10_000_000);
    }

    #[test]
    fn hashes_with_integers_keep_their_fields() {
        let options = Options { member_bytes: 4, ..Options::default() };
        let first_elements = Vec::from_iter(with_integers(&options).map(|shape| shape.element(0).join(" ")));
        assert_eq!(first_elements[2..], ["1000000", "m000 1000000", "0 1000000", "1000000"]);
    }

    #[test]
    fn no_key_is_larger_than_the_total() {
        assert_eq!(sizes(&Options::default()), [100, 400, 1_000_000]);
        assert_eq!(sizes(&Options { elements: 300, ..Options::default() }), [100, 300]);
    }
}
