//! Parses and rewrites a configuration file in any supported format.
//!
//! Pure. The caller reads the file, follows its `include` lines, and writes it back.

use super::{Config, Row, lists, redis_conf, toml};
use std::fmt;
use std::path::Path;

/// The byte order mark of UTF-8.
pub(super) const BOM: &[u8] = b"\xEF\xBB\xBF";

/// The format of a configuration file: its syntax and the names that it uses for settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Format {
    /// TOML with `name = value` at the top level.
    #[default]
    Toml,
    /// TOML with Ferrite's tables, such as `[server]` and `[cluster]`.
    Ferrite,
    /// The directives of a redis.conf.
    Redis,
}

/// A location in a configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The file name as shown in messages.
    pub file: String,
    /// The line number, starting at 1.
    pub line: usize,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, line {}", self.file, self.line)
    }
}

impl Place {
    /// Creates an error at this location.
    #[must_use]
    pub fn error(&self, why: impl ToString) -> FileError {
        FileError { place: self.clone(), why: why.to_string() }
    }
}

/// An error in a configuration file. The message never quotes a value, which may be a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {why}")]
pub struct FileError {
    pub place: Place,
    pub why: String,
}

/// One directive or key of a configuration file. It has no `Debug`, because the value may be a password.
#[derive(Clone)]
pub struct Entry {
    /// The name of the setting, in lower case.
    pub name: String,
    /// The name as written in the file.
    pub written: String,
    /// The value, without quotes.
    pub value: String,
    pub place: Place,
}

impl Entry {
    /// Creates an error about this entry.
    #[must_use]
    pub fn error(&self, why: impl fmt::Display) -> FileError {
        self.place.error(format!("'{}': {why}", self.written))
    }
}

/// A parsed configuration file.
#[derive(Clone, Default)]
pub struct Contents {
    /// The file name as shown in messages.
    pub name: String,
    pub format: Format,
    /// The entries in file order, including `include` lines.
    pub entries: Vec<Entry>,
    /// The keys of a Ferrite configuration that are ignored because no setting corresponds to them. Each has
    /// a reason for the warning, which may be empty.
    pub ignored: Vec<(String, &'static str)>,
}

/// Parses a configuration file. Unless the name ends in `.toml`, the first line that is not a comment
/// determines the format, because a TOML file may have any name.
pub fn parse(path: &Path, bytes: &[u8]) -> Result<Contents, FileError> {
    let file = path.display().to_string();
    let is_named = |extension: &str| path.extension().is_some_and(|own| own.eq_ignore_ascii_case(extension));
    let is_toml = match redis_conf::first_statement(bytes) {
        _ if is_named("toml") => true,
        Some(line) => looks_like_toml(line),
        None => !is_named("conf"),
    };
    if is_toml { parse_toml(&file, bytes) } else { parse_directives(&file, bytes) }
}

pub(super) fn parse_toml(file: &str, bytes: &[u8]) -> Result<Contents, FileError> {
    check_encoding(file, bytes)?;
    toml::parse(file, bytes)
}

/// Parses a redis.conf, or a file included by one.
pub fn parse_directives(file: &str, bytes: &[u8]) -> Result<Contents, FileError> {
    check_encoding(file, bytes)?;
    let entries = redis_conf::parse(file, bytes)?;
    Ok(Contents { name: file.to_owned(), format: Format::Redis, entries, ignored: Vec::new() })
}

/// Returns whether the line starts with `[`, or with a single word followed by `=`.
fn looks_like_toml(line: &[u8]) -> bool {
    let is_key = |key: &[u8]| !key.trim_ascii().iter().any(u8::is_ascii_whitespace);
    line.starts_with(b"[") || line.iter().position(|byte| *byte == b'=').is_some_and(|at| is_key(&line[..at]))
}

fn check_encoding(file: &str, bytes: &[u8]) -> Result<(), FileError> {
    let Some(at) = memchr::memchr(0, bytes) else { return Ok(()) };
    let place = Place { file: file.to_owned(), line: line_of(bytes, at) };
    Err(place.error("the file has a zero byte, as UTF-16 text does: save it as UTF-8"))
}

/// Returns the number of the line that contains byte `offset`, starting at 1.
pub(super) fn line_of(bytes: &[u8], offset: usize) -> usize {
    1 + bytes.iter().take(offset).filter(|byte| **byte == b'\n').count()
}

impl Config {
    /// Returns `old`, the contents of the node's configuration file, with the values of `settings` written
    /// into it. Preserves the format, comments and line endings.
    pub fn rewritten(&self, old: &[u8], settings: &[(&'static Row, String)]) -> Result<Vec<u8>, String> {
        let origin = self.book.lock().origin.clone();
        let changes_list = settings.iter().any(|(row, _)| lists::is_list(row.name));
        if let Some(place) = origin.included_list.filter(|_| changes_list) {
            return Err(format!(
                "{place} defines a user, and an included file is not rewritten: move the users to the main file \
                 or to an aclfile"
            ));
        }
        let file = self.file().map(|path| path.display().to_string()).unwrap_or_default();
        let new = check_encoding(&file, old).and_then(|()| match origin.format {
            Format::Redis => Ok(redis_conf::rewritten(old, settings)),
            Format::Toml | Format::Ferrite => toml::rewritten(&file, old, settings),
        });
        new.map_err(|error| error.to_string())
    }
}
