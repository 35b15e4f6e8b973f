//! Copies search indexes with their aliases and synonyms. As with keys, the replication stream says when to read
//! them again, so every step can be repeated. `unreported` adds what no command of the source tells.
//!
//! The import owns an index by its definition. So it does not touch one that somebody else has created, altered
//! or replaced with another. An index holds no data, so what cannot be copied only causes a warning, which a
//! cutover repeats.

mod arguments;
mod builds;
mod unreported;

pub(super) use unreported::Unreported;

use super::copier::Copier;
use crate::client::{Retries, check_reply};
use crate::resp::{self, Reply};
use crate::search::{self, Abilities, Definition, SKIP_INITIAL_SCAN, Supplement, any_primary};
use crate::{Error, Result};
use std::collections::{BTreeMap, BTreeSet};

/// What this run knows about search indexes.
#[derive(Default)]
pub(super) struct Seen {
    /// What the last attempt to copy the indexes has left out, or could not learn from the source.
    pub(super) omissions: Vec<String>,
    /// The indexes that the source had when they were last copied.
    names: Vec<Vec<u8>>,
    has_indexes: bool,
    source: Abilities,
    target: Abilities,
    /// The omissions that have had their warning.
    announced: BTreeSet<String>,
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

impl Copier {
    /// Gives the target the indexes of the source. Fails only if the state directory cannot be written.
    pub(super) async fn copy_indexes(&mut self) -> Result<()> {
        let mut retries = Retries::default();
        loop {
            self.indexes.omissions.clear();
            let error = match self.try_copy_indexes().await {
                Ok(()) => break,
                Err(Failure::State(error)) => return Err(error),
                Err(Failure::Server(error)) => error,
            };
            if self.source.recover(&mut retries, error.clone()).await.is_err()
                || self.target.client.recover(&mut retries, error.clone()).await.is_err()
            {
                self.omit(format!("search indexes may be missing at the target: {error}"));
                break;
            }
        }
        let Seen { omissions, announced, .. } = &mut self.indexes;
        for omission in omissions.iter().filter(|omission| announced.insert((*omission).clone())) {
            self.shared.notice(format!("warning: {omission}"));
        }
        Ok(())
    }

    async fn try_copy_indexes(&mut self) -> Attempt {
        let wanted = search::list(&mut self.source).await?;
        self.indexes.has_indexes |= !wanted.is_empty();
        self.indexes.names = wanted.keys().cloned().collect();
        if !self.indexes.has_indexes && !self.shared.has_resumed {
            return Ok(());
        }
        let present = match search::list(&mut self.target.client).await {
            Err(Error::Refused(_)) if !self.indexes.has_indexes => return Ok(()),
            Err(Error::Refused(why)) => {
                self.omit(format!("the import cannot drop search indexes: {why}"));
                BTreeMap::new()
            }
            present => present?,
        };
        if wanted.is_empty() && present.is_empty() {
            return Ok(());
        }
        self.indexes.source = Abilities::of(&mut self.source).await?;
        self.indexes.target = Abilities::of(&mut self.target.client).await?;
        for name in present.keys().filter(|name| !wanted.contains_key(*name)) {
            let dropped = self.drop_if_owned(name).await;
            self.omit_if_refused(dropped, "drop the search index", name)?;
        }
        for (name, node) in &wanted {
            let copied = self.copy_index(name, node).await;
            self.omit_if_refused(copied, "copy the search index", name)?;
        }
        if !wanted.is_empty() {
            self.compare_scorers().await?;
        }
        let aliases = self.shared.backlog.lock().unreported.aliases.clone();
        for alias in aliases {
            let copied = self.copy_alias(&alias).await;
            self.omit_if_refused(copied, "copy the search alias", &alias)?;
        }
        Ok(())
    }

    /// Warns if searches without SCORER rank differently at the target. The import changes no setting.
    async fn compare_scorers(&mut self) -> Result<()> {
        let scorers = (
            search::default_scorer(&mut self.source).await?,
            search::default_scorer(&mut self.target.client).await?,
        );
        if let (Some(source), Some(target)) = scorers
            && source != target
        {
            let [source, target] = [source, target].map(|name| name.escape_debug().to_string());
            self.omit(format!(
                "searches without SCORER rank with {source} at the source, but with {target} at the target. If the \
                 target has that scorer, `CONFIG SET search-default-scorer {source}` there keeps their order"
            ));
        }
        Ok(())
    }

