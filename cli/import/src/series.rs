//! Reads what the DUMP payload of a time series lacks: its compaction rules, their open buckets and its source.

use crate::Result;
use crate::client::{Client, Request, check_reply};
use crate::resp::{self, Reply};
use crate::selection::Key;
use crate::values::Dump;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module::{FORM, TypeId};

/// The name of the type, in TYPE, SCAN and payloads.
pub(crate) const TYPE_NAME: &str = "TSDB-TYPE";
/// Maximum number of series that one pipeline asks about.
pub(crate) const BATCH_KEYS: usize = 512;
/// The relative difference that rounding can cause between two servers' results for an open bucket.
const ROUNDING: f64 = 1e-12;
/// The same for variances, deviations and time-weighted averages, for which the servers use different formulas.
const FORMULA_ROUNDING: f64 = 1e-6;

pub(crate) fn is_series(dump: &Dump) -> bool {
    let mut input = Input::new(&dump.payload);
    input.byte() == Ok(FORM)
        && input.number().map(TypeId).is_ok_and(|id| id == TypeId::new(TYPE_NAME, id.version()))
}

/// A compaction rule, as its source reports it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rule {
    pub(crate) destination: Box<[u8]>,
    pub(crate) bucket_ms: i64,
    /// In lower case.
    pub(crate) aggregator: String,
    pub(crate) alignment_ms: i64,
}

impl Rule {
    fn parse(reply: &Reply) -> Option<Self> {
        let [destination, Reply::Integer(bucket_ms), aggregator, rest @ ..] = reply.items() else {
            return None;
        };
        Some(Self {
            destination: destination.bytes().into(),
            bucket_ms: *bucket_ms,
            aggregator: aggregator.text().to_ascii_lowercase(),
            alignment_ms: if let [Reply::Integer(ms), ..] = rest { *ms } else { 0 },
        })
    }

    /// Returns whether two servers agree on the open bucket, given their `latest` samples of the destination.
    pub(crate) fn has_same_bucket(&self, latest: [Option<Sample>; 2]) -> bool {
        let [Some(a), Some(b)] = latest else { return latest[0] == latest[1] };
        let (x, y) = (a.value(), b.value());
        let size = x.abs().max(y.abs());
        let tolerance = match ["std", "var", "twa"].iter().any(|name| self.aggregator.starts_with(name)) {
            true => FORMULA_ROUNDING * size.max(1.0),
            false => ROUNDING * size,
        };
        a == b || a.time == b.time && size.is_finite() && (x - y).abs() <= tolerance
    }
}

/// The parts of a reply to TS.INFO that concern rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Info {
    /// The series of which this one is a compaction.
    pub(crate) source: Option<Box<[u8]>>,
    /// Sorted by destination.
    pub(crate) rules: Vec<Rule>,
    /// The two arguments of IGNORE, unless both are 0.
    pub(crate) ignore: Option<[String; 2]>,
}

impl Info {
    fn parse(reply: &Reply) -> Self {
        let fields = reply.items().as_chunks::<2>().0;
        let field = |name: &str| {
            fields
                .iter()
                .find(|[key, _]| key.bytes() == name.as_bytes())
                .map_or(&Reply::Nil, |[_, value]| value)
        };
        let mut rules = Vec::from_iter(field("rules").items().iter().filter_map(Rule::parse));
        rules.sort_unstable();
        let ignore = ["ignoreMaxTimeDiff", "ignoreMaxValDiff"].map(|name| match field(name) {
            Reply::Integer(number) => number.to_string(),
            other => other.text(),
        });
        let ignores = ignore.iter().any(|limit| limit.parse::<f64>().is_ok_and(|limit| limit != 0.0));
        let source = if let Reply::Text(name) = field("sourceKey") { Some(name[..].into()) } else { None };
        Self { source, rules, ignore: ignores.then_some(ignore) }
    }
}

/// A sample. Two samples are equal if their values have the same bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) time: i64,
    bits: u64,
}

impl Sample {
    pub(crate) fn new(time: i64, value: f64) -> Self {
        // Servers differ in whether they print the sign of a NaN.
        Self { time, bits: if value.is_nan() { f64::NAN } else { value }.to_bits() }
    }

    pub(crate) fn parse(reply: &Reply) -> Option<Self> {
        let [Reply::Integer(time), value] = reply.items() else { return None };
        Some(Self::new(*time, resp::number(value.bytes())?))
    }

    fn value(self) -> f64 {
        f64::from_bits(self.bits)
    }

