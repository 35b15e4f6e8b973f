//! The regular expressions of ARGREP: POSIX extended syntax over bytes, with the escapes that Redis adds.
//!
//! An expression is translated for the `regex` crate, which matches in linear time. The error texts are those
//! of Redis.

use capstan_node_datatype::resp::Error;
use capstan_node_datatype::resp::glob::Case;
use regex::bytes::{Regex, RegexBuilder};

const LENGTH_MAX: usize = 2048;
const REPEATS_MAX: u32 = 255;
const CLASSES: [&str; 12] = [
    "alnum", "alpha", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper",
    "xdigit",
];

/// Compiles the expression `text`. Fails if the compiled form would exceed `bytes_max`.
pub(super) fn compile(text: &[u8], case: Case, bytes_max: usize) -> Result<Regex, Error> {
    if text.is_empty() {
        return Err(Error::err("regular expression is empty"));
    }
    if text.len() > LENGTH_MAX {
        return Err(Error::err(format!("regular expression is too long, maximum is {LENGTH_MAX} bytes")));
    }
    let mut translation = Translation { rest: text, out: String::new(), depth: 0, has_atom: false };
    while let Some(&byte) = translation.rest.split_off_first() {
        translation.step(byte)?;
    }
    if translation.depth > 0 {
        return Err(invalid("Missing ')'"));
    }
    let mut builder = RegexBuilder::new(&translation.out);
    builder.unicode(false).dot_matches_new_line(true).case_insensitive(case == Case::Ignored);
    builder.size_limit(bytes_max).dfa_size_limit(bytes_max).build().map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => invalid("it repeats too much; use lower counts in {}"),
        _ => invalid("Invalid regexp"),
    })
}

fn invalid(why: &str) -> Error {
    Error::err(format!("invalid regular expression: {why}"))
}

struct Translation<'a> {
    rest: &'a [u8],
    out: String,
    /// The number of open groups.
    depth: usize,
    /// Whether the previous token can be repeated. If not, a repetition operator applies to the empty string.
    has_atom: bool,
}

