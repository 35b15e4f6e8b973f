//! Parses a FILTER expression by precedence climbing.

use super::{Filter, Operator, Step, Value};
use capstan_node_datatype::resp::Error;

const TEXT_BYTES_MAX: usize = 64 << 10;
const DEPTH_MAX: usize = 64;
const FIELDS_MAX: usize = 256;
const SHOWN_BYTES_MAX: usize = 64;
/// The precedence of `**`, which alone groups from the right. Only `not` binds tighter.
const POWER: u8 = 5;

const OR: Operator = |left, right| (left.is_true() || right.is_true()).into();
const AND: Operator = |left, right| (left.is_true() && right.is_true()).into();
/// With their precedences. A token comes before any other with which it starts.
const OPERATORS: [(&str, u8, Operator); 17] = [
    ("or", 0, OR),
    ("||", 0, OR),
    ("and", 1, AND),
    ("&&", 1, AND),
    ("==", 2, |left, right| left.equals(right).into()),
    ("!=", 2, |left, right| (!left.equals(right)).into()),
    ("in", 2, |left, right| left.is_in(right).into()),
    ("<=", 2, |left, right| (left.number() <= right.number()).into()),
    (">=", 2, |left, right| (left.number() >= right.number()).into()),
    ("<", 2, |left, right| (left.number() < right.number()).into()),
    (">", 2, |left, right| (left.number() > right.number()).into()),
    ("+", 3, |left, right| left.number() + right.number()),
    ("-", 3, |left, right| left.number() - right.number()),
    ("**", POWER, |left, right| left.number().powf(right.number())),
    ("*", 4, |left, right| left.number() * right.number()),
    ("/", 4, |left, right| left.number() / right.number()),
    ("%", 4, |left, right| left.number() % right.number()),
];

struct Parser<'a> {
    rest: &'a [u8],
    filter: Filter,
    is_too_large: bool,
}

impl Filter {
    pub(crate) fn parse(text: &[u8]) -> Result<Self, Error> {
        let mut parser = Parser {
            rest: text,
            filter: Self { text_bytes: text.len(), ..Self::default() },
            is_too_large: text.len() > TEXT_BYTES_MAX,
        };
        let (parsed, rest) = (parser.expression(0, 0), parser.rest.trim_ascii_start());
        if parser.is_too_large {
            return Err(Error::err(format!(
                "FILTER expression is too large: the limits are {TEXT_BYTES_MAX} bytes, {FIELDS_MAX} fields and {DEPTH_MAX} levels of nesting"
            )));
        }
        parsed.filter(|()| rest.is_empty()).map(|()| parser.filter).ok_or_else(|| {
            let near = if rest.is_empty() {
                &text[text.len().saturating_sub(SHOWN_BYTES_MAX)..]
            } else {
                &rest[..rest.len().min(SHOWN_BYTES_MAX)]
            };
            Error::err(format!("syntax error in FILTER expression near: {}", near.escape_ascii()))
        })
    }
}

impl Parser<'_> {
    /// Takes `token` if it comes next.
    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(token.as_bytes()).inspect(|rest| self.rest = rest).is_some()
    }

    fn expression(&mut self, precedence_min: u8, depth: usize) -> Option<()> {
        self.is_too_large |= depth > DEPTH_MAX || self.filter.fields.len() > FIELDS_MAX;
        (!self.is_too_large).then_some(())?;
        self.operand(depth)?;
        while let Some(&(token, precedence, operator)) =
            OPERATORS.iter().find(|(token, ..)| self.rest.trim_ascii_start().starts_with(token.as_bytes()))
            && precedence >= precedence_min
        {
            self.eat(token);
            self.expression((precedence + 1).min(POWER), depth + 1)?;
            self.filter.steps.push(Step::Binary(operator));
        }
        Some(())
    }

    fn operand(&mut self, depth: usize) -> Option<()> {
        let step = if self.eat("(") {
            return self.expression(0, depth + 1).filter(|()| self.eat(")"));
        } else if self.eat("!") || self.eat("not") {
            self.expression(POWER + 1, depth + 1).map(|()| Step::Not)?
        } else if self.eat(".") {
            Step::Field(self.field()?)
        } else if self.eat("[") {
            Step::Constant(self.list()?)
        } else {
            Step::Constant(self.scalar()?)
        };
        self.filter.steps.push(step);
        Some(())
    }

    fn field(&mut self) -> Option<usize> {
        let len =
            self.rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(byte)).count();
        let (name, fields) = (str::from_utf8(self.rest.split_off(..len)?).ok()?, &mut self.filter.fields);
        Some(fields.iter().position(|known| known == name).unwrap_or_else(|| {
            fields.push(name.to_owned());
            fields.len() - 1
        }))
    }

    fn list(&mut self) -> Option<Value> {
        let mut items = Vec::new();
        while !self.eat("]") {
            items.push(self.scalar()?);
            (self.eat(",") || self.rest.starts_with(b"]")).then_some(())?;
        }
        Some(Value::List(items))
    }

    fn scalar(&mut self) -> Option<Value> {
        for (word, value) in
            [("null", Value::Null), ("true", Value::Number(1.0)), ("false", Value::Number(0.0))]
        {
            if self.eat(word) {
                return Some(value);
            }
        }
        if let [quote @ (b'"' | b'\''), rest @ ..] = self.rest {
            return self.text(*quote, rest);
        }
        let is_in_number = |(position, byte): &(usize, &u8)| match byte {
            b'+' | b'-' => matches!(self.rest[..*position], [] | [.., b'e' | b'E']),
            _ => matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E'),
        };
        let (digits, rest) =
            self.rest.split_at(self.rest.iter().enumerate().take_while(is_in_number).count());
        let number = str::from_utf8(digits).ok()?.parse().ok()?;
        self.rest = rest;
        Some(Value::Number(number))
    }

    /// Reads from `rest`, which follows the opening `quote`. A backslash escapes only a quote or a backslash.
    fn text(&mut self, quote: u8, mut rest: &[u8]) -> Option<Value> {
        let mut text = Vec::new();
        loop {
            match *rest.split_off_first()? {
                b'\\' if matches!(rest, [b'"' | b'\'' | b'\\', ..]) => text.push(*rest.split_off_first()?),
                byte if byte == quote => break,
                byte => text.push(byte),
            }
        }
        self.rest = &self.rest[self.rest.len() - rest.len()..];
        Some(Value::Text(text))
    }
}
