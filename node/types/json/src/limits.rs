//! The limits on documents, paths and replies. Unit tests have lower ones, so that they reach them quickly.

use capstan_node_datatype::resp::Error;

/// The maximum number of containers that enclose one another. Redis loads no deeper document.
pub(crate) const DEPTH_MAX: usize = 127;
/// The maximum packed size of a document.
pub(crate) const DOCUMENT_BYTES_MAX: usize = if cfg!(test) { 128 << 10 } else { 128 << 20 };
/// The maximum size of the changes of one command.
pub(crate) const CHANGES_BYTES_MAX: usize = 2 * DOCUMENT_BYTES_MAX;
/// The maximum size of a reply. Any document fits, because its text is at most six times its packed size.
pub(crate) const REPLY_BYTES_MAX: usize = 8 * DOCUMENT_BYTES_MAX;
/// Beyond this size, the rest of a reply is measured before it is built.
pub(crate) const UNMEASURED_REPLY_BYTES_MAX: usize = REPLY_BYTES_MAX / 32;
pub(crate) const PATH_BYTES_MAX: usize = 1 << 20;
/// The maximum number of filters and parentheses that enclose one another.
pub(crate) const FILTER_DEPTH_MAX: usize = 32;
pub(crate) const MATCHES_MAX: usize = if cfg!(test) { 1 << 12 } else { 1 << 22 };
/// The steps that the paths of a command may take in any document. A step is about one visit of a value.
pub(crate) const STEPS_BASE: usize = if cfg!(test) { 1 << 17 } else { 1 << 22 };
/// The further steps for each byte of the packed document.
pub(crate) const STEPS_PER_BYTE: usize = 16;
/// The maximum number of times that one command gives an array element a new index. A path that matches one
/// long array many times takes quadratic time, and this many take a few seconds.
pub(crate) const SHIFTS_MAX: u64 = if cfg!(test) { 1 << 18 } else { 1 << 36 };
/// The maximum size of a compiled regular expression, as in Redis.
pub(crate) const REGEX_BYTES_MAX: usize = 10 << 20;

/// A limit that a command would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exceeded {
    Depth,
    DocumentSize,
    /// The node's `maxmemory`.
    Memory,
    ChangesSize,
    ReplySize,
    PathSize,
    Matches,
    Steps,
    Shifts,
    RegexSize,
}

impl From<Exceeded> for Error {
    fn from(limit: Exceeded) -> Self {
        let mib = |bytes: usize| bytes.div_ceil(1 << 20);
        Self::err(match limit {
            Exceeded::Depth => {
                format!("recursion limit exceeded: a JSON document has at most {DEPTH_MAX} levels of nesting")
            }
            Exceeded::DocumentSize => format!(
                "the JSON document would exceed {} MiB; spread it over several keys",
                mib(DOCUMENT_BYTES_MAX)
            ),
            Exceeded::Memory => return Self::OutOfMemory,
            Exceeded::ChangesSize => format!(
                "the changes of this command would exceed {} MiB; use a path with fewer matches",
                mib(CHANGES_BYTES_MAX)
            ),
            Exceeded::ReplySize => format!(
                "the reply would exceed {} MiB; ask for fewer values or less indentation",
                mib(REPLY_BYTES_MAX)
            ),
            Exceeded::PathSize => format!(
                "the path is longer than {} MiB or nests more than {FILTER_DEPTH_MAX} filters; simplify it",
                mib(PATH_BYTES_MAX)
            ),
            Exceeded::Matches => format!("the path matches more than {MATCHES_MAX} values; narrow it"),
            Exceeded::Steps => {
                "the path takes too many steps; use fewer recursive descents, unions or filters".to_owned()
            }
            Exceeded::Shifts => {
                "the command would shift too many array elements; use a path with fewer matches".to_owned()
            }
            Exceeded::RegexSize => format!(
                "the compiled regular expression would exceed {} MiB; use fewer repetitions",
                mib(REGEX_BYTES_MAX)
            ),
        })
    }
}
