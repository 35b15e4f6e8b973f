//! Copies the definitions of search indexes, and their aliases. As with keys, the replication stream only says
//! when to read them again, so every step can be repeated.
//!
//! The import owns an index by its whole definition. So it does not touch one that somebody else has created,
//! altered or replaced with another. An index holds no data, so one that cannot be copied only causes a warning.

mod definition;

use super::copier::Copier;
use super::memory::ADVICE;
use crate::client::{Client, Retries, check_reply};
use crate::resp::{self, Reply};
use crate::{Error, Result, now};
use definition::{Definition, value_of};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const BUILD_POLL_INTERVAL: Duration = Duration::from_millis(50);
const UNREPORTED: &str = "copying search indexes. FT.INFO does not report existing aliases, synonyms, PHONETIC and \
                          TEMPORARY, so those are left out; add aliases at the target with FT.ALIASADD";

/// What this run remembers about search indexes.
#[derive(Default)]
pub(super) struct Seen {
    /// The aliases that the replication streams have named. No command lists the others.
    pub(super) aliases: BTreeSet<Vec<u8>>,
    /// The indexes that the source had when they were last copied.
    names: Vec<Vec<u8>>,
    has_indexes: bool,
    notices: BTreeSet<String>,
}

enum Failure {
    /// Causes a retry or a warning.
    Server(Error),
    /// The state directory cannot be written, which ends the import.
    State(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Server(error)
    }
}

type Attempt = std::result::Result<(), Failure>;

fn refusal(why: &str) -> Attempt {
    Err(Error::Refused(why.into()).into())
}

fn any_primary(client: &Client) -> String {
    client.layout.serving().into_iter().next().unwrap_or_default()
}

/// Returns the name of each index, with a primary that has it.
async fn list(client: &mut Client) -> Result<BTreeMap<Vec<u8>, String>> {
    let mut names = BTreeMap::new();
    for node in client.layout.serving() {
        let reply = client.call(&node, 0, &resp::encode(&["FT._LIST"])).await?;
        if !matches!(&reply, Reply::Error(why) if why.starts_with("ERR unknown command")) {
            let reply = check_reply(reply, "FT._LIST", &client.label(&node))?;
            names.extend(reply.items().iter().map(|name| (name.bytes().to_vec(), node.clone())));
        }
    }
    Ok(names)
}

/// Returns FT.INFO of an index or an alias, or `None` if there is none of this name.
async fn info(client: &mut Client, node: &str, name: &[u8]) -> Result<Option<Reply>> {
    let reply = client.call(node, 0, &resp::encode(&[b"FT.INFO", name])).await?;
    let missing = ["unknown index name", "no such index", "index not found"];
    if matches!(&reply, Reply::Error(why) if missing.iter().any(|text| why.to_lowercase().contains(text))) {
        return Ok(None);
    }
    check_reply(reply, "FT.INFO", &client.label(node)).map(Some)
}

/// Returns the name of the index that `alias` stands for.
async fn resolve(client: &mut Client, alias: &[u8]) -> Result<Option<Vec<u8>>> {
    let info = info(client, &any_primary(client), alias).await?;
    Ok(info
        .and_then(|info| Some(value_of(&info, "index_name")?.bytes().to_vec()))
        .filter(|name| name != alias))
}

/// Returns the definition of the index `name`. An alias does not count.
async fn describe(client: &mut Client, node: &str, name: &[u8]) -> Result<Option<Definition>> {
    let is_alias = |info: &Reply| value_of(info, "index_name").is_some_and(|it| it.bytes() != name);
    info(client, node, name).await?.filter(|it| !is_alias(it)).as_ref().map(Definition::from_info).transpose()
}

/// An index that the target is still building.
#[derive(PartialEq)]
struct Build {
    name: String,
    /// The figures of FT.INFO that change while the build advances.
    progress: [Option<Reply>; 2],
}

/// Returns the indexes among `names` that are still being built.
async fn builds(client: &mut Client, names: &[Vec<u8>]) -> Result<Vec<Build>> {
    let (node, mut builds) = (any_primary(client), Vec::new());
    for name in names {
        match info(client, &node, name).await {
            Ok(Some(info)) if value_of(&info, "indexing") == Some(&Reply::Integer(1)) => {
                let progress = ["percent_indexed", "num_docs"].map(|field| value_of(&info, field).cloned());
                builds.push(Build { name: name.escape_ascii().to_string(), progress });
            }
            // The attempt to copy the index has already warned of a refusal.
            Ok(_) | Err(Error::Refused(_)) => {}
            Err(error @ Error::Unavailable(_)) => return Err(error),
        }
    }
    Ok(builds)
}

impl Copier {
    /// Waits until a target with a `maxmemory` has indexed its existing keys, because only then is the size of
    /// the indexes known. Fails if they do not fit.
    pub(super) async fn await_indexes(&mut self) -> Result<()> {
        if self.indexes.names.is_empty() || !self.check_memory().await?.is_some_and(|it| it.has_limit()) {
            return Ok(());
        }
        let (mut before, mut advanced_at) = (Vec::new(), now());
        loop {
            let names = &self.indexes.names;
            let unfinished = self.target.client.retry(async |target| builds(target, names).await).await?;
            if let Some(sample) = self.check_memory().await? {
                sample.check_limits()?;
            }
            let Some(Build { name, .. }) = unfinished.first() else { return Ok(()) };
            if unfinished != before {
                (before, advanced_at) = (unfinished, now());
            } else if now().since(advanced_at) > self.shared.options.target.timeout {
                return Err(Error::Refused(format!(
                    "the target has stopped building the search index {name}. {ADVICE}"
                )));
            }
            tokio::time::sleep(BUILD_POLL_INTERVAL).await;
        }
    }

