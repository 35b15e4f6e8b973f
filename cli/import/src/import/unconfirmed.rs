//! Keys of the target that the import may or may not have written.
//!
//! The state directory of release 0.2.0 (format 1) records only hashes that can collide, so a match is no proof. And if
//! a shared target has a deleted key again after it may have lost writes, another writer may have created that key.
//! An older copy of the state directory lacks the keys that were imported after it was made.
//!
//! The import never deletes these keys. They stay in the file `unconfirmed`, and each run reports them, until
//! they are gone from the target or the import has written them. A cutover is refused while the list has keys
//! that the source has probably deleted.

use super::Shared;
use super::target::Target;
use crate::id::Id;
use crate::selection::{Key, Selection};
use crate::{Error, Result};
use std::collections::BTreeMap;
use std::fmt::Write;

pub(super) const FILE: &str = "unconfirmed";
/// Maximum keys that one notice names. The file has all of them.
const NAMED_MAX: usize = 1000;
const EXISTS_BATCH_KEYS: usize = 1024;

/// Why it is uncertain whether the import has written a key of the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Doubt {
    /// The source lacks the key, and nothing suggests that another client wrote it. The import overwrites the
    /// key if it reappears at the source.
    Gone,
    /// The source lacks the key, and another writer uses its database too. The key counts as a conflict if it
    /// reappears at the source.
    Missing,
    /// The recorded hash that this key matches may belong to a key in another database. The key counts as a
    /// conflict if the source has it.
    Ambiguous,
}

/// The keys of the target that the import may have written, each with the reason for the doubt. Database
/// numbers are those of the source.
pub(super) type Unconfirmed = BTreeMap<Key, Doubt>;

