//! Builds the requests that restore the search indexes in a backup's cluster state. Does no I/O.
//!
//! A restore adds them to the cluster's indexes, and drops none.

use super::manifest::Manifest;
use crate::admin::view::View;
use crate::args::recovery::RestoreArgs;
use crate::output::Ended;
use capstan_node_live_indexes::Schema;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::search_index::{Catalog, Conflict, IndexChange, IndexRow};
use std::sync::Arc;

pub(super) struct IndexChanges {
    /// A request for each index that the cluster lacks, with a description of it.
    pub(super) requests: Vec<(Verb, String)>,
    /// The indexes of the cluster after those requests.
    pub(super) catalog: Catalog,
}

pub(super) fn changes(manifest: &Manifest, view: &View, args: &RestoreArgs) -> Result<IndexChanges, Ended> {
    let (stored, mut catalog) =
        (manifest.state().unwrap_or_default().search_indexes, view.topology.search_indexes.clone());
    let mut requests = Vec::new();
    // A backup that `--until` builds has the indexes of the moment of building, and not those of the requested time.
    let stored = if args.until.is_none() { stored } else { Catalog::default() };
    for row in stored.iter().filter(|row| view.topology.search_indexes.get(&row.name) != Some(row)) {
        check_level(row, view.topology.level)?;
        for alias in row.aliases.iter().filter(|_| args.replace) {
            let change = IndexChange::DeleteAlias { alias: alias.clone() };
            if catalog.aliased(alias).is_some_and(|other| other.name != row.name)
                && catalog.apply(&change).is_ok()
            {
                requests.push((
                    Verb::SearchIndex((&change).into()),
                    format!("the alias {alias} moves to {}", row.name),
                ));
            }
        }
        let change = if args.replace { IndexChange::Replace } else { IndexChange::Create }(Arc::clone(row));
        catalog.apply(&change).map_err(|conflict| {
            let why = if conflict == Conflict::IndexExists {
                "the cluster has another definition, other aliases or other synonyms for it. Pass --replace to replace them"
                    .to_owned()
            } else if conflict == Conflict::AliasExists {
                let names = Vec::from_iter(row.names()).join(" or ");
                format!("another index is called {names}. Remove that name with FT.ALIASDEL or FT.DROPINDEX")
            } else {
                conflict.to_string()
            };
            Ended::refused(format!("the backup's search index {} cannot be restored: {why}", row.name))
        })?;
        requests.push((
            Verb::SearchIndex((&change).into()),
            format!("the cluster gets the search index {}", row.name),
        ));
    }
    Ok(IndexChanges { requests, catalog })
}

/// Fails if a cluster at `level` may have nodes that cannot use the index in `row`.
fn check_level(row: &IndexRow, level: Level) -> Result<(), Ended> {
    let option =
        Schema::parse(&row.name, &row.parts).ok().and_then(|schema| schema.definition.extended_option());
    match option.or((!row.synonyms.is_empty()).then_some("synonyms")) {
        Some(feature) if level < Level::EXTENDED_SEARCH => Err(Ended::refused(format!(
            "the backup's search index {} has {feature}, so it needs feature level {}: upgrade the cluster first",
            row.name,
            Level::EXTENDED_SEARCH.0
        ))),
        Some(_) | None => Ok(()),
    }
}

#[test]
fn index_with_a_newer_option_or_synonyms_needs_level_10() {
    let row = |line: &str| IndexRow {
        parts: vec![line.split(' ').map(Vec::from).collect()],
        ..IndexRow::default()
    };
    let with_synonyms =
        IndexRow { synonyms: [(b"group".into(), [b"word".into()].into())].into(), ..row("SCHEMA a TEXT") };
    assert!(check_level(&row("SCHEMA a TEXT"), Level::NINTH).is_ok());
    for row in [row("FILTER @a>1 SCHEMA a TEXT"), row("SCHEMA a TEXT PHONETIC dm:en"), with_synonyms] {
        assert!(check_level(&row, Level::NINTH).is_err() && check_level(&row, Level::TENTH).is_ok());
    }
}
