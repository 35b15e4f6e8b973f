//! The settings for RDB dumps. `save` holds pairs of seconds and changes. A dump is due when both numbers of
//! one pair are reached.

use super::units::Unit;
use super::{Config, Key, Value};
use std::time::Duration;

/// Redis' default of `save`.
pub(super) const REDIS_SAVE: &str = "3600 1 300 100 60 10000";

fn pairs(text: &str) -> Option<Vec<[u64; 2]>> {
    let words = Vec::from_iter(text.split_ascii_whitespace());
    let (pairs, []) = words.as_chunks::<2>() else { return None };
    let pair = |[time, changes]: &[&str; 2]| {
        Some([Unit::Seconds.parse(time).ok().filter(|seconds| *seconds > 0)?, changes.parse().ok()?])
    };
    pairs.iter().map(pair).collect()
}

impl Config {
    /// Gives `save` Redis' default on a standalone node that has a data directory and no WAL, unless an
    /// operator has set it. Runs at the start and after each CONFIG SET, which may have turned the WAL off.
    pub(super) fn apply_default_save(&self) {
        let mut book = self.book.lock();
        // Remember in `save_is_explicit` that an operator has set `save`, because CONFIG REWRITE empties
        // `unsaved`.
        let is_set = book.configured.contains_key(&Key::Save) || book.unsaved.contains(&Key::Save);
        book.origin.save_is_explicit |= is_set;
        let has_directory = !self.text(Key::Dir).is_empty();
        if !book.origin.save_is_explicit && !self.in_cluster() && has_directory && self.is_persistence_off() {
            self.store(Key::Save, Value::Text(REDIS_SAVE.to_owned()));
        }
    }

    /// Returns whether both the WAL and automatic dumps are off.
    pub(crate) fn is_persistence_off(&self) -> bool {
        self.number(Key::Appendonly) == 0 && self.text(Key::Save).is_empty()
    }

    /// Returns a warning if the node does not write its keys to disk by itself: it has no data directory, or
    /// both the WAL and automatic dumps are off.
    pub(super) fn persistence_warning(&self) -> Option<&'static str> {
        if self.text(Key::Dir).is_empty() {
            Some(
                "this node has no data directory, so its keys are lost when it stops: start it with --dir to keep them",
            )
        } else if self.is_persistence_off() {
            Some(
                "appendonly is no and save is empty, so this node loses its keys when it stops, except for those that \
                 SAVE has written: set appendonly yes to keep them",
            )
        } else {
            None
        }
    }
}

/// Parses a `save` value and returns its canonical form.
pub(crate) fn read(text: &str) -> Result<String, String> {
    let pairs = pairs(text).ok_or("Invalid save parameters")?;
    Ok(pairs.as_flattened().iter().map(u64::to_string).collect::<Vec<_>>().join(" "))
}

/// Returns whether the `save` rules in `text` call for a dump, given the time and the number of changes since
/// the last one.
pub(crate) fn is_dump_due(text: &str, since: Duration, changed: u64) -> bool {
    pairs(text)
        .into_iter()
        .flatten()
        .any(|[seconds, changes]| since.as_secs() >= seconds && changed >= changes)
}

/// The names of the node's own files in a data directory, up to the first dot. `dbfilename` must not collide
/// with them.
const RESERVED_STEMS: &str = "adoption appendonly appendonlydir aside capstan cluster-state data functions identity lock reached secret users wanted-settings";

/// Validates `dbfilename`. A dump must not overwrite another file in the data directory.
pub(crate) fn dump_name(text: &str) -> Result<String, String> {
    let (stem, ending) =
        (text.split('.').next().unwrap_or(text), text.rsplit_once('.').map_or("", |it| it.1));
    let is_reserved = RESERVED_STEMS.split(' ').any(|it| it == stem) && !matches!(ending, "rdb" | "db");
    // A dump gets these extensions while it is being written, and after it was set aside.
    let is_derived =
        ending == "part" || matches!(ending.split_once('-'), Some(("kept" | "read" | "unread", _)));
    if !is_file_name(text) {
        Err("argument must be a file name, not a path".into())
    } else if is_reserved || is_derived {
        Err("the node uses this name for another file of its directory: choose another, such as dump.rdb"
            .into())
    } else {
        Ok(text.to_owned())
    }
}

/// Returns whether `text` is a plain file name, which cannot escape its directory.
pub(crate) fn is_file_name(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && !text.contains(|letter: char| letter == '/' || letter.is_control())
}

#[test]
fn a_dump_is_due_when_both_numbers_of_one_pair_are_reached() {
    assert_eq!(read(" 60  1 5 100").as_deref(), Ok("60 1 5 100"));
    assert!(["60", "0 1", "5 -1", "a b"].into_iter().all(|text| read(text).is_err()));
    let due = |(seconds, changes)| is_dump_due("60 1 5 100", Duration::from_secs(seconds), changes);
    assert_eq!([(60, 1), (5, 100), (59, 99), (600, 0)].map(due), [true, true, false, false]);
    assert!(!is_dump_due("", Duration::MAX, u64::MAX));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loaded(file: &str) -> Config {
        crate::config::load::load(Some(file), |_| None, []).expect("valid")
    }

    fn set(config: &Config, name: &str, value: &str) {
        config.apply(config.plan(&[(name.as_bytes(), value.as_bytes())]).expect("allowed"));
    }

    #[test]
    fn only_a_standalone_node_with_a_directory_and_no_wal_saves_by_default() {
        for (file, save, warns) in [
            ("dir = 'd'", REDIS_SAVE, false),
            ("dir = 'd'\nsave = '5 5'", "5 5", false),
            ("dir = 'd'\nsave = ''", "", true),
            ("dir = 'd'\nappendonly = true", "", false),
            ("dir = 'd'\nmeta = 'a:1'", "", false),
            ("dir = 'd'\nmeta = 'a:1'\nappendonly = false", "", true),
            ("", "", true),
            ("save = '5 5'", "5 5", true),
        ] {
            let config = loaded(file);
            assert_eq!(
                (&*config.shown(Key::Save), config.persistence_warning().is_some()),
                (save, warns),
                "{file}"
            );
            assert!(config.unsaved().is_empty(), "CONFIG REWRITE does not write a default");
        }
    }

    #[test]
    fn disabling_the_wal_enables_the_default_save_schedule_unless_save_is_set() {
        let config = loaded("dir = 'd'\nappendonly = true");
        set(&config, "appendonly", "no");
        assert_eq!(config.shown(Key::Save), REDIS_SAVE);
        set(&config, "appendonly", "yes");
        assert_eq!(
            config.shown(Key::Save),
            REDIS_SAVE,
            "without CONFIG REWRITE the next start reads the dump"
        );
        set(&config, "save", "");
        config.mark_saved(&config.unsaved());
        set(&config, "appendonly", "no");
        assert_eq!(config.shown(Key::Save), "");
    }
}
