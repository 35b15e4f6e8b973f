//! Builds the request that restores the function libraries in a backup's cluster state. Does no I/O.
//!
//! A restore adds them to the cluster's libraries and deletes none, because backups made by older versions do
//! not record libraries.

use super::manifest::Manifest;
use crate::admin::view::View;
use crate::output::Ended;
use capstan_proto::library::{Conflict, LibraryChange, Policy, Scope};
use capstan_proto::rpc::v1::verb::Verb;

/// Returns the request that loads the libraries that the cluster lacks, with a description of it, or `None`
/// if it lacks none.
pub(super) fn request(
    manifest: &Manifest,
    view: &View,
    policy: Policy,
) -> Result<Option<(Verb, String)>, Ended> {
    let (stored, present) = (manifest.state().unwrap_or_default().libraries, &view.topology.libraries);
    let libraries = Vec::from_iter(stored.iter().filter(|it| present.get(&it.name) != Some(*it)).cloned());
    if libraries.is_empty() {
        return Ok(None);
    }
    let names = Vec::from_iter(libraries.iter().map(|library| library.name.as_str())).join(", ");
    let change = LibraryChange::Load { libraries, policy };
    present.after(&change, Scope::Cluster).map_err(|conflict| {
        let remedy = match conflict {
            Conflict::LibraryExists(_) => " with other code. Pass --replace to replace it",
            Conflict::FunctionExists(_) => " in another library. Remove that one with FUNCTION DELETE",
            Conflict::NotFound | Conflict::TooLarge { .. } => "",
        };
        Ended::refused(format!("the backup's function libraries cannot be restored: {conflict}{remedy}"))
    })?;
    Ok(Some((Verb::Libraries((&change).into()), format!("the cluster gets the function libraries {names}"))))
}
