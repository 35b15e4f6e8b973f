//! Case-insensitive lookup of a command's table row by name, in a few nanoseconds.
//!
//! A name is lower-cased into three `u64` words (no command name is longer than 24 bytes), and looked up in a
//! small open-addressed hash table that is built once from the command families.

use super::Spec;

/// A command's table row, with the dense id under which its statistics are kept.
#[derive(Debug, Clone, Copy)]
pub struct Command {
    pub spec: &'static Spec,
    /// The index among all rows, including subcommands.
    pub id: usize,
}

/// Maximum length of a command name, in bytes.
pub(crate) const NAME_MAX: usize = 24;
/// The size of the hash table of command names. The 252 commands of Redis 8 fill at most a quarter of it.
const BUCKETS: usize = 1024;

/// A command's name, lower-cased and packed into three words, and the id of its row.
type Named = ([u64; 3], usize);

/// A place in the hash table of names, with a packed name as in `Named`.
type Bucket = Option<([u64; 3], Command)>;

/// The rows of all commands, by name and by id.
#[derive(Debug)]
pub struct CommandTable {
    buckets: Box<[Bucket]>,
    commands: Vec<Command>,
    /// The lower-cased, packed names and the ids of each command's subcommands, indexed by the command's id.
    subcommands: Vec<Vec<Named>>,
}

impl CommandTable {
    /// Numbers the rows of `families` in order, and indexes them by name.
    pub(crate) fn new(families: &[&'static [Spec]]) -> Self {
        let mut table =
            Self { buckets: vec![None; BUCKETS].into(), commands: Vec::new(), subcommands: Vec::new() };
        for spec in families.iter().flat_map(|rows| rows.iter()) {
            let id = table.add(spec);
            let subcommands = spec.subcommands.iter().map(|sub| (fold(sub.name.as_bytes()), table.add(sub)));
            let subcommands: Vec<_> =
                subcommands.filter_map(|(folded, id)| folded.map(|folded| (folded, id))).collect();
            table.subcommands[id] = subcommands;
            if let Some(folded) = fold(spec.name.as_bytes()) {
                let mut at = bucket(&folded);
                while table.buckets[at].is_some() {
                    at = (at + 1) % BUCKETS;
                }
                table.buckets[at] = Some((folded, Command { spec, id }));
            }
        }
        table
    }

    fn add(&mut self, spec: &'static Spec) -> usize {
        self.commands.push(Command { spec, id: self.commands.len() });
        self.subcommands.push(Vec::new());
        self.commands.len() - 1
    }

    /// Looks up a top-level command by name.
    #[inline]
    #[must_use]
    pub(crate) fn command(&self, name: &[u8]) -> Option<Command> {
        let folded = fold(name)?;
        let mut at = bucket(&folded);
        loop {
            match self.buckets[at] {
                Some(([a, b, c], command)) if (a, b, c) == folded.into() => return Some(command),
                Some(_) => at = (at + 1) % BUCKETS,
                None => return None,
            }
        }
    }

    /// Looks up a subcommand of `container` by name.
    #[must_use]
    pub(crate) fn subcommand(&self, container: Command, name: &[u8]) -> Option<Command> {
        let folded = fold(name)?;
        let (_, id) = self.subcommands[container.id].iter().find(|(there, _)| *there == folded)?;
        Some(self.commands[*id])
    }

    /// Returns all rows in order of id. Subcommands follow their container.
    #[must_use]
    pub(crate) fn all(&self) -> &[Command] {
        &self.commands
    }
}

/// Returns the lower-cased name as three zero-padded words, or `None` if it cannot be a command name.
#[inline(always)]
fn fold(name: &[u8]) -> Option<[u64; 3]> {
    // A trailing zero byte would be indistinguishable from the padding.
    if name.len() > NAME_MAX || name.last() == Some(&0) {
        return None;
    }
    if name.len() <= 8 {
        return Some([lower(first_word(name)), 0, 0]);
    }
    let word = |at: usize| name.get(at..).map_or(0, |rest| lower(first_word(rest)));
    Some([word(0), word(8), word(16)])
}

/// Returns the first eight bytes as a little-endian word, padded with zeros. The word is assembled in a
/// register from overlapping reads, because loading it from a buffer that was just partly written would stall
/// the CPU.
#[inline]
fn first_word(bytes: &[u8]) -> u64 {
    let bytes = &bytes[..bytes.len().min(8)];
    match (bytes.first_chunk(), bytes.last_chunk()) {
        (Some(low), Some(high)) => {
            u64::from(u32::from_le_bytes(*low))
                | u64::from(u32::from_le_bytes(*high)) << (8 * (bytes.len() - 4))
        }
        (None, _) | (_, None) => match *bytes {
            [a, b, c] => u32::from_le_bytes([a, b, c, 0]).into(),
            [a, b] => u16::from_le_bytes([a, b]).into(),
            [a] => a.into(),
            _ => 0,
        },
    }
}

/// Lower-cases the ASCII capitals among eight bytes.
#[inline]
const fn lower(word: u64) -> u64 {
    const ONES: u64 = 0x0101_0101_0101_0101;
    let low = word & (0x7f * ONES);
    let at_least_a = low.wrapping_add((0x80 - b'A' as u64) * ONES);
    let above_z = low.wrapping_add((0x80 - b'Z' as u64 - 1) * ONES);
    let capital = (at_least_a & !above_z & !word) & (0x80 * ONES);
    word | (capital >> 2)
}

#[inline]
const fn bucket(folded: &[u64; 3]) -> usize {
    let mixed = (folded[0] ^ folded[1].rotate_left(23) ^ folded[2].rotate_left(41))
        .wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 54) as usize % BUCKETS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;
    use proptest::prelude::*;

