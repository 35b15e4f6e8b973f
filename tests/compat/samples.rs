//! Tests loading RDB files written by other servers: those of Redis 6.2 in this repository, and any in the
//! directory named by `RDB_SAMPLES`.
//!
//! `NAME_data.json` or `NAME.json` describes the contents of `NAME.rdb`. Files whose names start with one of
//! [`REFUSED`] must fail to load.

use capstan_node_store::Entry;
use capstan_node_store::hash::Hasher;
use capstan_node_store::object::Value as Stored;
use capstan_node_store::rdb::file::{self, RdbFileError, RdbItem};
use capstan_tests::process::capstan_node_in;
use serde_json::{Map, Value};
use std::path::Path;

/// Name prefixes of files that must be rejected: those with an unknown future version, damaged ones, and
/// those with empty collections.
const REFUSED: [&str; 3] = ["future", "invalid", "corrupt"];

#[test]
fn sample_files_of_other_servers_are_read_correctly() {
    check_directory(Path::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../node/src/commands/import/tests/redis-6.2.6"
    )));
    if let Some(more) = std::env::var_os("RDB_SAMPLES") {
        check_directory(Path::new(&more));
    }
}

fn check_directory(dir: &Path) {
    let (mut read, mut compared) = (0, 0);
    for file in std::fs::read_dir(dir).expect("a directory") {
        let path = file.expect("a file").path();
        let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
        if path.extension().is_none_or(|extension| extension == "json" || extension == "md") {
            continue;
        }
        if path.extension().is_some_and(|extension| extension == "aof") {
            starts_with(&path, !REFUSED.iter().any(|word| name.starts_with(word)));
            continue;
        }
        let mut keys = Map::new();
        let ended = read_file(&path, &mut keys);
        let is_refused = REFUSED.iter().any(|word| name.starts_with(word));
        assert_eq!(ended.is_err(), is_refused, "{name}: {ended:?}");
        starts_with(&path, ended.is_ok());
        read += 1;
        if let Some(wanted) = wanted(&path).filter(|_| !is_refused) {
            for (key, value) in wanted.iter().filter(|(key, _)| !key.starts_with("__")) {
                let found = keys.get(key).unwrap_or_else(|| panic!("{name}: no {key}"));
                assert_eq!(in_order(found), in_order(value), "{name}: {key}");
                compared += 1;
            }
        }
    }
    assert!(read > 0, "the directory has no files");
    println!("{read} files read, {compared} values compared");
}

/// A node starts with a file that is sound, if need be without what it cannot keep, and names one that is
/// not.
fn starts_with(path: &Path, is_sound: bool) {
    let dir = tempfile::tempdir().expect("a directory");
    let name = if path.extension().is_some_and(|it| it == "aof") { "appendonly.aof" } else { "dump.rdb" };
    std::fs::copy(path, dir.path().join(name)).expect("a copy");
    let Err(why) = capstan_node_in(dir.path(), &[]) else { return assert!(is_sound, "{}", path.display()) };
    let why = why.to_string();
    assert!(
        why.contains(name) && why.contains("cannot be kept here") == is_sound,
        "{}: {why}",
        path.display()
    );
    assert_eq!(
        capstan_node_in(dir.path(), &["--leave-out-unknown", "yes"]).is_ok(),
        is_sound,
        "{}",
        path.display()
    );
}

fn read_file(path: &Path, keys: &mut Map<String, Value>) -> Result<usize, RdbFileError> {
    let bytes = std::fs::read(path).expect("a file");
    file::read(&bytes, &Hasher::seeded(1), |found| match found {
        RdbItem::Key(entry) => {
            keys.insert(text(entry.key()), shown(&entry));
        }
        RdbItem::Foreign { key, what, .. } => println!("{}: {} is {what}", path.display(), text(key)),
        RdbItem::Import { slots, .. } => println!("{}: slots {slots:?} are being imported", path.display()),
        RdbItem::Command { db, .. } => println!("{}: a command in database {db}", path.display()),
        RdbItem::SearchIndexes(_) | RdbItem::SkippedIndex(_) | RdbItem::DragonflySearch(_) => {
            println!("{}: search indexes", path.display())
        }
        RdbItem::Functions(source) => println!("{}: functions of {} bytes", path.display(), source.len()),
    })
}

/// What lies beside a file about its content, if it is about keys alone.
fn wanted(path: &Path) -> Option<Map<String, Value>> {
    let stem = path.file_stem()?.to_string_lossy().into_owned();
    let beside = [format!("{stem}_data.json"), format!("{stem}.json")];
    let text = beside.iter().find_map(|name| std::fs::read_to_string(path.with_file_name(name)).ok())?;
    serde_json::from_str(&format!("{{{text}}}")).ok()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn shown(entry: &Entry) -> Value {
    let string = |bytes: &[u8]| Value::String(text(bytes));
    match Stored::of(entry) {
        Stored::Text(value) => string(value),
        Stored::List(list) => list.iter_from(0).map(|element| string(&element)).collect(),
        Stored::Stream(stream) => {
            stream.entries.by_node().flatten().map(|it| Value::String(it.id.to_string())).collect()
        }
        Stored::Registered(value) => string(value.data_type.name.as_bytes()),
        Stored::Set(set) => set.iter().map(|member| string(&member)).collect(),
        Stored::Hash(hash) => hash.iter().map(|(field, value)| (text(field), string(value))).collect(),
        Stored::Zset(zset) => zset
            .iter()
            .map(|(member, score)| (text(&member), Value::String(score.value().to_string())))
            .collect(),
    }
}

/// Elements in a fixed order, and numbers in one form.
fn in_order(value: &Value) -> Vec<String> {
    let form = |value: &Value| {
        let text = value.as_str().unwrap_or_default();
        text.parse::<f64>().map_or_else(|_| text.to_owned(), |number| number.to_string())
    };
    let mut all: Vec<String> = match value {
        Value::Array(all) => all.iter().map(form).collect(),
        Value::Object(all) => all.iter().map(|(name, value)| format!("{name}={}", form(value))).collect(),
        one => vec![form(one)],
    };
    all.sort();
    all
}
