//! The TOML file: settings as `name = value` at the top level, and Ferrite's tables, which [`super::ferrite`]
//! translates.
//!
//! No I/O. A rewrite changes values, and leaves comments, order and line endings as they are.

use super::file::{BOM, Contents, Entry, FileError, Format, Place, line_of};
use super::{Row, ferrite, lists, rows};
use toml_edit::{Document, DocumentMut, Formatted, Item, TableLike, Value};

/// A TOML key and its value. `texts` has one string for a scalar and one per element for an array, and is
/// `None` for an unsupported type.
pub(super) struct Pair {
    /// The key in lower case.
    pub(super) key: String,
    /// The key with its table prefix, such as `server.port`.
    pub(super) written: String,
    pub(super) texts: Option<Vec<String>>,
    pub(super) place: Place,
}

impl Pair {
    /// Returns the value if it is a single string.
    pub(super) fn text(&self) -> Option<&str> {
        match self.texts.as_deref()? {
            [text] => Some(text.as_str()),
            _ => None,
        }
    }

    /// Creates a configuration entry that sets `name` to `value`, and that errors attribute to this pair's
    /// key and line.
    pub(super) fn entry(&self, name: &str, value: &str) -> Entry {
        let (written, place) = (self.written.clone(), self.place.clone());
        Entry { name: name.to_owned(), written, value: value.to_owned(), place }
    }

    /// Converts the pair to entries for the setting `name`. Depending on the setting, an array is joined into
    /// one entry or gives one entry per element.
    pub(super) fn entries(&self, name: &str) -> Result<Vec<Entry>, FileError> {
        let not_plain =
            || self.place.error(format!("'{}' must be a string, an integer or a boolean", self.written));
        let texts = self.texts.as_ref().ok_or_else(not_plain)?;
        match name {
            "meta" => Ok(vec![self.entry(name, &texts.join(","))]),
            _ if lists::is_list(name) || rows::find(name).is_none() => {
                Ok(texts.iter().map(|text| self.entry(name, text)).collect())
            }
            _ if lists::takes_several_words(name) => Ok(vec![self.entry(name, &texts.join(" "))]),
            _ => Ok(vec![self.entry(name, self.text().ok_or_else(not_plain)?)]),
        }
    }
}

fn document<'t>(file: &str, bytes: &'t [u8]) -> Result<Document<&'t str>, FileError> {
    let bytes = bytes.strip_prefix(BOM).unwrap_or(bytes);
    let place = |offset| Place { file: file.to_owned(), line: line_of(bytes, offset) };
    let text = std::str::from_utf8(bytes).map_err(|error| {
        place(error.valid_up_to()).error("the line is not UTF-8 text: save the file as UTF-8")
    })?;
    // Use only the error's message, because its `Display` output quotes the line, which may contain a
    // password.
    Document::parse(text).map_err(|error| {
        let why = error.message().trim().replace('\n', "; ");
        place(error.span().map_or(0, |span| span.start))
            .error(format!("it is not valid TOML (write `name = value`): {why}"))
    })
}

/// Parses a TOML configuration file.
pub(super) fn parse(file: &str, bytes: &[u8]) -> Result<Contents, FileError> {
    let document = document(file, bytes)?;
    let pair = |table: &dyn TableLike, prefix: &str, (key, item): (&str, &Item)| {
        let offset = table.get_key_value(key).and_then(|(key, _)| key.span()).map_or(0, |span| span.start);
        let place = Place { file: file.to_owned(), line: line_of(document.raw().as_bytes(), offset) };
        let key = key.to_ascii_lowercase();
        Pair { written: format!("{prefix}{key}"), key, texts: texts(item), place }
    };
    let mut contents = Contents { name: file.to_owned(), ..Contents::default() };
    let (root, mut tables) = (document.as_table(), Vec::new());
    for (key, item) in root {
        let own = pair(root, "", (key, item));
        match item.as_table_like() {
            Some(table) => {
                let prefix = format!("{}.", own.key);
                let pairs = table.iter().map(|inner| pair(table, &prefix, inner)).collect();
                tables.push(ferrite::Table { header: own, pairs });
            }
            None => contents.entries.extend(own.entries(&own.key)?),
        }
    }
    if !tables.is_empty() {
        contents.format = Format::Ferrite;
        ferrite::translate(&tables, &mut contents)?;
    }
    Ok(contents)
}

fn texts(item: &Item) -> Option<Vec<String>> {
    let plain = |value: &Value| match value {
        Value::String(text) => Some(text.value().clone()),
        Value::Integer(number) => Some(number.value().to_string()),
        Value::Boolean(yes) => Some(if *yes.value() { "yes" } else { "no" }.to_owned()),
        Value::Float(_) | Value::Datetime(_) | Value::Array(_) | Value::InlineTable(_) => None,
    };
    match item.as_array() {
        Some(array) => array.iter().map(plain).collect(),
        None => Some(vec![plain(item.as_value()?)?]),
    }
}

/// Returns the file with `settings` changed. A setting that is not in the file is added at the top level.
pub(super) fn rewritten(
    file: &str,
    old: &[u8],
    settings: &[(&'static Row, String)],
) -> Result<Vec<u8>, FileError> {
    let entries = parse(file, old)?.entries;
    if settings.is_empty() {
        return Ok(old.to_vec());
    }
    let mut document = document(file, old)?.into_mut();
    for (row, text) in settings {
        // The file may have the setting under its alias, or in a table. The last occurrence wins.
        let is_own = |entry: &&Entry| {
            rows::find(&entry.name).is_some_and(|other| other.key == row.key)
                && ferrite::is_verbatim(&entry.written)
        };
        let written = entries.iter().rfind(is_own).map_or(row.name, |entry| entry.written.as_str());
        match value_at(&mut document, written) {
            Some(old) => {
                // Keep the whitespace and comment around the value.
                let decor = old.decor().clone();
                *old = if old.is_bool() { Value::from(text == "yes") } else { value(row, text) };
                *old.decor_mut() = decor;
            }
            None => drop(document.insert(row.name, Item::Value(value(row, text)))),
        }
    }
    let mut text = document.to_string();
    if memchr::memmem::find(old, b"\r\n").is_some() {
        text = text.replace("\r\n", "\n").replace('\n', "\r\n");
    }
    Ok([if old.starts_with(BOM) { BOM } else { &[] }, text.as_bytes()].concat())
}

/// Finds the value of `key` or `table.key`, ignoring case.
fn value_at<'d>(document: &'d mut DocumentMut, path: &str) -> Option<&'d mut Value> {
    let mut item = document.as_item_mut();
    for name in path.split('.') {
        let found = item.as_table_like_mut()?.iter_mut().filter(|(key, _)| key.eq_ignore_ascii_case(name));
        item = found.last()?.1;
    }
    item.as_value_mut()
}

fn value(row: &Row, text: &str) -> Value {
    match text.parse::<i64>() {
        _ if lists::is_list(row.name) => Value::Array(text.lines().collect()),
        Ok(number) if number.to_string() == text => Value::Integer(Formatted::new(number)),
        _ => Value::String(Formatted::new(text.to_owned())),
    }
}