/// Quotes a name as redis-cli reads it. Bytes other than printable ASCII become `\xNN`, as do quotes and
/// backslashes.
fn quoted(name: &[u8]) -> String {
    let mut text = String::from('"');
    for byte in name {
        if matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\') {
            text.push(char::from(*byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text + "\""
}

fn unquoted(text: &str) -> Option<Vec<u8>> {
    let mut pieces = text.strip_prefix('"')?.strip_suffix('"')?.split("\\x");
    let mut name = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        name.push(u8::from_str_radix(digits, 16).ok()?);
        name.extend_from_slice(rest.as_bytes());
    }
    Some(name)
}

/// Returns the content of the file `unconfirmed`. It uses the target's database numbers, because that is
/// where the operator finds the keys.
pub(super) fn encode(keys: &Unconfirmed, selection: &Selection) -> String {
    let mut text = String::new();
    for (key, doubt) in keys {
        let word = match doubt {
            Doubt::Gone => "gone",
            Doubt::Missing => "missing",
            Doubt::Ambiguous => "ambiguous",
        };
        let _ = writeln!(text, "{word} {} {}", selection.target_db(key.db), quoted(&key.name));
    }
    text
}

/// Parses the content of the file `unconfirmed`, or returns `None` if it is damaged.
pub(super) fn decode(bytes: &[u8], selection: &Selection) -> Option<Unconfirmed> {
    let backward = selection.reversed();
    let entry = |line: &str| {
        let (word, rest) = line.split_once(' ')?;
        let (db, name) = rest.split_once(' ')?;
        let doubt = match word {
            "gone" => Doubt::Gone,
            "missing" => Doubt::Missing,
            "ambiguous" => Doubt::Ambiguous,
            _ => return None,
        };
        Some((Key::new(backward.target_db(db.parse().ok()?), &unquoted(name)?), doubt))
    };
    std::str::from_utf8(bytes).ok()?.lines().filter(|line| !line.is_empty()).map(entry).collect()
}

/// Lists `keys`, which the source has deleted, and which the import or another writer has put into the target.
pub(super) async fn add_missing(shared: &Shared, target: &mut Target, keys: Vec<Key>) -> Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    let selection = &shared.options.selection;
    let mut listed = target.state.load_unconfirmed(selection).await?;
    listed.extend(keys.into_iter().map(|key| (key, Doubt::Missing)));
    target.state.store_unconfirmed(&listed, selection).await?;
    review(shared, target).await
}

/// Updates the list of keys that the import may have written: removes those that the import has since
/// written or that the target no longer has, and reports the others.
pub(super) async fn review(shared: &Shared, target: &mut Target) -> Result<()> {
    let selection = &shared.options.selection;
    let mut listed = Vec::from_iter(target.state.load_unconfirmed(selection).await?);
    listed.retain(|(key, _)| !target.state.owns(Id::of_key(key)));
    let mut left = Unconfirmed::new();
    for batch in listed.chunks(EXISTS_BATCH_KEYS) {
        let keys = batch.iter().map(|(key, _)| (selection.target_db(key.db), &*key.name));
        let exist = target.client.exist(keys).await?;
        left.extend(batch.iter().zip(exist).filter(|(_, exists)| *exists).map(|(entry, _)| entry.clone()));
    }
    target.state.store_unconfirmed(&left, selection).await?;
    report(shared, &left);
    shared.progress.lock().unconfirmed = left.len() as u64;
    target.unconfirmed = left;
    Ok(())
}

/// Counts those `keys` that the source no longer has.
pub(super) fn count_deleted(keys: &Unconfirmed) -> usize {
    keys.values().filter(|doubt| **doubt != Doubt::Ambiguous).count()
}

/// Fails while the target has keys that were probably deleted at the source. A cutover would bring them back
/// for the clients.
pub(super) async fn check_cutover(shared: &Shared, target: &mut Target) -> Result<()> {
    review(shared, target).await?;
    match count_deleted(&target.unconfirmed) {
        0 => Ok(()),
        count => Err(Error::Refused(format!(
            "the cutover is refused, and writers go on at the source: the target has keys that the import may have \
             written and that the source no longer has ({count} in all). They are the `gone` and `missing` lines of {}. \
             Delete them at the target with UNLINK, or remove the lines of those that should stay, and run the import again",
            shared.options.state.join(FILE).display()
        ))),
    }
}

fn report(shared: &Shared, keys: &Unconfirmed) {
    let mut groups: BTreeMap<(Doubt, u8), Vec<&Key>> = BTreeMap::new();
    for (key, doubt) in keys {
        groups.entry((*doubt, shared.options.selection.target_db(key.db))).or_default().push(key);
    }
    for ((doubt, db), keys) in &groups {
        let names: Vec<String> = keys.iter().take(NAMED_MAX).map(|key| key.shown_name()).collect();
        let more = match keys.len() - names.len() {
            0 => String::new(),
            count => format!(", and {count} more"),
        };
        let reason = match doubt {
            Doubt::Gone => "were probably imported, and the source no longer has them",
            Doubt::Missing => "are not at the source, and were imported unless someone else wrote them",
            Doubt::Ambiguous => "may be imported, or may belong to someone else",
        };
        shared.notice(format!(
            "warning: these keys in database {db} of the target {reason}: {}{more}",
            names.join(", ")
        ));
    }
    if !groups.is_empty() {
        shared.notice(format!(
            "warning: the import cannot prove that it has written the keys above, so it \
             does not delete them. Delete the imported ones at the target with UNLINK, before clients switch to it. \
             {} lists all of them; remove the lines of the keys that should stay",
            shared.options.state.join(FILE).display()
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_round_trips_any_key_name_and_uses_the_target_databases() {
        let selection = Selection { database: Some((2, 5)), ..Selection::default() };
        let mut keys = Unconfirmed::from([(Key::new(2, b"a \"b\\x41\n"), Doubt::Gone)]);
        assert_eq!(encode(&keys, &selection), "gone 5 \"a \\x22b\\x5cx41\\x0a\"\n");
        keys.extend([Vec::new(), (0..=255).collect()].map(|name| (Key::new(2, &name), Doubt::Ambiguous)));
        assert_eq!(decode(encode(&keys, &selection).as_bytes(), &selection), Some(keys));
        for line in
            ["gone 5", "gone 256 \"a\"", "lost 5 \"a\"", "gone 5 \"\\x4\"", "gone 5 \"", "gone 5 \"\\xé\""]
        {
            assert_eq!(decode(line.as_bytes(), &selection), None, "{line}");
        }
    }
}
