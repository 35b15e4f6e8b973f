//! Files as Redis has them, in a node's folder: the dump that SAVE writes, and what people bring along.
//!
//! * Out: [`points`] says when a dump is due, [`saving`] has one written at a time, [`dump`] writes it, with what is [`frozen`] for it.
//! * In: [`start`] chooses among the [`sources`], [`manifest`] knows the files of an append-only folder, [`reading`] takes each apart,
//!   [`filling`] makes keys of it, and [`versions`] says which ownership of their slots they belong to.
//!
//! None of it is the node's own log, which always comes first.

pub(crate) mod dump;
mod filling;
mod frozen;
mod manifest;
pub(crate) mod points;
mod reading;
pub(crate) mod saving;
pub(crate) mod sources;
pub(crate) mod start;
#[cfg(test)]
mod tests;
mod versions;

use std::io;
use std::path::Path;

/// Reads `dbfilename`. No other file of a data folder ends so.
pub(crate) fn dump_name(text: &str) -> Result<String, String> {
    match is_name(text) && text.ends_with(".rdb") {
        true => Ok(text.to_owned()),
        false => Err("argument must be a name that ends in .rdb, not a path".into()),
    }
}

/// Whether it leads out of no folder.
fn is_name(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && !text.contains(|letter: char| letter == '/' || letter.is_control())
}

/// Renames a file for good.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    to.parent().map_or(Ok(()), |dir| std::fs::File::open(dir)?.sync_all())
}