    #[test]
    fn every_row_is_found_by_its_name_in_any_case_and_no_two_share_one() {
        for found in table().all() {
            if !found.spec.container.is_empty() {
                continue;
            }
            for name in [found.spec.name.to_lowercase(), found.spec.name.to_uppercase()] {
                assert_eq!(table().command(name.as_bytes()).map(|c| c.id), Some(found.id), "{name}");
            }
            for sub in found.spec.subcommands {
                assert_eq!(sub.container, found.spec.name, "{} names its container", sub.name);
                let there = table().subcommand(*found, sub.name.to_uppercase().as_bytes());
                assert_eq!(there.map(|c| c.spec.name), Some(sub.name));
            }
        }
        assert!(table().command(b"nosuchcommand").is_none());
        assert!(table().command(&[b'a'; 100]).is_none());
    }

    #[test]
    fn every_row_is_complete() {
        for found in table().all() {
            let spec = found.spec;
            assert!(!spec.name.is_empty() && spec.name.len() <= NAME_MAX, "{spec:?}");
            assert_eq!(spec.name, spec.name.to_lowercase());
            assert!(spec.arity != 0, "{}", spec.full_name());
        }
    }

    /// Checks that `text` is short, begins with a capital and does not end with a full stop.
    fn is_short_line(text: &str) -> bool {
        text.len() <= 80 && text.starts_with(|c: char| c.is_ascii_uppercase()) && !text.ends_with('.')
    }

    #[test]
    fn every_command_has_a_short_summary_and_complexity() {
        for Command { spec, .. } in table().all() {
            let name = spec.full_name();
            assert!(is_short_line(spec.summary), "{name}: {}", spec.summary);
            let (cost, letters) = spec.complexity.split_once(", ").unwrap_or((spec.complexity, ""));
            assert!(cost.starts_with("O(") || cost.starts_with("That of the "), "{name}: {cost}");
            let of_a_formula = cost.split(|c: char| !c.is_ascii_alphabetic()).filter(|word| word.len() == 1);
            for letter in of_a_formula.filter(|letter| *letter != "O" && *letter != "a") {
                let told = letters.split([' ', ',']).any(|word| word == letter);
                assert!(told, "{name}: what is {letter} in {}", spec.complexity);
            }
            for (_, news) in spec.history {
                assert!(!news.is_empty() && news.len() <= 80 && !news.ends_with('.'), "{name}: {news}");
            }
        }
    }

    proptest! {
        #[test]
        fn case_folding_equals_lower_casing(name in proptest::collection::vec(any::<u8>(), 0..=NAME_MAX)) {
            prop_assert_eq!(fold(&name), fold(&name.to_ascii_lowercase()));
            prop_assert_eq!(fold(&name) == fold(b"get"), name.eq_ignore_ascii_case(b"get"));
        }
    }
}
