//! Asks a server about its search indexes, for the import and the comparison.
//!
//! Redis, Valkey and Capstan answer in different layouts, and each leaves something out. `definition` has the
//! common form, in which an option that a server does not tell is unknown instead of default.

mod definition;
#[cfg(test)]
pub(crate) mod recorded;
#[cfg(test)]
mod tests;
mod valkey;

pub(crate) use definition::{
    DEFAULT_EF_RUNTIME, DEFAULT_EPSILON, Definition, FieldOptions, PHONETIC_MATCHER, SKIP_INITIAL_SCAN,
    Supplement, value_of,
};

use crate::Result;
use crate::client::{Client, check_reply, unless_transient};
use crate::resp::{self, Reply};
use capstan_proto::level::Level;
use std::collections::{BTreeMap, BTreeSet};

/// The synonyms of an index, as pairs of a group and a term.
pub(crate) type Synonyms = BTreeSet<(Vec<u8>, Vec<u8>)>;

/// What a server tells about its indexes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Abilities {
    is_capstan: bool,
    /// The active feature level of a Capstan server.
    level: Option<Level>,
    lists_aliases: bool,
}

impl Abilities {
    pub(crate) async fn of(client: &mut Client) -> Result<Self> {
        let node = any_primary(client);
        let info = client.ask(&node, 0, &["INFO", "server"]).await?.text();
        // Without an index, a server that knows the command complains about the number of arguments.
        let probe = client.call(&node, 0, &resp::encode(&["FT.ALIASLIST"])).await?;
        let probe = unless_transient(probe, "FT.ALIASLIST", &client.label(&node))?;
        Ok(Self {
            is_capstan: resp::field(&info, "capstan_version").is_some(),
            level: resp::field(&info, "capstan_feature_level")
                .and_then(|level| level.parse().ok())
                .map(Level),
            lists_aliases: !is_unknown_command(&probe),
        })
    }

    /// Returns whether this is Capstan below the feature level that has PHONETIC.
    pub(crate) fn lacks_phonetic(self) -> bool {
        self.is_capstan && self.level < Some(Level::EXTENDED_SEARCH)
    }

    /// Returns whether the server accepts SKIPINITIALSCAN and yet indexes the keys that it already has. Redis would leave
    /// out the keys that were copied before the index.
    pub(crate) fn indexes_skipped_keys(self) -> bool {
        self.level >= Some(Level::EXTENDED_SEARCH)
    }

    /// Returns what it means if FT.INFO lacks an option.
    pub(crate) fn supplement(self) -> Supplement<'static> {
        match (self.is_capstan, self.lists_aliases) {
            (true, true) => Supplement::Defaults,
            (true, false) => Supplement::NoPhonetic,
            (false, _) => Supplement::Nothing,
        }
    }

    /// Returns the aliases of the index with this FT.INFO, or `None` if the server does not list them.
    pub(crate) async fn aliases(
        self,
        client: &mut Client,
        node: &str,
        info: &Reply,
    ) -> Result<Option<Vec<Vec<u8>>>> {
        if !self.lists_aliases {
            // Such a Valkey has no aliases.
            return Ok(valkey::is_its_layout(info).then(Vec::new));
        }
        let reply = client.call(node, 0, &resp::encode(&[b"FT.ALIASLIST", index_name(info)])).await?;
        Ok(match unless_transient(reply, "FT.ALIASLIST", &client.label(node))? {
            Reply::Array(aliases) => Some(aliases.iter().map(|alias| alias.bytes().to_vec()).collect()),
            Reply::Text(_) | Reply::Error(_) | Reply::Integer(_) | Reply::Nil => None,
        })
    }
}

/// Returns the scorer of a search without SCORER, or `None` if the server has no scorers or does not tell.
pub(crate) async fn default_scorer(client: &mut Client) -> Result<Option<String>> {
    let node = any_primary(client);
    let reply = client.call(&node, 0, &resp::encode(&["CONFIG", "GET", "search-default-scorer"])).await?;
    if let Reply::Array(pair) = unless_transient(reply, "CONFIG GET", &client.label(&node))?
        && let [_, scorer] = &pair[..]
    {
        return Ok(Some(scorer.text()));
    }
    // Redis 8.0 ranks with BM25STD but lacks the setting, and a managed service may refuse CONFIG.
    let info = client.ask(&node, 0, &["INFO", "server"]).await?.text();
    let major = resp::field(&info, "redis_version")
        .and_then(|version| version.split('.').next()?.parse::<u32>().ok());
    Ok(match major {
        _ if resp::field(&info, "valkey_version").is_some() => None,
        Some(8..) if resp::field(&info, "capstan_version").is_none() => Some("BM25STD".into()),
        _ => Some("TFIDF".into()),
    })
}