    async fn copy_index(&mut self, name: &[u8], source_node: &str) -> Attempt {
        if self.shared.options.selection.target_db(0) != 0 {
            return refusal("its keys go to another database, and only database 0 is indexed");
        }
        let Some(info) = search::info(&mut self.source, source_node, name).await? else { return Ok(()) };
        let known = self.shared.backlog.lock().unreported.index(name).cloned().unwrap_or_default();
        self.find_aliases(name, source_node, &info).await?;
        let supplement = match self.indexes.source.supplement() {
            Supplement::Nothing | Supplement::NoPhonetic if !known.fields.is_empty() => {
                Supplement::Fields(&known.fields)
            }
            supplement => supplement,
        };
        let mut wanted = Definition::from_info(&info, supplement)?;
        let mut lost = Vec::from_iter(wanted.foreign_options.iter().map(ToString::to_string));
        lost.extend(known.is_temporary.then(|| "TEMPORARY".into()));
        wanted.skips_initial_scan = wanted.skips_initial_scan.or(known.skips_initial_scan);
        let mut unknown = wanted.unknown_options();
        if self.indexes.target.indexes_skipped_keys() {
            unknown.extend(wanted.skips_initial_scan.is_none().then(|| SKIP_INITIAL_SCAN.into()));
        } else if wanted.skips_initial_scan.take() == Some(true) {
            lost.push(SKIP_INITIAL_SCAN.into());
        }
        if self.indexes.target.lacks_phonetic() {
            lost.extend(wanted.remove_phonetic().iter().map(|field| format!("PHONETIC of {field}")));
        }
        self.copy_definition(name, &wanted).await?;
        let shown = name.escape_ascii();
        if !lost.is_empty() {
            self.omit(format!("the search index {shown} is copied without {}", lost.join(", ")));
        }
        if !unknown.is_empty() {
            self.omit(format!(
                "the source does not tell these options of the search index {shown}: {}. If you have set them, \
                 drop the index at the target, and create it there with them",
                unknown.join(", ")
            ));
        }
        if wanted.has_filter() && matches!(self.indexes.source.supplement(), Supplement::Nothing) {
            self.omit(format!(
                "the FILTER of the search index {shown} leaves out the keys that lack a value which it compares, \
                 although the source may index them. Compare num_docs in FT.INFO"
            ));
        }
        let copied = self.copy_synonyms(name, source_node).await;
        self.omit_if_refused(copied, "copy the synonyms of the search index", name)
    }

    /// Adds the aliases of an index to those that are copied, or says that they are unknown.
    async fn find_aliases(&mut self, name: &[u8], source_node: &str, info: &Reply) -> Result<()> {
        let listed = self.indexes.source.aliases(&mut self.source, source_node, info).await?;
        let are_known = {
            let unreported = &mut self.shared.backlog.lock().unreported;
            unreported.aliases.extend(listed.iter().flatten().cloned());
            listed.is_some() || unreported.index(name).is_some_and(|index| index.are_aliases_known)
        };
        if !are_known {
            self.omit(format!(
                "the source does not list the aliases of the search index {}. If it has any, add them at the \
                 target with FT.ALIASADD",
                name.escape_ascii()
            ));
        }
        Ok(())
    }

