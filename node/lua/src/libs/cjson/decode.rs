//! Decodes JSON text into Lua values.

use super::tokens::{Token, Tokens};
use super::{ARRAY_MARK, DEPTH_MAX, Settings, Switch};
use crate::call::Call;
use mlua::{Result, Table, Value};

pub(super) fn decode(call: &Call<'_>, text: &[u8], settings: &Settings) -> Result<Value> {
    if matches!(text, [0, _, ..] | [_, 0, ..]) {
        return Err(call.error("JSON parser does not support UTF-16 or UTF-32"));
    }
    let array_metatable = match settings.mark_arrays {
        Switch::On => Some(call.lua.create_table_from([(ARRAY_MARK, true)])?),
        Switch::Off | Switch::Null => None,
    };
    let tokens = Tokens::new(text, settings.decode_invalid_numbers == Switch::On);
    let mut decoder =
        Decoder { call, tokens, depth_max: settings.decode_max_depth.min(DEPTH_MAX), array_metatable };
    call.run.work(text.len() / 64)?;
    let value = call.run.unmetered(call.lua, text.len(), || decoder.document())?;
    match decoder.tokens.next() {
        Token::End => Ok(value),
        other => Err(decoder.unexpected("the end", &other)),
    }
}

struct Decoder<'a> {
    call: &'a Call<'a>,
    tokens: Tokens<'a>,
    depth_max: i64,
    array_metatable: Option<Table>,
}

/// Where the next value goes in a table that is still open.
enum Place {
    Index(usize),
    Key(Value),
}

impl<'a> Decoder<'a> {
    /// Reads one value. Open tables are kept in a `Vec`, so that nesting does not use the native stack.
    fn document(&mut self) -> Result<Value> {
        let mut open: Vec<(Table, Place)> = Vec::new();
        let mut token = self.tokens.next();
        loop {
            self.call.run.work(4)?;
            let mut value = match token {
                Token::ArrayBegin | Token::ObjectBegin => {
                    let is_array = matches!(token, Token::ArrayBegin);
                    let table = self.table(open.len() as i64 + 1)?;
                    if is_array && self.array_metatable.is_some() {
                        table.set_metatable(self.array_metatable.clone())?;
                    }
                    token = self.tokens.next();
                    match (is_array, &token) {
                        (true, Token::ArrayEnd) | (false, Token::ObjectEnd) => Value::Table(table),
                        (true, _) => {
                            open.push((table, Place::Index(1)));
                            continue;
                        }
                        (false, _) => {
                            open.push((table, self.key(&token)?));
                            token = self.tokens.next();
                            continue;
                        }
                    }
                }
                Token::String(text) => self.call.string(&text)?,
                Token::Number(value) => Value::Number(value),
                Token::Boolean(value) => Value::Boolean(value),
                Token::Null => Value::NULL,
                other => return Err(self.unexpected("value", &other)),
            };
            loop {
                let Some((table, place)) = open.pop() else { return Ok(value) };
                if let Some(next) = self.store(&table, place, value)? {
                    open.push((table, next));
                    break;
                }
                value = Value::Table(table);
            }
            token = self.tokens.next();
        }
    }

    /// Stores `value` at `place`. Returns the place of the next value, or `None` if the table ends.
    fn store(&mut self, table: &Table, place: Place, value: Value) -> Result<Option<Place>> {
        match place {
            Place::Index(index) => {
                table.raw_seti(index, value)?;
                match self.tokens.next() {
                    Token::ArrayEnd => Ok(None),
                    Token::Comma => Ok(Some(Place::Index(index + 1))),
                    other => Err(self.unexpected("comma or array end", &other)),
                }
            }
            Place::Key(key) => {
                table.raw_set(key, value)?;
                match self.tokens.next() {
                    Token::ObjectEnd => Ok(None),
                    Token::Comma => {
                        let key = self.tokens.next();
                        self.key(&key).map(Some)
                    }
                    other => Err(self.unexpected("comma or object end", &other)),
                }
            }
        }
    }

    /// Takes `token` as an object key, and reads the colon after it.
    fn key(&mut self, token: &Token<'a>) -> Result<Place> {
        let Token::String(key) = token else { return Err(self.unexpected("object key string", token)) };
        match self.tokens.next() {
            Token::Colon => self.call.string(key).map(Place::Key),
            other => Err(self.unexpected("colon", &other)),
        }
    }

    fn table(&self, depth: i64) -> Result<Table> {
        if depth > self.depth_max {
            let at = self.tokens.start + 1;
            return Err(self
                .call
                .error(format!("Found too many nested data structures ({depth}) at character {at}")));
        }
        self.call.lua.create_table()
    }

    #[cold]
    fn unexpected(&self, wanted: &str, found: &Token<'_>) -> mlua::Error {
        let (found, at) = (found.name(), self.tokens.start + 1);
        self.call.error(format!("Expected {wanted} but found {found} at character {at}"))
    }
}