    /// Gives the target the indexes of the source. Fails only if the state directory cannot be written.
    pub(super) async fn copy_indexes(&mut self) -> Result<()> {
        let mut retries = Retries::default();
        loop {
            let error = match self.try_copy_indexes().await {
                Ok(()) => return Ok(()),
                Err(Failure::State(error)) => return Err(error),
                Err(Failure::Server(error)) => error,
            };
            if self.source.recover(&mut retries, error.clone()).await.is_err()
                || self.target.client.recover(&mut retries, error.clone()).await.is_err()
            {
                self.notice_once(format!("warning: search indexes may be missing at the target: {error}"));
                return Ok(());
            }
        }
    }

    async fn try_copy_indexes(&mut self) -> Attempt {
        let wanted = list(&mut self.source).await?;
        self.indexes.has_indexes |= !wanted.is_empty();
        self.indexes.names = wanted.keys().cloned().collect();
        if !self.indexes.has_indexes && !self.shared.has_resumed {
            return Ok(());
        }
        let present = match list(&mut self.target.client).await {
            Err(Error::Refused(_)) if !self.indexes.has_indexes => return Ok(()),
            Err(Error::Refused(why)) => {
                self.notice_once(format!("warning: the import cannot drop search indexes: {why}"));
                BTreeMap::new()
            }
            present => present?,
        };
        for name in present.keys().filter(|name| !wanted.contains_key(*name)) {
            let dropped = self.drop_if_owned(name).await;
            self.warn_of_refusal(dropped, "drop the search index", name)?;
        }
        for (name, node) in &wanted {
            let copied = self.copy_index(name, node).await;
            self.warn_of_refusal(copied, "copy the search index", name)?;
        }
        for alias in self.indexes.aliases.clone() {
            let copied = self.copy_alias(&alias).await;
            self.warn_of_refusal(copied, "copy the search alias", &alias)?;
        }
        Ok(())
    }

    async fn copy_index(&mut self, name: &[u8], source_node: &str) -> Attempt {
        if self.shared.options.selection.target_db(0) != 0 {
            return refusal("its keys go to another database, and only database 0 is indexed");
        }
        let Some(wanted) = describe(&mut self.source, source_node, name).await? else { return Ok(()) };
        let present = self.index_at_target(name).await?;
        let alteration = match &present {
            Some(present) if *present == wanted => return Ok(()),
            Some(present) if !self.target.state.owns(present.id()) => {
                return refusal("the target has a different index of this name, and keeps it");
            }
            Some(present) => wanted.alter_command(present),
            None => None,
        };
        // FT.ALTER is preferred because it keeps the aliases.
        if present.is_some() && alteration.is_none() {
            self.drop_if_owned(name).await?;
        }
        self.target.state.claim(&[wanted.id()]).await.map_err(Failure::State)?;
        let sent = self.send_to_target(&alteration.unwrap_or_else(|| wanted.create_command())).await;
        let obsolete = match sent {
            Ok(()) => present.map(|it| it.id()),
            Err(Error::Refused(_)) => Some(wanted.id()),
            Err(Error::Unavailable(_)) => None,
        };
        self.target.state.release(obsolete.as_slice()).await.map_err(Failure::State)?;
        sent?;
        self.notice_once(UNREPORTED.into());
        Ok(())
    }

    async fn drop_if_owned(&mut self, name: &[u8]) -> Attempt {
        let Some(index) = self.owned_index(name).await? else { return Ok(()) };
        self.send_to_target(&["FT.DROPINDEX".into(), name.into()]).await?;
        self.target.state.release(&[index.id()]).await.map_err(Failure::State)
    }

    async fn copy_alias(&mut self, alias: &[u8]) -> Attempt {
        let wanted = resolve(&mut self.source, alias).await?;
        let present = resolve(&mut self.target.client, alias).await?;
        if wanted == present {
            return Ok(());
        }
        for name in [&wanted, &present].into_iter().flatten() {
            if self.owned_index(name).await?.is_none() {
                return refusal(&format!("this import has not created the index {}", name.escape_ascii()));
            }
        }
        let command = match wanted {
            Some(name) => vec!["FT.ALIASUPDATE".into(), alias.into(), name],
            None => vec!["FT.ALIASDEL".into(), alias.into()],
        };
        Ok(self.send_to_target(&command).await?)
    }

    async fn index_at_target(&mut self, name: &[u8]) -> Result<Option<Definition>> {
        let node = any_primary(&self.target.client);
        describe(&mut self.target.client, &node, name).await
    }

    async fn owned_index(&mut self, name: &[u8]) -> Result<Option<Definition>> {
        match self.index_at_target(name).await {
            // The index of another application may be unreadable.
            Err(Error::Refused(_)) => Ok(None),
            index => Ok(index?.filter(|it| self.target.state.owns(it.id()))),
        }
    }

    async fn send_to_target(&mut self, command: &[Vec<u8>]) -> Result<()> {
        let (node, client) = (any_primary(&self.target.client), &mut self.target.client);
        let reply = client.call(&node, 0, &resp::encode(command)).await?;
        check_reply(reply, &String::from_utf8_lossy(&command[0]), &client.label(&node)).map(drop)
    }

    fn warn_of_refusal(&mut self, attempt: Attempt, action: &str, name: &[u8]) -> Attempt {
        let Err(Failure::Server(error)) = attempt else { return attempt };
        let message = format!("cannot {action} {}: {error}", name.escape_ascii());
        if matches!(error, Error::Unavailable(_)) {
            return Err(Error::Unavailable(message).into());
        }
        self.notice_once(format!("warning: {message}"));
        Ok(())
    }

    fn notice_once(&mut self, text: String) {
        if self.indexes.notices.insert(text.clone()) {
            self.shared.notice(text);
        }
    }
}
