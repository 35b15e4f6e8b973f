//! `capstan backup` and `capstan verify`: the verbs that talk to data nodes on their peer ports (decision 0024).
//!
//! [`create`] and [`restore`] go in rounds, each a bounded step at every primary ([`peers`]). A backup is a [`folder`] with a
//! [`manifest`]. The two verbs that only read one are here.

pub(super) mod adopt;
pub(super) mod compare;
mod create;
mod folder;
mod manifest;
mod peers;
mod replicas;
mod restore;
mod shape;
pub(super) mod unfinished;
mod until;

use crate::args::backup::{BackupArgs, BackupVerb};
use crate::output::{self, Ended};
use capstan_proto::env::{Boot, Clock, RealClock};
use folder::Reader;
use manifest::Manifest;
use serde_json::json;
use std::path::Path;
use std::time::Duration;

const SAY_EVERY: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(100);

pub(super) async fn run(BackupArgs { verb, ask }: BackupArgs) -> Result<Ended, Ended> {
    match verb {
        BackupVerb::Create(args) => create::run(&args, &ask).await?,
        BackupVerb::List { dir } => list(&dir, ask.json)?,
        BackupVerb::Verify { dir } => verify(&dir, ask.json).await?,
        BackupVerb::Restore(args) => restore::run(&args, &ask).await?,
        BackupVerb::AcceptPartial(steps) => unfinished::accept(steps, &ask).await?,
    }
    Ok(Ended::Well)
}

fn list(dir: &Path, json: bool) -> Result<(), Ended> {
    let found =
        folder::all_in(dir)?.into_iter().map(|dir| (folder::manifest(&dir), dir.display().to_string()));
    if json {
        output::json(&Vec::from_iter(found.map(|(read, dir)| match read {
            Ok(manifest) => json!({ "dir": dir, "keys": manifest.keys(), "backup": manifest }),
            Err(ended) => json!({ "dir": dir, "error": ended.why() }),
        })));
        return Ok(());
    }
    let rows = found.map(|(read, dir)| match read {
        Ok(manifest) => vec![dir, manifest.taken.clone(), manifest.contents()],
        Err(ended) => vec![dir, "-".to_owned(), ended.why().to_owned()],
    });
    output::table(&["BACKUP", "TAKEN", "WHAT"], rows);
    Ok(())
}

async fn verify(dir: &Path, json: bool) -> Result<(), Ended> {
    let manifest = folder::manifest(dir)?;
    check(dir, &manifest, json).await?;
    tell(&manifest, "is whole", json!({}), json);
    Ok(())
}

/// Reads every block and every effect.
async fn check(dir: &Path, manifest: &Manifest, json: bool) -> Result<(), Ended> {
    let (mut meter, mut read) = (Meter::new("read", manifest.bytes(), json), 0);
    for mut reader in Reader::all(dir, manifest).await? {
        while reader.next(|_, effect| read += effect.len() as u64).await? {
            meter.at(read);
        }
    }
    Ok(())
}

/// The last word about a backup; programs get `more` in the place of `what`.
fn tell(manifest: &Manifest, what: &str, mut more: serde_json::Value, json: bool) {
    if json {
        (more["keys"], more["backup"]) = (json!(manifest.keys()), json!(manifest));
        output::json(&more);
    } else {
        output::line(format!("the backup of {} ({}) {what}", manifest.taken, manifest.contents()));
    }
}

/// Tells people now and then how far something is.
struct Meter {
    what: &'static str,
    all: u64,
    began: Boot,
    said: Boot,
    json: bool,
}

impl Meter {
    fn new(what: &'static str, all: u64, json: bool) -> Self {
        Self { what, all, began: RealClock.boot(), said: RealClock.boot(), json }
    }

    fn at(&mut self, done: u64) {
        let now = RealClock.boot();
        if !self.json && now.since(self.said) >= SAY_EVERY && (1..self.all).contains(&done) {
            let part = done as f64 / self.all as f64;
            let left =
                output::duration((now.since(self.began).as_millis() as f64 * (1.0 / part - 1.0)) as u64);
            output::line(format!("  {:.0} % {}, about {left} left", 100.0 * part, self.what));
            self.said = now;
        }
    }
}