    /// Returns whether TS.ADD accepts the value. An overflow can leave an infinite one in a series.
    pub(crate) fn can_be_added(&self) -> bool {
        !self.value().is_infinite()
    }

    /// Returns the time and the value as arguments of TS.ADD.
    pub(crate) fn arguments(self) -> [String; 2] {
        [self.time.to_string(), format!("{:e}", self.value())]
    }
}

/// Returns the request for the command `name` on `key`, with further `arguments`.
pub(crate) fn request(name: &str, key: &Key, arguments: &[&[u8]]) -> Request {
    Request::new(key.db, &key.name, resp::encode(&[&[name.as_bytes(), &key.name], arguments].concat()))
}

/// Sends `requests` for the reading command `name`. A reply is `None` if its key is missing or no series.
pub(crate) async fn read(
    client: &mut Client,
    name: &str,
    requests: Vec<Request>,
) -> Result<Vec<Option<Reply>>> {
    let label = format!("the {}", client.endpoint.name);
    let check = |reply| match reply {
        Reply::Error(why) if why.contains("WRONGTYPE") || why.contains("key does not exist") => Ok(None),
        reply => check_reply(reply, name, &label).map(Some),
    };
    client.run(requests).await?.into_iter().map(check).collect()
}

/// Returns the rules and the source of each of `keys`, or `None` for a key that is no series.
pub(crate) async fn infos(client: &mut Client, keys: &[Key]) -> Result<Vec<Option<Info>>> {
    let requests = keys.iter().map(|key| request("TS.INFO", key, &[])).collect();
    Ok(read(client, "TS.INFO", requests).await?.iter().map(|reply| reply.as_ref().map(Info::parse)).collect())
}

/// Whether the last sample of a destination is the result of its rule's open bucket, if there is one.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OpenBucket {
    Included,
    Excluded,
}

/// Returns the last sample of each of `keys`.
pub(crate) async fn last_samples(
    client: &mut Client,
    keys: &[Key],
    open: OpenBucket,
) -> Result<Vec<Option<Sample>>> {
    let arguments: &[&[u8]] = match open {
        OpenBucket::Included => &[b"LATEST"],
        OpenBucket::Excluded => &[],
    };
    let requests = keys.iter().map(|key| request("TS.GET", key, arguments)).collect();
    Ok(read(client, "TS.GET", requests).await?.iter().map(|reply| Sample::parse(reply.as_ref()?)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &'static str) -> Reply {
        Reply::Text(text.into())
    }

    fn rule(aggregator: &str) -> Rule {
        Rule { destination: b"d"[..].into(), bucket_ms: 100, aggregator: aggregator.into(), alignment_ms: 7 }
    }

    #[test]
    fn info_has_the_rules_the_source_and_the_limits_of_ignore() {
        let listed = Reply::Array(vec![text("d"), Reply::Integer(100), text("STD.P"), Reply::Integer(7)]);
        let fields = [
            [text("sourceKey"), Reply::Nil],
            [text("rules"), Reply::Array(vec![listed])],
            [text("ignoreMaxTimeDiff"), Reply::Integer(0)],
            [text("ignoreMaxValDiff"), text("0.5")],
        ];
        let wanted =
            Info { source: None, rules: vec![rule("std.p")], ignore: Some(["0".into(), "0.5".into()]) };
        assert_eq!(Info::parse(&Reply::Array(fields.concat())), wanted);
        let destination = Info::parse(&Reply::Array(vec![text("sourceKey"), text("s")]));
        assert_eq!(destination, Info { source: Some(b"s"[..].into()), ..Info::default() });
    }

    #[test]
    fn a_sample_survives_its_text_bit_for_bit() {
        for value in [0.1, -0.0, 1e308, 5e-324, 102.539_999_999_999_99, -f64::NAN] {
            let sample = Sample::new(5, value);
            let [_, value] = sample.arguments();
            assert_eq!(
                Sample::parse(&Reply::Array(vec![Reply::Integer(5), Reply::Text(value.into())])),
                Some(sample)
            );
        }
    }

    #[test]
    fn open_buckets_may_differ_only_by_rounding() {
        let pair = |value| [Some(Sample::new(0, 1e9)), Some(Sample::new(0, value))];
        assert!(rule("var.s").has_same_bucket(pair(1e9 + 1.0)) && rule("sum").has_same_bucket([None; 2]));
        assert!(
            !rule("sum").has_same_bucket(pair(1e9 + 1.0))
                && !rule("sum").has_same_bucket(pair(f64::INFINITY))
        );
        assert!(!rule("sum").has_same_bucket([Some(Sample::new(0, 1.0)), None]));
    }
}
