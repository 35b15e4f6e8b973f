//! `capstan aside list|export|delete`: manages the data that a node has set aside in its directory. It
//! contacts no server, and is safe while the node runs.

use crate::args::recovery::{AsideArgs, AsideCommand};
use crate::output::{self, Ended};
use capstan_node::persistence::aside::entries::{Directory, Entry};
use capstan_proto::shell;
use serde_json::json;
use std::io::{IsTerminal, Write};
use std::path::Path;

pub(crate) fn run(AsideArgs { command, json }: AsideArgs) -> Ended {
    let done = match command {
        AsideCommand::List { dir } => open(&dir).map(|(directory, all)| list(&directory, &all, json)),
        AsideCommand::Export { dir, entry, file } => export(&dir, &entry, &file, json),
        AsideCommand::Delete { dir, entries, all, yes, dry_run } => chosen(&dir, (!all).then_some(&entries))
            .and_then(|(directory, entries)| {
                if dry_run {
                    list(&directory, &entries, json);
                    return Ok(());
                }
                if !yes && !entries.is_empty() {
                    confirm(&entries)?;
                }
                delete(&directory, &entries, json)
            }),
    };
    done.err().unwrap_or(Ended::Success)
}

fn open(dir: &Path) -> Result<(Directory, Vec<Entry>), Ended> {
    let is_missing = |name: &&str| dir.join(name).try_exists().is_ok_and(|is_there| !is_there);
    if !dir.is_dir() || ["identity", "data", "aside"].iter().all(is_missing) {
        return Err(Ended::usage(format!(
            "{} is not the directory of a data node: name the --dir of one",
            dir.display()
        )));
    }
    let directory = Directory::at(dir);
    let all =
        directory.list().map_err(|why| Ended::refused(format!("{} cannot be read: {why}", dir.display())))?;
    Ok((directory, all))
}

/// Opens the directory and returns the entries with these `names`, or all entries for `None`.
fn chosen(dir: &Path, names: Option<&Vec<String>>) -> Result<(Directory, Vec<Entry>), Ended> {
    let (directory, mut all) = open(dir)?;
    if let Some(name) = names.into_iter().flatten().find(|name| all.iter().all(|entry| entry.name != **name))
    {
        let dir = dir.display();
        return Err(Ended::refused(format!(
            "{dir} has no entry {name}: see `capstan aside list {quoted}`",
            quoted = shell::word(&dir)
        )));
    }
    all.retain(|entry| names.is_none_or(|names| names.contains(&entry.name)));
    Ok((directory, all))
}

fn list(directory: &Directory, all: &[Entry], json: bool) {
    if json {
        let row = |entry: &Entry| {
            let Entry { name, bytes, reason, time_ms } = entry;
            let path = directory.path(entry).display().to_string();
            json!({ "name": name, "bytes": bytes, "reason": reason, "why": reason.text(), "time_ms": time_ms, "path": path })
        };
        return output::json(&Vec::from_iter(all.iter().map(row)));
    }
    if all.is_empty() {
        return output::line("nothing is set aside");
    }
    let row = |entry: &Entry| {
        let time = if entry.time_ms == 0 { "-".to_owned() } else { output::time(entry.time_ms) };
        vec![entry.name.clone(), output::bytes(entry.bytes), time, entry.reason.text().to_owned()]
    };
    output::table(&["ENTRY", "SIZE", "SET ASIDE", "HOLDS"], all.iter().map(row));
}

fn export(dir: &Path, name: &str, file: &Path, json: bool) -> Result<(), Ended> {
    let (directory, entries) = chosen(dir, Some(&vec![name.to_owned()]))?;
    let to = file.display().to_string();
    for entry in &entries {
        let exported = directory.export(entry, file);
        let keys =
            exported.map_err(|why| Ended::refused(format!("{name} was not exported to {to}: {why}")))?;
        match json {
            true => output::json(&json!({ "name": name, "file": to, "keys": keys, "bytes": entry.bytes })),
            false => output::line(format!("exported {} to {to}", output::counted(keys, "key"))),
        }
    }
    Ok(())
}

fn confirm(entries: &[Entry]) -> Result<(), Ended> {
    if !std::io::stdin().is_terminal() {
        return Err(Ended::refused("nothing was deleted: there is no terminal to prompt on, so pass --yes"));
    }
    let (mut terminal, mut answer) = (std::io::stderr(), String::new());
    for entry in entries {
        let _ =
            writeln!(terminal, "{} ({}): {}", entry.name, output::bytes(entry.bytes), entry.reason.text());
    }
    let _ = write!(terminal, "These keys may exist nowhere else. Delete them permanently? [y/N] ");
    match std::io::stdin().read_line(&mut answer) {
        Ok(_) if ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) => Ok(()),
        Ok(_) | Err(_) => Err(Ended::refused("nothing was deleted")),
    }
}

fn delete(directory: &Directory, entries: &[Entry], json: bool) -> Result<(), Ended> {
    for entry in entries {
        directory
            .delete(entry)
            .map_err(|why| Ended::refused(format!("{} was not deleted: {why}", entry.name)))?;
        if !json {
            output::line(format!("deleted {} ({})", entry.name, output::bytes(entry.bytes)));
        }
    }
    if json {
        output::json(&json!({ "deleted": entries }));
    } else if entries.is_empty() {
        output::line("nothing is set aside");
    }
    Ok(())
}
