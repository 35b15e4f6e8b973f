//! A JSON tokenizer that is as lenient as Redis: it accepts any number that C's `strtod` accepts.

use crate::errors::until_nul;
use std::borrow::Cow;

pub(super) enum Token<'a> {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Colon,
    Comma,
    String(Cow<'a, [u8]>),
    Number(f64),
    Boolean(bool),
    Null,
    End,
    Invalid(&'static str),
}

impl Token<'_> {
    /// Returns the token's name for error messages.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::String(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::End => "T_END",
            Self::Invalid(problem) => problem,
        }
    }
}

pub(super) struct Tokens<'a> {
    text: &'a [u8],
    at: usize,
    /// The offset of the last token, or of the error within it.
    pub(super) start: usize,
    /// Whether hexadecimal numbers, `inf`, `nan`, a leading `+` and leading zeros are allowed.
    is_lenient: bool,
}

impl<'a> Tokens<'a> {
    pub(super) fn new(text: &'a [u8], is_lenient: bool) -> Self {
        Self { text: until_nul(text), at: 0, start: 0, is_lenient }
    }

    pub(super) fn next(&mut self) -> Token<'a> {
        self.at += count(&self.text[self.at..], |byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.start = self.at;
        let (token, length) = match &self.text[self.at..] {
            [] => (Token::End, 0),
            [b'{', ..] => (Token::ObjectBegin, 1),
            [b'}', ..] => (Token::ObjectEnd, 1),
            [b'[', ..] => (Token::ArrayBegin, 1),
            [b']', ..] => (Token::ArrayEnd, 1),
            [b':', ..] => (Token::Colon, 1),
            [b',', ..] => (Token::Comma, 1),
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] => (Token::Boolean(true), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Boolean(false), 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Null, 4),
            rest if matches!(rest[0], b'-' | b'0'..=b'9') || self.is_lenient && is_outside_json(rest) => {
                match leading_number(rest).filter(|_| self.is_lenient || !is_outside_json(rest)) {
                    Some((value, length)) => (Token::Number(value), length),
                    None => (Token::Invalid("invalid number"), 0),
                }
            }
            _ => (Token::Invalid("invalid token"), 0),
        };
        self.at += length;
        token
    }

    fn string(&mut self) -> Token<'a> {
        let mut unescaped = Vec::new();
        self.at += 1;
        let problem = loop {
            let rest = &self.text[self.at..];
            let plain = memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
            self.at += plain;
            if rest.get(plain) == Some(&b'"') {
                self.at += 1;
                if unescaped.is_empty() {
                    return Token::String(Cow::Borrowed(&rest[..plain]));
                }
                unescaped.extend_from_slice(&rest[..plain]);
                return Token::String(Cow::Owned(unescaped));
            }
            unescaped.extend_from_slice(&rest[..plain]);
            let byte = match rest[plain..] {
                [] => break "unexpected end of string",
                [_, b'u', ..] => {
                    let Some(character) = unicode_escape(&rest[plain..]) else {
                        break "invalid unicode escape code";
                    };
                    unescaped.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += 6 * character.len_utf16();
                    continue;
                }
                [_, byte @ (b'"' | b'\\' | b'/'), ..] => byte,
                [_, b'b', ..] => 8,
                [_, b't', ..] => b'\t',
                [_, b'n', ..] => b'\n',
                [_, b'f', ..] => 12,
                [_, b'r', ..] => b'\r',
                _ => break "invalid escape code",
            };
            unescaped.push(byte);
            self.at += 2;
        };
        self.start = self.at;
        Token::Invalid(problem)
    }
}

/// Decodes `\uXXXX`, or two such escapes that form a surrogate pair.
fn unicode_escape(text: &[u8]) -> Option<char> {
    let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
        let digits = escape.strip_prefix(b"\\u")?;
        digits
            .iter()
            .try_fold(0, |unit: u16, &digit| Some((unit << 4) | char::from(digit).to_digit(16)? as u16))
    });
    char::decode_utf16(units).next()?.ok()
}

fn count(text: &[u8], fits: impl Fn(&u8) -> bool) -> usize {
    text.iter().take_while(|byte| fits(byte)).count()
}

fn starts_with_word(text: &[u8], word: &str) -> bool {
    text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns whether `text` starts with a number that C accepts and JSON forbids.
fn is_outside_json(text: &[u8]) -> bool {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    text.starts_with(b"+")
        || matches!(unsigned, [b'0', b'x' | b'X' | b'0'..=b'9', ..])
        || starts_with_word(unsigned, "inf")
        || starts_with_word(unsigned, "nan")
}

/// Returns the number at the start of `text`, and its length in bytes.
fn leading_number(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text, [b'+' | b'-', ..]));
    let digits = &text[sign..];
    let (value, length) = if let [b'0', b'x' | b'X', rest @ ..] = digits
        && let Some((value, length)) = hexadecimal(rest)
    {
        (value, length + 2)
    } else {
        let length = match mantissa_length(digits, u8::is_ascii_digit) {
            Some(length) => length + exponent_length(&digits[length..], b'e'),
            None => ["infinity", "inf", "nan"].into_iter().find(|word| starts_with_word(digits, word))?.len(),
        };
        (std::str::from_utf8(&digits[..length]).ok()?.parse().ok()?, length)
    };
    Some((if text.starts_with(b"-") { -value } else { value }, sign + length))
}

fn hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let mantissa = &text[..mantissa_length(text, u8::is_ascii_hexdigit)?];
    let exponent = &text[mantissa.len()..][..exponent_length(&text[mantissa.len()..], b'p')];
    let digits = mantissa.iter().filter_map(|&digit| char::from(digit).to_digit(16));
    let value = digits.fold(0.0, |value, digit| value * 16.0 + f64::from(digit));
    let fraction_digits = mantissa.iter().skip_while(|&&byte| byte != b'.').skip(1).count();
    let power: f64 = match exponent {
        [] => 0.0,
        [_, power @ ..] => std::str::from_utf8(power).ok()?.parse().ok()?,
    };
    let scale = if value == 0.0 { 1.0 } else { (power - 4.0 * fraction_digits as f64).exp2() };
    Some((value * scale, mantissa.len() + exponent.len()))
}

/// Returns the length of the leading digits, with at most one point. Returns `None` if there is no digit.
fn mantissa_length(text: &[u8], is_digit: fn(&u8) -> bool) -> Option<usize> {
    let whole = count(text, is_digit);
    let fraction = text[whole..].strip_prefix(b".").map(|rest| count(rest, is_digit));
    (whole + fraction.unwrap_or(0) > 0).then(|| whole + fraction.map_or(0, |digits| digits + 1))
}

/// Returns the length of a leading exponent (`letter`, an optional sign and at least one digit), or 0 if
/// there is none.
fn exponent_length(text: &[u8], letter: u8) -> usize {
    if text.first().map(u8::to_ascii_lowercase) != Some(letter) {
        return 0;
    }
    let head = 1 + usize::from(matches!(text, [_, b'+' | b'-', ..]));
    match count(&text[head..], u8::is_ascii_digit) {
        0 => 0,
        digits => head + digits,
    }
}