    async fn copy_definition(&mut self, name: &[u8], wanted: &Definition) -> Attempt {
        let present = self.index_at_target(name).await?;
        let alteration = match &present {
            Some(present) if wanted.difference(present).is_none() => return Ok(()),
            Some(present) if !self.target.owns_definition(present.id()) => {
                return refusal("the target has a different index of this name, and keeps it");
            }
            Some(present) => wanted.alter_command(present),
            None => None,
        };
        // FT.ALTER is preferred because it keeps the index searchable.
        if present.is_some() && alteration.is_none() {
            self.drop_if_owned(name).await?;
        }
        let mut claimed = vec![wanted.id(), wanted.untuned_id()];
        claimed.dedup();
        self.target.state.claim(&claimed).await.map_err(Failure::State)?;
        let sent = self.send_to_target(&alteration.unwrap_or_else(|| wanted.create_command())).await;
        let obsolete = match sent {
            Ok(()) => {
                // Only the id of what the target reports stays, so an index with other tunings is somebody else's.
                let created =
                    self.index_at_target(name).await?.filter(|it| it.untuned_id() == wanted.untuned_id());
                let kept = created.map(|it| it.id());
                self.target.state.claim(kept.as_slice()).await.map_err(Failure::State)?;
                claimed.into_iter().chain(present.map(|it| it.id())).filter(|id| Some(*id) != kept).collect()
            }
            Err(Error::Refused(_)) => claimed,
            Err(Error::Unavailable(_)) => Vec::new(),
        };
        self.target.state.release(&obsolete).await.map_err(Failure::State)?;
        Ok(sent?)
    }

    async fn drop_if_owned(&mut self, name: &[u8]) -> Attempt {
        let Some(index) = self.owned_index(name).await? else { return Ok(()) };
        self.send_to_target(&["FT.DROPINDEX".into(), name.into()]).await?;
        self.target.state.release(&[index.id()]).await.map_err(Failure::State)
    }

    async fn copy_synonyms(&mut self, name: &[u8], source_node: &str) -> Attempt {
        let wanted = search::synonyms(&mut self.source, source_node, name).await?;
        let node = any_primary(&self.target.client);
        let present = search::synonyms(&mut self.target.client, &node, name).await?;
        if !present.is_subset(&wanted) {
            self.omit(format!(
                "the search index {} has more synonyms at the target, in the groups {}. To remove them, drop \
                 the index there and run the import again",
                name.escape_ascii(),
                search::name_groups(present.difference(&wanted))
            ));
        }
        let missing = Vec::from_iter(wanted.difference(&present));
        if !missing.is_empty() && self.owned_index(name).await?.is_none() {
            return refusal("this import has not created the index");
        }
        for members in missing.chunk_by(|a, b| a.0 == b.0) {
            let mut command = vec!["FT.SYNUPDATE".into(), name.into(), members[0].0.clone()];
            command.extend(members.iter().map(|(_, term)| term.clone()));
            self.send_to_target(&command).await?;
        }
        Ok(())
    }

    async fn copy_alias(&mut self, alias: &[u8]) -> Attempt {
        let wanted = search::resolve(&mut self.source, alias).await?;
        let present = search::resolve(&mut self.target.client, alias).await?;
        if wanted.is_none() && present.is_none() {
            let mut backlog = self.shared.backlog.lock();
            // A change that has arrived meanwhile may have added the alias again.
            if !backlog.work.indexes {
                backlog.unreported.aliases.remove(alias);
            }
        }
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
        let info = search::info(&mut self.target.client, &node, name).await?;
        info.map(|info| Definition::from_info(&info, self.indexes.target.supplement())).transpose()
    }

    async fn owned_index(&mut self, name: &[u8]) -> Result<Option<Definition>> {
        match self.index_at_target(name).await {
            // The index of another application may be unreadable.
            Err(Error::Refused(_)) => Ok(None),
            index => Ok(index?.filter(|it| self.target.owns_definition(it.id()))),
        }
    }

    async fn send_to_target(&mut self, command: &[Vec<u8>]) -> Result<()> {
        let (node, client) = (any_primary(&self.target.client), &mut self.target.client);
        let reply = client.call(&node, 0, &resp::encode(command)).await?;
        check_reply(reply, &String::from_utf8_lossy(&command[0]), &client.label(&node)).map(drop)
    }

    fn omit_if_refused(&mut self, attempt: Attempt, action: &str, name: &[u8]) -> Attempt {
        let Err(Failure::Server(error)) = attempt else { return attempt };
        let message = format!("cannot {action} {}: {error}", name.escape_ascii());
        if matches!(error, Error::Unavailable(_)) {
            return Err(Error::Unavailable(message).into());
        }
        self.omit(message);
        Ok(())
    }

    fn omit(&mut self, omission: String) {
        self.indexes.omissions.push(omission);
    }
}
