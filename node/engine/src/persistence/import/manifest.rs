//! The manifest of an append-only folder of Redis 7: a line a file, pairs of a word and its value. Pure.

use crate::resp::args::Args;
use crate::resp::inline;
use std::collections::BTreeSet;

/// The names of the files that hold the data, in the order in which they are read: the base, then what came after it.
/// `there`: what the folder holds, by which a manifest is known that has lost whole lines.
pub(super) fn read(text: &[u8], mut there: BTreeSet<String>) -> Result<Vec<String>, String> {
    if !text.ends_with(b"\n") {
        return Err("it ends within a line".into());
    }
    let (mut base, mut later) = (None, Vec::new());
    let lines = (1..).zip(text.split(|byte| *byte == b'\n'));
    for (number, line) in lines.filter(|(_, line)| !matches!(line.first(), None | Some(b'#'))) {
        match file(line).inspect(|(name, _)| _ = there.remove(name)) {
            Some((name, b'b')) if base.is_none() => base = Some(name),
            Some((name, b'i')) if !later.contains(&name) => later.push(name),
            // History: it waits to be removed.
            Some((_, b'h')) => {}
            Some(_) | None => return Err(format!("line {number} names no further file of this directory")),
        }
    }
    if let Some(name) = there.iter().find(|name| name.ends_with(".incr.aof")) {
        return Err(format!("it says nothing of {name}, which lies beside it"));
    }
    let names: Vec<String> = base.into_iter().chain(later).collect();
    if names.is_empty() { Err("it names no file".into()) } else { Ok(names) }
}

/// Name and type.
fn file(line: &[u8]) -> Option<(String, u8)> {
    let (mut spans, mut bytes) = (Vec::new(), Vec::new());
    inline::split(line, &mut spans, &mut bytes).ok()?;
    let words = Args::new(&bytes, &spans, &[]);
    let value = |word| words.get((0..words.len()).step_by(2).find(|at| words.is(*at, word))? + 1);
    let name = str::from_utf8(value("file")?).ok().filter(|name| crate::config::dumps::is_name(name))?;
    Some((name.to_owned(), *value("type")?.first()?))
}

#[test]
fn the_base_comes_first_history_is_passed_over_and_no_name_leads_elsewhere() {
    let text = b"# so\nfile a.2 seq 2 type i\nfile old seq 1 type h\ntype b seq 2 file \"a b\" more x\n";
    assert!(read(text, ["a.3.incr.aof".to_owned()].into()).is_err());
    assert_eq!(read(text, BTreeSet::new()), Ok(vec!["a b".to_owned(), "a.2".to_owned()]));
    for wrong in
        ["", "\n", "file a type b", "file ../a type b\n", "file a\n", "file a type b\nfile c type b\n"]
    {
        assert!(read(wrong.as_bytes(), BTreeSet::new()).is_err(), "{wrong}");
    }
}
