//! Copies function libraries. As with keys, the import replaces or deletes only those that it wrote, and
//! `--on-conflict` decides about the others.

use super::target::Target;
use super::{Conflict, Shared};
use crate::client::{Client, check_reply};
use crate::id::Id;
use crate::resp::{self, Reply};
use crate::{Error, Result};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the code of each library on `node`, by name.
pub(super) async fn libraries(client: &mut Client, node: &str) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let reply = client.call(node, 0, &resp::encode(&["FUNCTION", "LIST", "WITHCODE"])).await?;
    // Redis 6 has no functions. Neither has Dragonfly, which knows only FUNCTION FLUSH.
    if matches!(&reply, Reply::Error(why) if why.starts_with("ERR unknown command") || why.starts_with("ERR Unknown subcommand"))
    {
        return Ok(BTreeMap::new());
    }
    let reply = check_reply(reply, "FUNCTION LIST", &client.label(node)).map_err(|error| match error {
        Error::Refused(why) => Error::Refused(format!("{why}; --no-functions imports only the keys")),
        Error::Unavailable(_) => error,
    })?;
    let field = |library: &Reply, name: &str| {
        let pairs = library.items().as_chunks::<2>().0;
        pairs.iter().find(|[key, _]| key.bytes() == name.as_bytes()).map(|[_, value]| value.bytes().to_vec())
    };
    Ok(reply
        .items()
        .iter()
        .filter_map(|it| field(it, "library_name").zip(field(it, "library_code")))
        .collect())
}

/// Gives every primary of the target the libraries that any primary of the source has.
pub(super) async fn copy(shared: &Shared, source: &mut Client, target: &mut Target) -> Result<()> {
    let (mut wanted, mut deleted) = (BTreeMap::new(), BTreeSet::new());
    for node in source.layout.serving() {
        wanted.append(&mut libraries(source, &node).await?);
    }
    let may_have_libraries =
        shared.has_resumed || shared.progress.lock().libraries > 0 || !target.maybe_revived.is_empty();
    if wanted.is_empty() && !may_have_libraries {
        return Ok(());
    }
    for node in target.client.layout.serving() {
        let (present, label) = (libraries(&mut target.client, &node).await?, target.client.label(&node));
        let foreign =
            present.keys().map(|name| Id::of_library(name)).filter(|id| !target.owns_definition(*id));
        // A revived library could clash with any other, through the name of a function.
        if !target.defer_revived(foreign.collect()).await?.is_empty() {
            continue;
        }
        // Deletions come first, because a function may have moved to another library, and its name must be free.
        for name in present.keys().filter(|name| !wanted.contains_key(*name)) {
            if target.owns_definition(Id::of_library(name)) {
                delete(&mut target.client, &node, name).await?;
                deleted.insert(name.clone());
            }
        }
        let mut changed =
            Vec::from_iter(wanted.iter().filter(|(name, code)| present.get(*name) != Some(code)));
        while let Some((name, code)) = changed.pop() {
            let (id, what) = (Id::of_library(name), format!("the function library {}", name.escape_ascii()));
            if present.contains_key(name)
                && !target.owns_definition(id)
                && shared.options.conflict != Conflict::Replace
            {
                target.conflict(id, &what)?;
                continue;
            }
            target.state.claim(&[id]).await?;
            let command = resp::encode::<&[u8]>(&[b"FUNCTION", b"LOAD", b"REPLACE", code]);
            let mut reply = target.client.call(&node, 0, &command).await?;
            if matches!(&reply, Reply::Error(why) if why.contains("already exists")) {
                // The function is still in a library that waits for its new code.
                for (waiting, _) in changed.iter().filter(|(name, _)| present.contains_key(*name)) {
                    if target.owns_definition(Id::of_library(waiting))
                        || shared.options.conflict == Conflict::Replace
                    {
                        delete(&mut target.client, &node, waiting).await?;
                    }
                }
                reply = target.client.call(&node, 0, &command).await?;
            }
            check_reply(reply, &what, &label)?;
        }
    }
    shared.progress.lock().libraries = wanted.len() as u64;
    target.state.release(&Vec::from_iter(deleted.iter().map(|name| Id::of_library(name)))).await
}

/// Deletes the library `name` on `node`, if it is still there.
async fn delete(client: &mut Client, node: &str, name: &[u8]) -> Result<()> {
    match client.call(node, 0, &resp::encode::<&[u8]>(&[b"FUNCTION", b"DELETE", name])).await? {
        Reply::Error(why) if why.contains("Library not found") => Ok(()),
        reply => check_reply(reply, "FUNCTION DELETE", &client.label(node)).map(drop),
    }
}
