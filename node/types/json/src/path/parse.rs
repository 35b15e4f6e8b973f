//! Parses a path by recursive descent. Spaces may stand between any two tokens.

use super::{Condition, Operator, PathText, Selector, Term};
use crate::limits::{Exceeded, FILTER_DEPTH_MAX, PATH_BYTES_MAX};
use crate::number::Number;
use crate::packed;
use crate::value::Text;
use capstan_node_datatype::resp::Error;
use std::borrow::Cow;

// What an error says was expected, in the words that Redis' clients see.
const AFTER_DOT: &str = "<string>, '*'";
const AFTER_SELECTOR: &str = "EOI, '..'";
const IN_BRACKETS: &str = "'<string>[,<string>,...]', '<number>', ['start:end:steps'], '*'";
const INDEX_OR_SLICE: &str = "'<number>', ['start:end:steps']";
const INDEX: &str = "'<number>'";
const SLICE: &str = "['start:end:steps']";
const STEP: &str = "pos_number";
const CONDITION: &str = "single_filter";
const AFTER_CONDITION: &str = "and, or";
const TERM: &str = "decimal, from_current, from_root, boolean_true, boolean_false, null";

const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
    ("=~", Operator::Matches),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PathError {
    Syntax {
        /// The path as a JSONPath.
        path: String,
        /// The offset in `path` of what is wrong.
        position: usize,
        expected: &'static str,
    },
    TooLarge,
}

impl From<PathError> for Error {
    fn from(error: PathError) -> Self {
        let PathError::Syntax { path, position, expected } = error else { return Exceeded::PathSize.into() };
        let marked = match path.split_at_checked(position) {
            Some((before, after)) if !after.is_empty() => format!("{before} ---->>>> {after}"),
            _ => format!("{path} <<<<----"),
        };
        let expected = format!("expected one of the following: {expected}.");
        Self::Custom(format!("Error occurred on position {position}, \"{marked}\", {expected}").into())
    }
}

type Parsed<T> = Result<T, PathError>;

pub(super) fn parse(path: PathText<'_>) -> Parsed<Vec<Selector<'_>>> {
    if path.is_root() {
        return Ok(Vec::new());
    }
    if path.0.len() > PATH_BYTES_MAX {
        return Err(PathError::TooLarge);
    }
    let mut parser = Parser { path, rest: &path.0[usize::from(!path.is_legacy())..], depth: 0 };
    let mut selectors = Vec::new();
    if path.is_legacy() && !path.0.starts_with('.') {
        selectors.push(parser.after_dot()?);
    }
    let selectors = parser.selectors(selectors)?;
    if parser.rest.is_empty() { Ok(selectors) } else { Err(parser.expected(AFTER_SELECTOR)) }
}

/// Returns whether a name without quotes may contain `byte`.
const fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(byte, b'_' | b'-' | b'#' | b'$' | b'%' | b'+' | b'/' | b':' | b'^' | b'`' | b'~')
}

#[derive(Clone, Copy)]
struct Parser<'a> {
    path: PathText<'a>,
    rest: &'a str,
    /// The number of open filters and parentheses.
    depth: usize,
}

impl<'a> Parser<'a> {
    #[cold]
    fn expected(&self, expected: &'static str) -> PathError {
        let path = self.path.normalized();
        PathError::Syntax { position: path.len() - self.rest.len(), path, expected }
    }

