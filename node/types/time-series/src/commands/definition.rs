//! TS.CREATE and TS.ALTER, and the options with which other commands create a series.

use crate::change::{Change, Definition};
use crate::errors::{bare_tsdb, tsdb, wrong_arity};
use crate::labels::Labels;
use crate::linked;
use crate::rdb::chunks::Encoding;
use crate::series::Series;
use crate::settings::{Policy, Settings};
use capstan_node_datatype::command::selection::Label;
use capstan_node_datatype::command::{Args, Context, IfMissing, Outcome};
use capstan_node_datatype::numbers::text::{parse_float, parse_int};
use capstan_node_datatype::resp::Error;

/// The maximum number of labels that a command may give a series.
pub(crate) const LABELS_MAX: usize = 1024;
/// The maximum size in bytes of their names and values together.
pub(crate) const LABEL_BYTES_MAX: usize = 1 << 20;

const KEYWORDS: [&str; 9] = [
    "RETENTION",
    "ENCODING",
    "COMPRESSED",
    "UNCOMPRESSED",
    "CHUNK_SIZE",
    "DUPLICATE_POLICY",
    "ON_DUPLICATE",
    "IGNORE",
    "LABELS",
];

pub(crate) fn is_keyword(word: &[u8]) -> bool {
    KEYWORDS.iter().any(|keyword| word.eq_ignore_ascii_case(keyword.as_bytes()))
}

/// Returns whether `label` has a name, and a value that a filter can express.
pub(crate) fn is_valid_label(label: Label<'_>) -> bool {
    !label.name.is_empty() && !label.value.is_empty() && !label.value.iter().any(|byte| b"(),".contains(byte))
}

/// The options of a write. As in Redis, unknown words are skipped, and the first of two equal options counts.
#[derive(Debug, Clone, Copy)]
pub(super) struct WriteOptions<'a> {
    args: Args<'a>,
    first: usize,
    /// The position of LABELS, after which all words are labels, or the number of arguments.
    end: usize,
}

impl<'a> WriteOptions<'a> {
    /// `first` is the position of the first option.
    pub(super) fn new(args: Args<'a>, first: usize) -> Self {
        let end = (first..args.len()).find(|at| args.is(*at, "LABELS")).unwrap_or(args.len());
        Self { args, first, end }
    }

    /// Returns the position after `keyword`.
    fn after(&self, keyword: &str) -> Option<usize> {
        (self.first..self.end).find(|at| self.args.is(*at, keyword)).map(|at| at + 1)
    }

