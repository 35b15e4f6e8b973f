//! The syntax of a redis.conf: one directive a line, its words quoted as in Redis' inline commands.
//!
//! This module does no I/O. It works on bytes, so a comment may have any encoding and survives a rewrite
//! unchanged.

use super::file::{BOM, Entry, FileError, Place};
use super::{Key, Row, lists, rows};
use capstan_node_resp::inline;
use std::fmt::Write;

/// The directive that includes other files.
pub const INCLUDE: &str = "include";

/// Splits bytes into lines, keeping their endings (LF, CRLF or CR).
fn lines(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let end = match memchr::memchr2(b'\r', b'\n', rest) {
            Some(at) if rest[at..].starts_with(b"\r\n") => at + 2,
            Some(at) => at + 1,
            None => rest.len(),
        };
        rest.split_off(..end).filter(|line| !line.is_empty())
    })
}

/// Returns the trimmed line, or `None` if it is empty or a comment. Strips a BOM from any line, because files
/// may have been concatenated.
fn statement(line: &[u8]) -> Option<&[u8]> {
    let line = line.strip_prefix(BOM).unwrap_or(line).trim_ascii();
    line.first().is_some_and(|first| *first != b'#').then_some(line)
}

/// The first line that is neither empty nor a comment.
pub(super) fn first_statement(bytes: &[u8]) -> Option<&[u8]> {
    lines(bytes).find_map(statement)
}

fn words(statement: &[u8]) -> Result<Vec<String>, &'static str> {
    let (mut spans, mut bytes) = (Vec::new(), Vec::new());
    inline::split(statement, &mut spans, &mut bytes)
        .map_err(|_| "Unbalanced quotes in configuration line")?;
    let words = spans.iter().map(|span| bytes[span.at as usize..][..span.len as usize].to_vec());
    let words: Result<_, _> = words.map(String::from_utf8).collect();
    words.map_err(|_| "the line is not UTF-8 text: save the file as UTF-8")
}

/// The directives of a file, in order.
pub(super) fn parse(file: &str, bytes: &[u8]) -> Result<Vec<Entry>, FileError> {
    let mut entries = Vec::new();
    for (line, text) in (1..).zip(lines(bytes)) {
        let Some(text) = statement(text) else { continue };
        let place = Place { file: file.to_owned(), line };
        if let [name, arguments @ ..] = &words(text).map_err(|why| place.error(why))?[..] {
            entries.push(entry(place, name, arguments)?);
        }
    }
    Ok(entries)
}

fn entry(place: Place, name: &str, arguments: &[String]) -> Result<Entry, FileError> {
    let name = name.to_ascii_lowercase();
    // The error quotes the name only up to its first invalid character. The rest may be a password, as in
    // `requirepass=secret`.
    let is_odd = |letter: char| !letter.is_ascii_alphanumeric() && !"-_.".contains(letter);
    if let Some((at, odd)) = name.char_indices().find(|(_, letter)| is_odd(*letter)) {
        let (before, odd) = (&name[..at], odd.escape_default());
        return Err(place.error(format!("'{before}{odd}' is not a directive: write `name value`")));
    }
    let value = match lists::is_list(&name) {
        true => Vec::from_iter(arguments.iter().map(|word| quoted(word))).join(" "),
        false => arguments.join(" "),
    };
    // Valkey has other names for the plain-text log format.
    let is_plain_log = name == "log-format" && ["legacy", "logfmt"].contains(&&*value.to_ascii_lowercase());
    let value = if is_plain_log { "text".to_owned() } else { value };
    let entry = Entry { written: name.clone(), name, value, place };
    // Detect a trailing comment, except on a `user` line, where '#' begins a password hash.
    let has_comment = !lists::is_list(&entry.name) && arguments.iter().skip(1).any(|it| it.starts_with('#'));
    let takes_one = entry.name == INCLUDE
        || rows::find(&entry.name).is_some_and(|row| !lists::takes_several_words(row.name));
    match arguments {
        _ if has_comment => Err(entry.error("a comment must have a line of its own")),
        [] => Err(entry.error("wrong number of arguments: write \"\" for an empty value")),
        [equals, _, ..] if equals == "=" => Err(entry.error("a redis.conf has no '=': write `name value`")),
        [_, _, ..] if takes_one => Err(entry.error("wrong number of arguments: quote a value with spaces")),
        _ => Ok(entry),
    }
}