impl<'a> Translation<'a> {
    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    /// Consumes the input up to and including `end`, and returns the part before `end`. Returns `None` if
    /// `end` does not occur.
    fn until(&mut self, end: &str) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at(memchr::memmem::find(self.rest, end.as_bytes())?);
        self.rest = &rest[end.len()..];
        Some(taken)
    }

    fn literal(&mut self, byte: u8) {
        self.out += &format!("\\x{byte:02x}");
    }

    fn step(&mut self, byte: u8) -> Result<(), Error> {
        let had_atom = std::mem::replace(&mut self.has_atom, !matches!(byte, b'(' | b'|'));
        match byte {
            b'*' | b'+' | b'?' | b'{' => {
                self.out += if had_atom { "" } else { "(?:)" };
                self.repetition(byte)?;
            }
            b'(' => self.group()?,
            b')' if self.depth > 0 => {
                self.depth -= 1;
                self.out.push(')');
            }
            b'.' | b'^' | b'$' | b'|' => self.out.push(byte.into()),
            b'[' => self.bracket()?,
            b'\\' => self.escape()?,
            _ => self.literal(byte),
        }
        Ok(())
    }

    /// Translates what follows `(`: a plain group, a `?:` group, or a flag that switches case sensitivity.
    fn group(&mut self) -> Result<(), Error> {
        let forms = ["?i)", "?-i)", "?i:", "?-i:", "?:"];
        let form = forms.into_iter().find(|form| self.eat(form));
        if form.is_none() && self.rest.starts_with(b"?") {
            return Err(invalid("Invalid regexp"));
        }
        let form = form.unwrap_or("?:");
        self.depth += usize::from(form.ends_with(':'));
        self.out.push('(');
        self.out += form;
        Ok(())
    }

    fn repetition(&mut self, byte: u8) -> Result<(), Error> {
        if byte == b'{' {
            self.counts()?;
        } else {
            self.out.push(byte.into());
        }
        // Drop the lazy modifier `?`: greediness does not affect whether a value matches.
        if !self.eat("?") && matches!(self.rest, [b'*' | b'+', ..]) {
            return Err(invalid("Invalid use of repetition operators"));
        }
        Ok(())
    }

    /// Translates what follows `{`: `n}`, `n,}`, `,m}` or `n,m}`.
    fn counts(&mut self) -> Result<(), Error> {
        let inside = String::from_utf8_lossy(self.until("}").ok_or_else(|| invalid("Missing '}'"))?);
        let malformed = || invalid("Invalid contents of {}");
        let count = |text: &str| match text.parse::<u32>() {
            _ if text.is_empty() && !inside.is_empty() => Ok(None),
            Ok(count) if count > REPEATS_MAX => Err(invalid("Maximum repetition in {} larger than 255")),
            Ok(count) if !text.starts_with('+') => Ok(Some(count)),
            Ok(_) | Err(_) => Err(malformed()),
        };
        let (least, most) = inside.split_once(',').unwrap_or((&inside, &inside));
        self.out += &match (count(least)?.unwrap_or(0), count(most)?) {
            (least, Some(most)) if least > most => return Err(malformed()),
            (least, Some(most)) => format!("{{{least},{most}}}"),
            (least, None) => format!("{{{least},}}"),
        };
        Ok(())
    }

    /// Translates the bracket expression that follows `[`. A backslash is a literal inside brackets.
    fn bracket(&mut self) -> Result<(), Error> {
        let opening = if self.eat("^") { "[^" } else { "[" };
        self.out += opening;
        let mut is_first = true;
        while std::mem::take(&mut is_first) || !self.eat("]") {
            match *self.rest {
                [] => return Err(invalid("Missing ']'")),
                [from, b'-', to, ..] if to != b']' => {
                    if from > to {
                        return Err(invalid("Invalid character range"));
                    }
                    self.out += &format!("\\x{from:02x}-\\x{to:02x}");
                    self.rest = &self.rest[3..];
                }
                [b'[', b'.' | b'=', ..] => return Err(invalid("Unknown collating element")),
                [b'[', b':', ..] => {
                    let name = self.until(":]").and_then(|taken| taken.get(2..));
                    let known = CLASSES.into_iter().find(|class| name == Some(class.as_bytes()));
                    self.out +=
                        &format!("[:{}:]", known.ok_or_else(|| invalid("Unknown character class name"))?);
                }
                [byte, ..] => {
                    self.literal(byte);
                    self.rest = &self.rest[1..];
                }
            }
        }
        self.out.push(']');
        Ok(())
    }

    /// Translates the escape sequence that follows a backslash.
    fn escape(&mut self) -> Result<(), Error> {
        match *self.rest.split_off_first().ok_or_else(|| invalid("Trailing backslash"))? {
            b'0'..=b'9' => return Err(Error::err("regular expression backreferences are not supported")),
            byte if b"dDsSwWB<>afnrt".contains(&byte) => self.out.extend(['\\', byte.into()]),
            // In Redis both ends of a value count as word boundaries.
            b'b' => self.out += r"(?:\b|^|$)",
            b'e' => self.literal(0x1b),
            b'x' => {
                let digits = match self.eat("{") {
                    true => self.until("}").ok_or_else(|| invalid("Missing '}'"))?,
                    false => {
                        let len =
                            self.rest.iter().take(2).take_while(|byte| byte.is_ascii_hexdigit()).count();
                        self.rest.split_off(..len).unwrap_or_default()
                    }
                };
                let byte = u8::from_str_radix(&format!("0{}", digits.escape_ascii()), 16);
                self.literal(byte.map_err(|_| invalid("Invalid regexp"))?);
            }
            b'Q' => {
                let quoted = self.until("\\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
                self.out += if quoted.is_empty() { "(?:)" } else { "" };
                quoted.iter().for_each(|byte| self.literal(*byte));
            }
            byte => self.literal(byte),
        }
        Ok(())
    }
}
