//! Reads a configuration file from disk, with the files that it includes. `capstan_node::config::file` has
//! the syntax.

use capstan_node::config::file::{self, Contents, Entry, FileError, Format, Place};
use capstan_node::config::redis_conf::INCLUDE;
use capstan_node::config::{Config, Key, foreign};
use capstan_node::resp::glob::{self, Case};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Maximum size of one file. Redis' default file, with all its comments, is about 110 KiB.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// Maximum nesting depth of includes.
const DEPTH_MAX: usize = 16;
/// Maximum total number of included files.
const FILES_MAX: usize = 1000;

/// Reads one file, and fails if it exceeds `FILE_BYTES_MAX`.
pub(crate) fn bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "a configuration file may have {} MiB at most",
            FILE_BYTES_MAX >> 20
        )));
    }
    Ok(bytes)
}

/// Parses `bytes`, read from `path`. Each `include` is replaced by the entries of the files that it names.
pub(crate) fn contents(path: &Path, bytes: &[u8]) -> Result<Contents, FileError> {
    let mut contents = file::parse(path, bytes)?;
    if contents.format == Format::Redis {
        let mut includes = Includes { open: vec![identity(path)], ..Includes::default() };
        includes.expand(contents.entries)?;
        contents.entries = includes.entries;
    }
    Ok(contents)
}

/// Adds the files named by `--include`, as if they were `include` lines at the end of the redis.conf.
pub(crate) fn with_included(contents: Contents, patterns: &[String]) -> Result<Contents, FileError> {
    let dir = contents.entries.iter().rfind(|entry| entry.name == Key::Dir.row().name);
    let base = dir.map(|entry| PathBuf::from(&entry.value)).unwrap_or_default();
    let mut includes = Includes { entries: contents.entries, base, ..Includes::default() };
    let lines = patterns.iter().map(|pattern| Entry {
        name: INCLUDE.to_owned(),
        written: format!("--{INCLUDE}"),
        value: pattern.clone(),
        place: Place { file: "the command line".to_owned(), line: 1 },
    });
    includes.expand(lines.collect())?;
    Ok(Contents { format: Format::Redis, entries: includes.entries, ..contents })
}

#[derive(Default)]
struct Includes {
    entries: Vec<Entry>,
    /// The files that are being read, outermost first.
    open: Vec<PathBuf>,
    /// The base of relative paths. It follows each `dir` line, because Redis changes directory as it reads
    /// that line.
    base: PathBuf,
    count: usize,
}

impl Includes {
    fn expand(&mut self, entries: Vec<Entry>) -> Result<(), FileError> {
        for mut entry in entries {
            if entry.name == INCLUDE {
                let paths = matching(&self.base, Path::new(&entry.value));
                for path in paths.map_err(|why| entry.error(why))? {
                    self.include(&entry, &path)?;
                }
                continue;
            }
            if entry.name == Key::Dir.row().name {
                self.base.push(&entry.value);
                entry.value = self.base.display().to_string();
            }
            self.entries.push(entry);
        }
        Ok(())
    }

    fn include(&mut self, entry: &Entry, path: &Path) -> Result<(), FileError> {
        let (name, own) = (path.display().to_string(), identity(path));
        self.count += 1;
        if self.open.contains(&own) {
            return Err(entry.error(format!("{name} includes itself")));
        }
        if self.open.len() > DEPTH_MAX || self.count > FILES_MAX {
            return Err(entry.error(format!("includes may nest {DEPTH_MAX} deep and name {FILES_MAX} files")));
        }
        let bytes = bytes(path).map_err(|why| entry.error(format!("{name}: {why}")))?;
        self.open.push(own);
        self.expand(file::parse_directives(&name, &bytes)?.entries)?;
        self.open.pop();
        Ok(())
    }
}

/// Returns the canonical path, which identifies a file however it is named. Falls back to `path` itself.
fn identity(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Returns the sorted paths that match `pattern`, relative to `base`. A glob may match nothing, while a plain
/// path is returned even if it does not exist.
fn matching(base: &Path, pattern: &Path) -> Result<Vec<PathBuf>, String> {
    let (mut paths, mut is_pattern) = (vec![base.to_owned()], false);
    for part in pattern {
        if !part.as_bytes().iter().any(|byte| b"*?[".contains(byte)) {
            paths.iter_mut().for_each(|path| path.push(part));
            continue;
        }
        is_pattern = true;
        let mut found = Vec::new();
        for dir in &paths {
            found.extend(children(dir, part.as_bytes()).map_err(|why| format!("{}: {why}", dir.display()))?);
            if found.len() > FILES_MAX {
                return Err(format!("the pattern matches more than {FILES_MAX} files"));
            }
        }
        paths = found;
    }
    // Keep paths whose metadata cannot be read, so that opening them reports the error.
    paths
        .retain(|path| !is_pattern || path.metadata().map_or_else(|why| !is_absent(&why), |it| !it.is_dir()));
    paths.sort();
    Ok(paths)
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Returns the entries of `dir` that match `pattern`. As in a shell, a hidden file matches only a pattern
/// that starts with a dot.
fn children(dir: &Path, pattern: &[u8]) -> io::Result<Vec<PathBuf>> {
    let listing = match Path::new(".").join(dir).read_dir() {
        Err(why) if is_absent(&why) => return Ok(Vec::new()),
        listing => listing?,
    };
    let mut found = Vec::new();
    for child in listing {
        let name = child?.file_name();
        let is_hidden = name.as_bytes().starts_with(b".") && !pattern.starts_with(b".");
        if !is_hidden && glob::matches(pattern, name.as_bytes(), Case::Exact) {
            found.push(dir.join(name));
        }
    }
    Ok(found)
}

/// Fails if a Redis append-only file exists under a custom name. The node would not load it, and would serve
/// older data or none. `given` has the names and values from the configuration file and the flags.
pub(crate) fn check_aof_names<'a>(
    config: &Config,
    given: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), String> {
    let dir = config.text(Key::Dir);
    for (name, value) in given.filter(|(name, _)| ["appenddirname", "appendfilename"].contains(name)) {
        let usual = foreign::find(name).and_then(|directive| directive.shown).unwrap_or(value);
        let path = Path::new(dir.as_str()).join(value);
        if !dir.is_empty() && !value.is_empty() && value != usual && path.exists() {
            let path = path.display();
            return Err(format!("{name}: {path} would not be loaded: rename it to {usual}, or move it away"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