    /// Returns the word after `keyword`, which is empty if the command ends there.
    pub(super) fn operand(&self, keyword: &str) -> Option<&'a [u8]> {
        self.after(keyword).map(|at| self.args.get(at).unwrap_or_default())
    }

    pub(super) fn policy(&self, keyword: &str) -> Result<Option<Policy>, Error> {
        let parse = |at| {
            let name = self.args.get(at).ok_or_else(|| tsdb("Couldn't parse DUPLICATE_POLICY"))?;
            Policy::from_name(name).ok_or_else(|| tsdb("Unknown DUPLICATE_POLICY"))
        };
        self.after(keyword).map(parse).transpose()
    }

    fn labels(&self) -> Result<Option<Labels>, Error> {
        let Some(words) = self.args.len().checked_sub(self.end + 1) else { return Ok(None) };
        let word = |index| self.args.at(self.end + 1 + index);
        let labels = (0..words / 2).map(|index| Label { name: word(2 * index), value: word(2 * index + 1) });
        let bytes = || labels.clone().map(|label| label.name.len() + label.value.len()).sum::<usize>();
        if labels.len() > LABELS_MAX || bytes() > LABEL_BYTES_MAX {
            return Err(tsdb(format_args!(
                "a series can have at most {LABELS_MAX} labels, with {LABEL_BYTES_MAX} bytes together"
            )));
        }
        if !labels.clone().all(is_valid_label) {
            return Err(tsdb("Couldn't parse LABELS"));
        }
        Ok(Some(Labels::new(labels)))
    }

    /// Returns `settings` with the given options applied.
    fn settings(&self, mut settings: Settings) -> Result<Settings, Error> {
        if let Some(word) = self.operand("RETENTION") {
            let retention = parse_int(word).ok_or_else(|| tsdb("Couldn't parse RETENTION"))?;
            settings.retention_ms =
                retention.try_into().map_err(|_| bare_tsdb("Couldn't parse RETENTION"))?;
        }
        if let Some(word) = self.operand("CHUNK_SIZE") {
            let bytes = parse_int(word).ok_or_else(|| tsdb("Couldn't parse CHUNK_SIZE"))?;
            let bytes = u32::try_from(bytes).ok().filter(|bytes| Settings::is_chunk_size(*bytes));
            settings.chunk_bytes = bytes.ok_or_else(|| {
                tsdb("CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]")
            })?;
        }
        settings.encoding = match self.after("ENCODING") {
            Some(at) if at == self.args.len() => return Err(wrong_arity(self.args)),
            Some(at) if self.args.is(at, "COMPRESSED") => Encoding::Compressed,
            Some(at) if self.args.is(at, "UNCOMPRESSED") => Encoding::Uncompressed,
            Some(_) => return Err(tsdb("unknown ENCODING parameter")),
            None if self.after("UNCOMPRESSED").is_some() => Encoding::Uncompressed,
            None => settings.encoding,
        };
        settings.policy = self.policy("DUPLICATE_POLICY")?.unwrap_or(settings.policy);
        if let Some(at) = self.after("IGNORE") {
            let limits =
                self.args.get(at).and_then(parse_int).zip(self.args.get(at + 1).and_then(parse_float));
            let (ms, difference) = limits.ok_or_else(|| tsdb("Couldn't parse IGNORE"))?;
            let ms = u64::try_from(ms).ok().filter(|_| difference >= 0.0);
            settings.ignore_ms = ms.ok_or_else(|| tsdb("IGNORE arguments cannot be negative"))?;
            settings.ignore_difference = difference;
        }
        Ok(settings)
    }

    /// Passes the change that creates a series with these options to `apply`.
    pub(super) fn create<R>(&self, apply: impl FnOnce(Change<'_>) -> R) -> Result<R, Error> {
        let (labels, settings) = (self.labels()?.unwrap_or_default(), self.settings(Settings::DEFAULT)?);
        Ok(apply(Change::Create(Definition { settings, labels: labels.encoded(), trim_before: 0 })))
    }
}

pub(super) fn create(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let key = args.key(0);
    WriteOptions::new(args, 2).create(|change| match ctx.data.peek::<Series>(key) {
        Ok(None) => ctx.data.edit::<Series, _>(key, IfMissing::Create, |edit| Ok(edit.apply(change))),
        Ok(Some(_)) | Err(Error::WrongType) => Err(tsdb("key already exists")),
        Err(other) => Err(other),
    })??;
    ctx.data.notify("ts.create", key);
    ctx.out.ok();
    Ok(())
}

pub(super) fn alter(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (key, options) = (args.key(0), WriteOptions::new(args, 2));
    let labels = options.labels()?;
    // Redis reports an invalid option before a missing key.
    options.settings(Settings::DEFAULT)?;
    let series = linked::peek(&mut ctx.data, key)?;
    let settings = Settings { encoding: series.settings.encoding, ..options.settings(series.settings)? };
    let labels = labels.unwrap_or_else(|| series.labels.clone());
    let trim_before =
        series.samples.last().map_or(0, |last| series.trim_for(settings.oldest_kept(last.time)));
    let change = Change::Alter(Definition { settings, labels: labels.encoded(), trim_before });
    let mut rules = series.rules().to_vec();
    super::rules::apply_to_source(&mut ctx.data, key, &mut rules, change)?;
    super::rules::store_states(&mut ctx.data, key, &rules)?;
    ctx.data.notify("ts.alter", key);
    ctx.out.ok();
    Ok(())
}
