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

/// Reads `dbfilename`. No other file of a data folder ends so.
pub(crate) fn dump_name(text: &str) -> Result<String, String> {
    match is_name(text) && text.ends_with(".rdb") {
        true => Ok(text.to_owned()),
        false => Err("argument must be a name that ends in .rdb, not a path".into()),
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