fn is_unknown_command(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(why) if why.starts_with("ERR unknown command"))
}

fn is_missing_index(reply: &Reply) -> bool {
    let Reply::Error(why) = reply else { return false };
    let why = why.to_lowercase();
    ["unknown index name", "no such index", "index not found"].iter().any(|text| why.contains(text))
        || why.contains("index with name") && why.contains("not found")
}

fn index_name(info: &Reply) -> &[u8] {
    value_of(info, "index_name").map_or(&[], Reply::bytes)
}

pub(crate) fn any_primary(client: &Client) -> String {
    client.layout.serving().into_iter().next().unwrap_or_default()
}

/// Returns the name of each index, with a primary that has it.
pub(crate) async fn list(client: &mut Client) -> Result<BTreeMap<Vec<u8>, String>> {
    let mut names = BTreeMap::new();
    for node in client.layout.serving() {
        let reply = client.call(&node, 0, &resp::encode(&["FT._LIST"])).await?;
        if !is_unknown_command(&reply) {
            let reply = check_reply(reply, "FT._LIST", &client.label(&node))?;
            names.extend(reply.items().iter().map(|name| (name.bytes().to_vec(), node.clone())));
        }
    }
    Ok(names)
}

/// Returns FT.INFO of an index or an alias, or `None` if there is none of this name.
async fn info_of_any(client: &mut Client, node: &str, name: &[u8]) -> Result<Option<Reply>> {
    let reply = client.call(node, 0, &resp::encode(&[b"FT.INFO", name])).await?;
    if is_missing_index(&reply) {
        return Ok(None);
    }
    check_reply(reply, "FT.INFO", &client.label(node)).map(Some)
}

/// Returns FT.INFO of the index `name`, or `None` if there is none. An alias does not count.
pub(crate) async fn info(client: &mut Client, node: &str, name: &[u8]) -> Result<Option<Reply>> {
    Ok(info_of_any(client, node, name).await?.filter(|info| index_name(info) == name))
}

/// Returns the name of the index that `alias` stands for.
pub(crate) async fn resolve(client: &mut Client, alias: &[u8]) -> Result<Option<Vec<u8>>> {
    let info = info_of_any(client, &any_primary(client), alias).await?;
    Ok(info.map(|info| index_name(&info).to_vec()).filter(|name| name != alias))
}

/// Returns the synonyms of the index `name`. A server without FT.SYNDUMP has none.
pub(crate) async fn synonyms(client: &mut Client, node: &str, name: &[u8]) -> Result<Synonyms> {
    let reply = client.call(node, 0, &resp::encode(&[b"FT.SYNDUMP", name])).await?;
    if is_unknown_command(&reply) || is_missing_index(&reply) {
        return Ok(Synonyms::new());
    }
    check_reply(reply, "FT.SYNDUMP", &client.label(node)).map(|dump| parse_synonyms(&dump))
}

fn parse_synonyms(dump: &Reply) -> Synonyms {
    let terms = dump.items().as_chunks::<2>().0.iter();
    let pairs = terms.flat_map(|[term, groups]| groups.items().iter().map(move |group| (group, term)));
    // Older versions of Redis keep the case of letters outside ASCII.
    let folded =
        |term: &[u8]| str::from_utf8(term).map_or_else(|_| term.into(), |it| it.to_lowercase().into());
    pairs.map(|(group, term)| (group.bytes().to_vec(), folded(term.bytes()))).collect()
}

/// Lists the distinct groups of `synonyms` for a message.
pub(crate) fn name_groups<'a>(synonyms: impl Iterator<Item = &'a (Vec<u8>, Vec<u8>)>) -> String {
    const NAMED_MAX: usize = 10;
    let groups = BTreeSet::from_iter(synonyms.map(|(group, _)| group));
    let named = Vec::from_iter(groups.iter().take(NAMED_MAX).map(|group| group.escape_ascii().to_string()));
    match groups.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
