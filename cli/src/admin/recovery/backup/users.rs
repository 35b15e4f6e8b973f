//! Restores the ACL users of a backup, which are part of its cluster state. It does no I/O.
//!
//! A cluster that already has users keeps them unless `--replace` is given, so that a restore cannot silently
//! bring back a revoked password. A restore never deletes a user.

use super::manifest::Manifest;
use crate::admin::view::View;
use crate::args::recovery::RestoreArgs;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::users::{Stage, UserChange};

/// Plans the restore of the backup's ACL users that differ from the cluster's. Appends the request and its
/// description, or only a note on why they are not restored.
pub(super) fn plan(
    manifest: &Manifest,
    view: &View,
    args: &RestoreArgs,
    requests: &mut Vec<Verb>,
    descriptions: &mut Vec<String>,
) {
    let (stored, present) = (manifest.state().unwrap_or_default().users, &view.topology.users);
    let differing =
        stored.iter().filter(|(name, user)| present.get(name).is_none_or(|it| it.rules != user.rules));
    let edits = Vec::from_iter(differing.map(|(name, user)| present.edit(name, Some(user.rules.clone()))));
    if edits.is_empty() {
        return;
    }
    let names = Vec::from_iter(edits.iter().map(|edit| edit.name.escape_debug().to_string())).join(", ");
    let is_first = present.stage() != Stage::InUse;
    if args.keep_settings {
        descriptions
            .push(format!("the backup's ACL users {names} are not restored, because of --keep-settings"));
    } else if is_first || args.replace {
        let replaced = edits.iter().map(|edit| &edit.name).filter(|name| present.get(name).is_some());
        let replaced = Vec::from_iter(replaced.map(|name| name.escape_debug().to_string())).join(", ");
        requests.push(Verb::Users((&UserChange { edits, is_first, password: None }).into()));
        descriptions.push(format!("the cluster gets the ACL users {names}"));
        if !replaced.is_empty() {
            descriptions.push(format!(
                "warning: the ACL users {replaced} get back the passwords and rights that they had in the backup, \
                 also as the users of a standby's links; --keep-settings keeps the present ones"
            ));
        }
    } else {
        descriptions.push(format!("the cluster keeps its ACL users: --replace would restore {names}"));
    }
}
