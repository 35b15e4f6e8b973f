//! Lua 5.1 patterns.
//!
//! Lua's own matcher recurses without a limit, which overflows the native stack, and it can backtrack almost
//! forever without running any hook. This matcher gives the same results, limits its depth, and lets the host
//! stop it.

use crate::call::Call;
use crate::errors::until_nul;
use mlua::{Result, Value};

const CAPTURES_MAX: usize = 32;
/// Maximum recursion depth: the number of captures and repetitions that may be in progress at once.
const DEPTH_MAX: usize = 250;

#[derive(Clone, Copy)]
enum Capture {
    Open(usize),
    Text(usize, usize),
    Position(usize),
}

/// Matches one pattern against one subject. `at` is an offset in the subject and `p` one in the pattern.
pub(super) struct Matcher<'a> {
    call: &'a Call<'a>,
    subject: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<Capture>,
    depth: usize,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(call: &'a Call<'a>, subject: &'a [u8], pattern: &'a [u8]) -> Self {
        Self { call, subject, pattern: until_nul(pattern), captures: Vec::new(), depth: 0 }
    }

    /// Returns the end of a match that starts at `at`, if there is one.
    pub(super) fn match_at(&mut self, at: usize) -> Result<Option<usize>> {
        self.captures.clear();
        self.rest(at, 0)
    }

    /// Returns the start and end of the first match at or after `from`.
    pub(super) fn search(&mut self, from: usize) -> Result<Option<(usize, usize)>> {
        for at in from..=self.subject.len() {
            if let Some(end) = self.match_at(at)? {
                return Ok(Some((at, end)));
            }
        }
        Ok(None)
    }

    pub(super) fn capture_count(&self) -> usize {
        self.captures.len()
    }

    /// Returns capture `index` of the last match, counted from 0. If the pattern has no captures, capture 0
    /// is the whole match.
    pub(super) fn capture(&self, index: usize, (start, end): (usize, usize)) -> Result<Value> {
        match self.captures.get(index) {
            None if index == 0 => self.call.string(&self.subject[start..end]),
            None => Err(self.call.error("invalid capture index")),
            Some(Capture::Open(_)) => Err(self.call.error("unfinished capture")),
            Some(&Capture::Text(start, end)) => self.call.string(&self.subject[start..end]),
            Some(&Capture::Position(at)) => Ok(Value::Number((at + 1) as f64)),
        }
    }

    fn rest(&mut self, at: usize, p: usize) -> Result<Option<usize>> {
        if self.depth == DEPTH_MAX {
            return Err(self.call.error("pattern too complex"));
        }
        if !self.call.run.has_stack() {
            return Err(self.call.error("C stack overflow"));
        }
        self.depth += 1;
        let end = self.items(at, p);
        self.depth -= 1;
        end
    }

    fn items(&mut self, mut at: usize, mut p: usize) -> Result<Option<usize>> {
        loop {
            self.call.run.work(1)?;
            let next = match self.pattern[p..] {
                [] => return Ok(Some(at)),
                [b'(', b')', ..] => return self.open(Capture::Position(at), at, p + 2),
                [b'(', ..] => return self.open(Capture::Open(at), at, p + 1),
                [b')', ..] => return self.close(at, p + 1),
                [b'$'] => return Ok((at == self.subject.len()).then_some(at)),
                [b'%', b'b', ..] => self.balanced(at, p + 2)?,
                [b'%', b'f', ..] => self.frontier(at, p + 2)?,
                [b'%', digit @ b'0'..=b'9', ..] => self.back_reference(at, digit)?.map(|end| (end, p + 2)),
                _ => {
                    let end = self.class_end(p)?;
                    let class = &self.pattern[p..end];
                    let fits = self.fits(at, class);
                    match self.pattern.get(end) {
                        Some(b'?') => {
                            if fits && let Some(found) = self.rest(at + 1, end + 1)? {
                                return Ok(Some(found));
                            }
                            Some((at, end + 1))
                        }
                        Some(b'+') if !fits => None,
                        Some(b'+') => return self.longest(at + 1, class, end + 1),
                        Some(b'*') => return self.longest(at, class, end + 1),
                        Some(b'-') => return self.shortest(at, class, end + 1),
                        _ => fits.then_some((at + 1, end)),
                    }
                }
            };
            let Some(next) = next else { return Ok(None) };
            (at, p) = next;
        }
    }

    fn longest(&mut self, at: usize, class: &[u8], p: usize) -> Result<Option<usize>> {
        let mut most = at;
        while self.fits(most, class) {
            self.call.run.work(1 + class.len() / 8)?;
            most += 1;
        }
        for end in (at..=most).rev() {
            if let Some(found) = self.rest(end, p)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn shortest(&mut self, mut at: usize, class: &[u8], p: usize) -> Result<Option<usize>> {
        loop {
            let found = self.rest(at, p)?;
            if found.is_some() || !self.fits(at, class) {
                return Ok(found);
            }
            self.call.run.work(class.len() / 8)?;
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, p: usize) -> Result<Option<usize>> {
        if self.captures.len() == CAPTURES_MAX {
            return Err(self.call.error("too many captures"));
        }
        self.captures.push(capture);
        let found = self.rest(at, p)?;
        if found.is_none() {
            self.captures.pop();
        }
        Ok(found)
    }

    fn close(&mut self, at: usize, p: usize) -> Result<Option<usize>> {
        let open = self.captures.iter().enumerate().rev().find_map(|(index, capture)| match *capture {
            Capture::Open(start) => Some((index, start)),
            Capture::Text(..) | Capture::Position(_) => None,
        });
        let (index, start) = open.ok_or_else(|| self.call.error("invalid pattern capture"))?;
        self.captures[index] = Capture::Text(start, at);
        let found = self.rest(at, p)?;
        if found.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(found)
    }

    /// Matches `%bxy`. Returns the next subject and pattern offsets.
    fn balanced(&self, at: usize, p: usize) -> Result<Option<(usize, usize)>> {
        let [open, close, ..] = self.pattern[p..] else { return Err(self.call.error("unbalanced pattern")) };
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut level = 1_usize;
        for (offset, &byte) in self.subject.iter().enumerate().skip(at + 1) {
            self.call.run.work(1)?;
            if byte == close {
                level -= 1;
                if level == 0 {
                    return Ok(Some((offset + 1, p + 2)));
                }
            } else if byte == open {
                level += 1;
            }
        }
        Ok(None)
    }

    /// Matches `%f[set]`. Returns the next subject and pattern offsets.
    fn frontier(&self, at: usize, p: usize) -> Result<Option<(usize, usize)>> {
        if self.pattern.get(p) != Some(&b'[') {
            return Err(self.call.error("missing '[' after '%f' in pattern"));
        }
        let end = self.class_end(p)?;
        let set = &self.pattern[p + 1..end - 1];
        let before = at.checked_sub(1).map_or(0, |before| self.subject[before]);
        let here = self.subject.get(at).copied().unwrap_or(0);
        Ok((!in_set(before, set) && in_set(here, set)).then_some((at, end)))
    }

    /// Matches `%1` to `%9`, which repeat the text of an earlier capture. Returns the next subject offset.
    fn back_reference(&self, at: usize, digit: u8) -> Result<Option<usize>> {
        match digit.checked_sub(b'1').and_then(|index| self.captures.get(usize::from(index))) {
            None | Some(Capture::Open(_)) => Err(self.call.error("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(&Capture::Text(start, end)) => {
                self.call.run.work((end - start) / 64)?;
                Ok(self.subject[at..].starts_with(&self.subject[start..end]).then_some(at + end - start))
            }
        }
    }

    /// Returns the end of the character class that starts at `p`.
    fn class_end(&self, p: usize) -> Result<usize> {
        match self.pattern[p..] {
            [b'%'] => Err(self.call.error("malformed pattern (ends with '%')")),
            [b'%', ..] => Ok(p + 2),
            [b'[', ..] => {
                let mut end = p + 1 + usize::from(self.pattern.get(p + 1) == Some(&b'^'));
                // The first character belongs to the set even if it is `]`.
                while let Some(&byte) = self.pattern.get(end) {
                    end += if byte == b'%' { 2 } else { 1 };
                    if self.pattern.get(end) == Some(&b']') {
                        self.call.run.work((end - p) / 8)?;
                        return Ok(end + 1);
                    }
                }
                Err(self.call.error("malformed pattern (missing ']')"))
            }
            _ => Ok(p + 1),
        }
    }

    #[inline]
    fn fits(&self, at: usize, class: &[u8]) -> bool {
        self.subject.get(at).is_some_and(|&byte| match class {
            [b'.'] => true,
            [b'%', name] => in_class(byte, *name),
            [b'[', set @ .., _] => in_set(byte, set),
            literal => literal == [byte],
        })
    }
}

fn in_class(byte: u8, name: u8) -> bool {
    let is_in = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == name,
    };
    is_in == name.is_ascii_lowercase()
}

/// Returns whether `byte` is in `set`, the text between the brackets.
fn in_set(byte: u8, set: &[u8]) -> bool {
    let (mut rest, wanted) = set.strip_prefix(b"^").map_or((set, true), |rest| (rest, false));
    loop {
        let (is_in, length) = match *rest {
            [] => return !wanted,
            [b'%', name, ..] => (in_class(byte, name), 2),
            // A range has consumed the first half of `%%`, and Lua lets the second half escape the closing
            // bracket.
            [b'%'] => (byte == b']', 1),
            [least, b'-', most, ..] => ((least..=most).contains(&byte), 3),
            [single, ..] => (single == byte, 1),
        };
        if is_in {
            return wanted;
        }
        rest = &rest[length..];
    }
}