    /// Skips spaces, and returns the next byte.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        while let Some(rest) = self.rest.strip_prefix(' ') {
            self.rest = rest;
        }
        self.rest.bytes().next()
    }

    /// Consumes `token` if it comes next.
    #[inline]
    fn eat(&mut self, token: &str) -> bool {
        self.peek();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn take(&mut self, len: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        taken
    }

    /// Adds selectors for as long as there are any.
    fn selectors(&mut self, mut selectors: Vec<Selector<'a>>) -> Parsed<Vec<Selector<'a>>> {
        loop {
            if self.eat("..") {
                selectors.push(Selector::Descent);
            } else if !self.eat(".") && self.peek() != Some(b'[') {
                return Ok(selectors);
            }
            selectors.push(self.after_dot()?);
        }
    }

    fn after_dot(&mut self) -> Parsed<Selector<'a>> {
        if let Some(name) = self.bare_name() {
            Ok(name)
        } else if self.eat("*") {
            Ok(Selector::Wildcard)
        } else if self.eat("[") {
            self.in_brackets()
        } else {
            Err(self.expected(AFTER_DOT))
        }
    }

    fn bare_name(&mut self) -> Option<Selector<'a>> {
        self.peek();
        let len = self.rest.bytes().take_while(|byte| is_name_byte(*byte)).count();
        (len > 0).then(|| Selector::Name(self.take(len).into()))
    }

    fn in_brackets(&mut self) -> Parsed<Selector<'a>> {
        self.peek();
        let start = *self;
        let (selector, unclosed) = if self.eat("*") {
            (Selector::Wildcard, start.lazy_error(IN_BRACKETS))
        } else if self.eat("?") {
            (Selector::Filter(Box::new(self.any()?)), self.lazy_error(AFTER_CONDITION))
        } else if let Some(first) = self.quoted() {
            let names = self.union(first, Self::quoted, Selector::Name, Selector::Names);
            (names.ok_or_else(|| start.expected(INDEX_OR_SLICE))?, start.lazy_error(INDEX_OR_SLICE))
        } else {
            let selector = match (self.integer(), self.eat(":")) {
                (first, true) => self.slice(first)?,
                (Some(first), false) => {
                    let indexes = self.union(first, Self::integer, Selector::Index, Selector::Indexes);
                    indexes.ok_or_else(|| self.expected(INDEX))?
                }
                (None, false) => return Err(start.expected(IN_BRACKETS)),
            };
            (selector, start.lazy_error(SLICE))
        };
        if self.eat("]") { Ok(selector) } else { Err(unclosed()) }
    }

    /// Returns a function that builds the error for the current position.
    fn lazy_error(self, expected: &'static str) -> impl FnOnce() -> PathError {
        move || self.expected(expected)
    }

    /// Reads the entries that follow `first` after commas.
    fn union<T>(
        &mut self,
        first: T,
        entry: fn(&mut Self) -> Option<T>,
        one: fn(T) -> Selector<'a>,
        several: fn(Vec<T>) -> Selector<'a>,
    ) -> Option<Selector<'a>> {
        if self.peek() != Some(b',') {
            return Some(one(first));
        }
        let mut entries = vec![first];
        while self.eat(",") {
            entries.push(entry(self)?);
        }
        Some(several(entries))
    }

    /// Reads the rest of a slice after its first colon.
    fn slice(&mut self, start: Option<i64>) -> Parsed<Selector<'a>> {
        let (start, end, mut step) = (start.unwrap_or(0), self.integer().unwrap_or(i64::MAX), 1);
        if self.eat(":") && self.peek() != Some(b']') {
            let invalid = self.lazy_error(STEP);
            step = self.integer().filter(|step| *step > 0).ok_or_else(invalid)? as usize;
        }
        Ok(Selector::Slice { start, end, step })
    }

    /// Returns the length of the integer that comes next, or 0. It has no leading zeros.
    fn integer_len(&mut self) -> usize {
        let sign = usize::from(self.peek() == Some(b'-'));
        match &self.rest.as_bytes()[sign..] {
            [b'0', ..] => sign + 1,
            digits @ [b'1'..=b'9', ..] => {
                sign + digits.iter().take_while(|byte| byte.is_ascii_digit()).count()
            }
            _ => 0,
        }
    }

    /// Reads an index. One that overflows saturates.
    fn integer(&mut self) -> Option<i64> {
        let len = self.integer_len();
        let text = Some(self.take(len)).filter(|text| !text.is_empty())?;
        Some(text.parse().unwrap_or(if text.starts_with('-') { i64::MIN } else { i64::MAX }))
    }

    /// Reads a string in single or double quotes. Only its quote and the backslash can be escaped.
    fn quoted(&mut self) -> Option<Cow<'a, str>> {
        let quote = char::from(self.peek().filter(|byte| matches!(byte, b'"' | b'\''))?);
        let (mut rest, mut unescaped) = (&self.rest[1..], String::new());
        loop {
            let (plain, special) = rest.split_at(rest.find([quote, '\\'])?);
            rest = &special[1..];
            if special.starts_with(quote) {
                self.rest = rest;
                return Some(if unescaped.is_empty() { plain.into() } else { (unescaped + plain).into() });
            }
            unescaped.push_str(plain);
            unescaped.push(rest.chars().next().filter(|escaped| [quote, '\\'].contains(escaped))?);
            rest = &rest[1..];
        }
    }

    /// Reads conditions that are joined by `||`.
    fn any(&mut self) -> Parsed<Condition<'a>> {
        if self.depth == FILTER_DEPTH_MAX {
            return Err(PathError::TooLarge);
        }
        self.depth += 1;
        let all = |parser: &mut Self| parser.joined("&&", Self::condition, Condition::All);
        let condition = self.joined("||", all, Condition::Any)?;
        self.depth -= 1;
        Ok(condition)
    }

    fn joined(
        &mut self,
        token: &str,
        operand: fn(&mut Self) -> Parsed<Condition<'a>>,
        join: fn(Vec<Condition<'a>>) -> Condition<'a>,
    ) -> Parsed<Condition<'a>> {
        let first = operand(self)?;
        if !self.eat(token) {
            return Ok(first);
        }
        let mut operands = vec![first, operand(self)?];
        while self.eat(token) {
            operands.push(operand(self)?);
        }
        Ok(join(operands))
    }

    fn condition(&mut self) -> Parsed<Condition<'a>> {
        if self.eat("(") {
            let inner = self.any()?;
            return if self.eat(")") { Ok(inner) } else { Err(self.expected(AFTER_CONDITION)) };
        }
        let left = self.term()?.ok_or_else(|| self.expected(CONDITION))?;
        let Some((_, operator)) = OPERATORS.into_iter().find(|(token, _)| self.eat(token)) else {
            return Ok(Condition::Exists(left));
        };
        let right = self.term()?.ok_or_else(|| self.expected(TERM))?;
        Ok(Condition::Compare(left, operator, right))
    }

    fn term(&mut self) -> Parsed<Option<Term<'a>>> {
        let term = if self.eat("@") {
            Term::FromCurrent
        } else if self.eat("$") {
            Term::FromRoot
        } else {
            return Ok(self.literal().map(Term::Literal));
        };
        let first = self.bare_name().or_else(|| self.eat("*").then_some(Selector::Wildcard));
        Ok(Some(term(self.selectors(first.into_iter().collect())?)))
    }

    /// Reads a scalar, and returns it packed.
    fn literal(&mut self) -> Option<Vec<u8>> {
        if self.eat("null") {
            return Some(vec![packed::NULL]);
        }
        if let Some((_, value)) =
            [("true", true), ("false", false)].into_iter().find(|(word, _)| self.eat(word))
        {
            return Some(packed::boolean(value).to_vec());
        }
        if let Some(text) = self.quoted() {
            let mut value = Vec::new();
            packed::append_string(Text::new(text.as_bytes()), &mut value);
            return Some(value);
        }
        let mut len = Some(self.integer_len()).filter(|len| *len > 0)?;
        if let [b'.', fraction @ ..] = &self.rest.as_bytes()[len..] {
            let digits = fraction.iter().take_while(|byte| byte.is_ascii_digit()).count();
            len += digits + usize::from(digits > 0);
        }
        let text = self.take(len);
        let integer = text.parse().map(Number::Integer).or_else(|_| text.parse().map(Number::Unsigned));
        Some(packed::number(integer.or_else(|_| text.parse().map(Number::Float)).ok()?).to_vec())
    }
}
