//! The settings of dumps. `save` has pairs of seconds and changes. A dump is due when both of one pair are reached.

use std::time::Duration;

fn pairs(text: &str) -> Option<Vec<[u64; 2]>> {
    let numbers: Vec<u64> =
        text.split_ascii_whitespace().map(|word| word.parse().ok()).collect::<Option<_>>()?;
    let (pairs, odd) = numbers.as_chunks();
    (odd.is_empty() && pairs.iter().all(|[seconds, _]| *seconds > 0)).then(|| pairs.to_vec())
}

/// Reads the setting.
pub(crate) fn read(text: &str) -> Result<String, String> {
    let pairs = pairs(text).ok_or("Invalid save parameters")?;
    Ok(pairs.as_flattened().iter().map(u64::to_string).collect::<Vec<_>>().join(" "))
}

/// Whether the setting asks for a dump, so long and so many changes after the last one.
pub(crate) fn are_reached(text: &str, since: Duration, changed: u64) -> bool {
    pairs(text)
        .into_iter()
        .flatten()
        .any(|[seconds, changes]| since.as_secs() >= seconds && changed >= changes)
}

/// The names of the other files in a data directory, up to the first dot.
const RESERVED_STEMS: &str = "adoption appendonly appendonlydir aside capstan cluster-state data functions identity lock reached secret users";

/// Reads `dbfilename`. A dump must not overwrite another file of the data directory.
pub(crate) fn dump_name(text: &str) -> Result<String, String> {
    let (stem, ending) =
        (text.split('.').next().unwrap_or(text), text.rsplit_once('.').map_or("", |it| it.1));
    let is_reserved = RESERVED_STEMS.split(' ').any(|it| it == stem) && !matches!(ending, "rdb" | "db");
    // A dump has these endings while it is written, and after it was set aside.
    let is_derived =
        ending == "part" || matches!(ending.split_once('-'), Some(("kept" | "read" | "unread", _)));
    if !is_name(text) {
        Err("argument must be a file name, not a path".into())
    } else if is_reserved || is_derived {
        Err("the node uses this name for another file of its directory: choose a name that ends in .rdb"
            .into())
    } else {
        Ok(text.to_owned())
    }
}

/// Whether it leads out of no folder.
pub(crate) fn is_name(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && !text.contains(|letter: char| letter == '/' || letter.is_control())
}

#[test]
fn a_dump_is_due_when_both_numbers_of_one_pair_are_reached() {
    assert_eq!(read(" 60  1 5 100").as_deref(), Ok("60 1 5 100"));
    assert!(["60", "0 1", "5 -1", "a b"].into_iter().all(|text| read(text).is_err()));
    let due = |(seconds, changes)| are_reached("60 1 5 100", Duration::from_secs(seconds), changes);
    assert_eq!([(60, 1), (5, 100), (59, 99), (600, 0)].map(due), [true, true, false, false]);
    assert!(!are_reached("", Duration::MAX, u64::MAX));
}
