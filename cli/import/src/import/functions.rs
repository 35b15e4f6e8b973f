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
    if wanted.is_empty() && !shared.has_resumed && shared.progress.lock().libraries == 0 {
        return Ok(());
    }
    for node in target.client.layout.serving() {
        let (present, label) = (libraries(&mut target.client, &node).await?, target.client.label(&node));
        let changed = Vec::from_iter(wanted.iter().filter(|(name, code)| present.get(*name) != Some(code)));
        // Deletions come first, because a function may have moved to another library, and its name must be free.
        for (name, code) in &present {
            let is_outdated = wanted.get(name).is_none_or(|new| new != code && changed.len() > 1);
            if is_outdated && target.state.owns(Id::of_library(name)) {
                let command = resp::encode::<&[u8]>(&[b"FUNCTION", b"DELETE", name]);
                check_reply(target.client.call(&node, 0, &command).await?, "FUNCTION DELETE", &label)?;
                deleted.extend((!wanted.contains_key(name)).then(|| name.clone()));
            }
        }
        for (name, code) in changed {
            let (id, what) = (Id::of_library(name), format!("the function library {}", name.escape_ascii()));
            if present.contains_key(name)
                && !target.state.owns(id)
                && shared.options.conflict != Conflict::Replace
            {
                target.conflict(id, &what)?;
                continue;
            }
            target.state.claim(&[id]).await?;
            let command = resp::encode::<&[u8]>(&[b"FUNCTION", b"LOAD", b"REPLACE", code]);
            check_reply(target.client.call(&node, 0, &command).await?, &what, &label)?;
        }
    }
    shared.progress.lock().libraries = wanted.len() as u64;
    target.state.release(&Vec::from_iter(deleted.iter().map(|name| Id::of_library(name)))).await
}
