//! `capstan inspect PATH`: shows the contents of a data node's directory, or of one file. It contacts no
//! server.

use crate::args::recovery::InspectArgs;
use crate::output::{self, Code, Ended};
use capstan_node::persistence::inspect::{self, Verdict};
use capstan_proto::env::Env;
use std::collections::BTreeMap;
use std::path::Path;

pub(crate) fn run(InspectArgs { dir, json }: InspectArgs) -> Ended {
    let (dir, findings) = match inspect::any(&Env::real(), &dir) {
        Ok(found) if !found.1.is_empty() => found,
        Ok(_) => {
            return Ended::usage(format!(
                "{} holds nothing of a data node: name the --dir of one",
                dir.display()
            ));
        }
        Err(why) => return Ended::usage(format!("{}: {why}", dir.display())),
    };
    let files = sizes(&dir, findings.iter().map(|it| &*it.about));
    if json {
        output::json(&serde_json::json!({ "files": files, "findings": findings }));
    } else {
        output::table(
            &["FILE", "SIZE"],
            files.into_iter().map(|(name, bytes)| vec![name, output::bytes(bytes)]),
        );
        output::line("");
        for it in &findings {
            output::line(format!(
                "{:<8} {}: {}",
                format!("{:?}", it.verdict).to_lowercase(),
                it.about,
                it.text
            ));
        }
    }
    match findings.iter().any(|it| it.verdict == Verdict::Damaged) {
        true => Ended::Reported { code: Code::Refused as u8 },
        false => Ended::Success,
    }
}

/// Returns the sizes in bytes of the files `names` under `dir`. A name that is a directory stands for the
/// files in it.
fn sizes<'a>(dir: &Path, names: impl Iterator<Item = &'a str>) -> BTreeMap<String, u64> {
    let within = |name: &str| match std::fs::read_dir(dir.join(name)) {
        Ok(all) => all.flatten().map(|entry| format!("{name}/{}", entry.file_name().display())).collect(),
        Err(_) => vec![name.to_owned()],
    };
    names
        .flat_map(within)
        .filter_map(|name| dir.join(&name).metadata().ok().map(|it| (name, it.len())))
        .collect()
}