/// Formats `word` as a directive's argument, in double quotes if necessary.
fn quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_graphic() && !"\"'\\".contains(letter);
    // Quote a word that begins with `=`, because a file that begins with `name =value` would be read as TOML.
    if !word.is_empty() && !word.starts_with('=') && word.chars().all(is_plain) {
        return word.to_owned();
    }
    let mut text = String::from('"');
    for letter in word.chars() {
        // Writing to a string cannot fail.
        let _ = match letter {
            '"' | '\\' => write!(text, "\\{letter}"),
            _ if letter.is_ascii_control() => write!(text, "\\x{:02x}", u32::from(letter)),
            _ => text.write_char(letter),
        };
    }
    text + "\""
}

/// Formats `value` for a redis.conf. Returns one string for each line that the setting needs, without the
/// directive's name.
fn directives(row: &Row, value: &str) -> Vec<String> {
    if lists::is_list(row.name) {
        return value.lines().map(str::to_owned).collect();
    }
    let words: Vec<String> = value.split_ascii_whitespace().map(quoted).collect();
    if words.is_empty() || !lists::takes_several_words(row.name) {
        return vec![quoted(value)];
    }
    let groups = [(Key::Save, 2), (Key::ClientOutputBufferLimit, 4)];
    let per_line = groups.iter().find(|(key, _)| *key == row.key).map_or(words.len(), |(_, count)| *count);
    words.chunks(per_line).map(|words| words.join(" ")).collect()
}

/// A line of a file that is being rewritten.
struct Line {
    /// The name of the line's directive in lower case, or empty if it has none.
    name: String,
    /// The raw line, including its ending.
    bytes: Vec<u8>,
}

impl Line {
    fn new(bytes: &[u8]) -> Self {
        let name = statement(bytes).and_then(|text| words(text).ok()?.into_iter().next());
        Self { name: name.unwrap_or_default().to_ascii_lowercase(), bytes: bytes.to_vec() }
    }

    /// Returns the part before the arguments: the indentation, the name as spelled, and the whitespace after
    /// it.
    fn head(&self) -> Option<&[u8]> {
        let text = self.bytes.trim_ascii_end();
        let statement = text.trim_ascii_start();
        let arguments = statement[statement.iter().position(u8::is_ascii_whitespace)?..].trim_ascii_start();
        Some(&text[..text.len() - arguments.len()])
    }
}

/// Returns the contents of the redis.conf `old` with `settings` changed. A new value is written in place of
/// the setting's last line, or at the end if there is no such line or a later `include` could override it.
/// The setting's other lines are removed.
pub(super) fn rewritten(old: &[u8], settings: &[(&'static Row, String)]) -> Vec<u8> {
    let (bom, body) = old.split_at(if old.starts_with(BOM) { BOM.len() } else { 0 });
    let ending: &[u8] = match lines(body).next().unwrap_or_default() {
        [.., b'\r', b'\n'] => b"\r\n",
        [.., b'\r'] => b"\r",
        _ => b"\n",
    };
    let mut all: Vec<Line> = lines(body).map(Line::new).collect();
    if let Some(last) = all.last_mut().filter(|_| !settings.is_empty())
        && !matches!(last.bytes.last(), Some(b'\n' | b'\r'))
    {
        last.bytes.extend_from_slice(ending);
    }
    for (row, value) in settings {
        let is_own = |line: &Line| row.names().any(|name| name == line.name);
        let include = all.iter().rposition(|line| line.name == INCLUDE);
        let last = all.iter().rposition(is_own).filter(|last| Some(*last) > include);
        let head = last.and_then(|last| all[last].head());
        let head = head.map_or_else(|| format!("{} ", row.name).into_bytes(), <[u8]>::to_vec);
        let mut arguments = directives(row, value);
        if row.key == Key::Save && include.is_some() && !value.is_empty() {
            // `save` lines accumulate, so first write `save ""` to discard those of included files.
            arguments.insert(0, quoted(""));
        }
        let after = all.split_off(last.unwrap_or(all.len()));
        all.retain(|line| !is_own(line));
        all.extend(arguments.iter().map(|text| Line::new(&[&head[..], text.as_bytes(), ending].concat())));
        all.extend(after.into_iter().filter(|line| !is_own(line)));
    }
    bom.iter().copied().chain(all.into_iter().flat_map(|line| line.bytes)).collect()
}
