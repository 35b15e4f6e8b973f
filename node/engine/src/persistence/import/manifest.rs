//! Parses the manifest of a Redis 7 append-only directory. Each line describes one file with key-value pairs.

use capstan_node_resp::args::Args;
use capstan_node_resp::inline;
use std::collections::BTreeSet;

/// Returns the names of the data files in load order: the base file, then the incremental files.
/// `dir_entries` lists the directory, and is used to detect a manifest that has lost whole lines.
pub(super) fn read(text: &[u8], mut dir_entries: BTreeSet<String>) -> Result<Vec<String>, String> {
    if !text.ends_with(b"\n") {
        return Err("the last line is incomplete".into());
    }
    let (mut base, mut later) = (None, Vec::new());
    let lines = (1..).zip(text.split(|byte| *byte == b'\n'));
    for (number, line) in lines.filter(|(_, line)| !matches!(line.first(), None | Some(b'#'))) {
        match parse_line(line).inspect(|(name, _)| _ = dir_entries.remove(name)) {
            Some((name, b'b')) if base.is_none() => base = Some(name),
            Some((name, b'i')) if !later.contains(&name) => later.push(name),
            // A history file, which Redis has yet to delete.
            Some((_, b'h')) => {}
            Some(_) | None => {
                return Err(format!("line {number} is not a valid entry for another file in this directory"));
            }
        }
    }
    if let Some(name) = dir_entries.iter().find(|name| name.ends_with(".incr.aof")) {
        return Err(format!("it does not list {name}, which is in the same directory"));
    }
    let names: Vec<String> = base.into_iter().chain(later).collect();
    if names.is_empty() { Err("it names no file".into()) } else { Ok(names) }
}

/// Parses one line into the file's name and type letter.
fn parse_line(line: &[u8]) -> Option<(String, u8)> {
    let (mut spans, mut bytes) = (Vec::new(), Vec::new());
    inline::split(line, &mut spans, &mut bytes).ok()?;
    let words = Args::new(&bytes, &spans, &[]);
    let value = |word| words.get((0..words.len()).step_by(2).find(|at| words.is(*at, word))? + 1);
    let name = str::from_utf8(value("file")?).ok().filter(|name| crate::config::dumps::is_file_name(name))?;
    Some((name.to_owned(), *value("type")?.first()?))
}

#[test]
fn lists_base_first_skips_history_and_rejects_invalid_manifests() {
    let text = b"# so\nfile a.2 seq 2 type i\nfile old seq 1 type h\ntype b seq 2 file \"a b\" more x\n";
    assert!(read(text, ["a.3.incr.aof".to_owned()].into()).is_err());
    assert_eq!(read(text, BTreeSet::new()), Ok(vec!["a b".to_owned(), "a.2".to_owned()]));
    for wrong in
        ["", "\n", "file a type b", "file ../a type b\n", "file a\n", "file a type b\nfile c type b\n"]
    {
        assert!(read(wrong.as_bytes(), BTreeSet::new()).is_err(), "{wrong}");
    }
}
