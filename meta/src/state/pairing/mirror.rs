//! Writes the source's function libraries, search indexes and ACL users into the state of its standby.
//!
//! The rows come from another cluster, so their result is checked against the limits of a direct change. They
//! replace what the standby has, and need no comparison with an earlier value. A mirrored ACL user keeps its
//! serial, so a user that the source has deleted and created again loses its connections here too.

use super::{check_standby, event, refusal, unchanged};
use crate::state::change::Change;
use crate::state::history::{WHY_MAX, clip};
use crate::state::outcome::Done;
use crate::state::rejection::Rejection;
use capstan_proto::event::Kind;
use capstan_proto::library::{Libraries, LibraryChange, Policy, Scope};
use capstan_proto::pairing::Pairing;
use capstan_proto::search_index::{self, CATALOG_BYTES_MAX, Catalog, INDEXES_MAX, IndexRow, ROW_BYTES_MAX};
use capstan_proto::topology::{Row, Topology};
use capstan_proto::users::{self, DEFAULT_USER, Stage, UserRow, Users};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) fn judge(
    before: &Topology,
    present: &Pairing,
    mirrored: &[Row],
    switchover_progress: u64,
) -> Result<Change, Rejection> {
    check_standby(present, "mirror definitions")?;
    // Once a shard has caught up, the source's definitions are final. Rows that were fetched earlier could replace
    // them after the coordinator's last comparison, and the standby would become the source with outdated ones.
    if switchover_progress != present.switchover_progress() {
        return Err(invalid("a switchover has advanced since they were fetched"));
    }
    check_rows(mirrored)?;
    let mut rows = release_aliases(&before.search_indexes, mirrored);
    // Stages before `InUse` are not mirrored. A stage never goes back, and the Admin service commits the earlier
    // stage itself when the nodes must be told in advance.
    let is_early_stage = |row: &Row| matches!(row, Row::User(UserRow::Stage(stage)) if *stage < Stage::InUse);
    rows.extend(mirrored.iter().filter(|row| !is_early_stage(row)).cloned());
    if rows.iter().any(|row| matches!(row, Row::User(UserRow::User(_, Some(_))))) {
        rows.insert(0, Row::User(UserRow::Stage(Stage::InUse)));
    }
    let mut after = before.clone();
    rows.retain(|row| after.change(row.clone()));
    if rows.is_empty() {
        return Ok(unchanged());
    }
    check_libraries(&after.libraries)?;
    check_indexes(&after.search_indexes)?;
    check_users(&after.users)?;
    let what =
        format!("mirrored from the source: {}", Vec::from_iter(rows.iter().filter_map(describe)).join(", "));
    Ok(Change::with_event(Done::Updated, rows, event(Kind::DefinitionsMirrored, what)))
}

/// Describes a row for the history, or returns `None` if it is not a definition.
fn describe(row: &Row) -> Option<String> {
    Some(match row {
        Row::Library(library) => format!("function library {}", library.name),
        Row::LibraryGone(name) => format!("deletion of function library {name}"),
        Row::SearchIndex(index) => format!("search index {}", index.name),
        Row::SearchIndexGone(name) => format!("deletion of search index {name}"),
        Row::User(UserRow::User(name, Some(_))) => format!("ACL user {}", name.escape_debug()),
        Row::User(UserRow::User(name, None)) => format!("deletion of ACL user {}", name.escape_debug()),
        Row::User(UserRow::Stage(_)) => "the use of cluster-wide ACL users".to_owned(),
        // This catch-all is deliberate: another cluster must not be able to write a new kind of row.
        _ => return None,
    })
}

fn check_rows(rows: &[Row]) -> Result<(), Rejection> {
    let mut keys = BTreeSet::new();
    for row in rows {
        if describe(row).is_none() || !keys.insert(row.key()) {
            return Err(invalid(
                "only function libraries, search indexes and ACL users are mirrored, each once",
            ));
        }
        let Row::User(UserRow::User(name, user)) = row else { continue };
        match user {
            None if name == DEFAULT_USER => return Err(invalid(users::Conflict::DefaultUser)),
            Some(user) if user.serial == 0 => return Err(invalid("an ACL user has no serial number")),
            Some(_) | None => {}
        }
    }
    Ok(())
}

/// Returns the rows that remove the names in `mirrored` from the aliases of other indexes. A large catalog arrives
/// in several changes, so the index that had an alias may be updated only in a later change.
fn release_aliases(catalog: &Catalog, mirrored: &[Row]) -> Vec<Row> {
    let (mut replaced, mut claimed) = (BTreeSet::<&str>::new(), BTreeSet::<&str>::new());
    for row in mirrored {
        if let Row::SearchIndex(index) = row {
            replaced.insert(index.name.as_str());
            claimed.extend(index.names());
        } else if let Row::SearchIndexGone(name) = row {
            replaced.insert(name.as_str());
        }
    }
    let mut rows = Vec::new();
    for index in catalog.iter().filter(|index| !replaced.contains(index.name.as_str())) {
        if index.aliases.iter().any(|alias| claimed.contains(alias.as_str())) {
            let mut index = IndexRow::clone(index);
            index.aliases.retain(|alias| !claimed.contains(alias.as_str()));
            rows.push(Row::SearchIndex(Arc::new(index)));
        }
    }
    rows
}

fn check_libraries(libraries: &Libraries) -> Result<(), Rejection> {
    let all = LibraryChange::Load { libraries: libraries.iter().cloned().collect(), policy: Policy::Flush };
    Libraries::default().after(&all, Scope::Cluster).map(drop).map_err(invalid)
}

fn check_indexes(catalog: &Catalog) -> Result<(), Rejection> {
    if catalog.iter().len() > INDEXES_MAX || catalog.bytes() > CATALOG_BYTES_MAX {
        return Err(invalid(search_index::Conflict::Full));
    }
    let mut taken: BTreeSet<&str> = BTreeSet::new();
    for index in catalog.iter() {
        if index.bytes() > ROW_BYTES_MAX {
            return Err(invalid(search_index::Conflict::RowTooLarge));
        }
        if let Some(name) = index.names().find(|name| taken.contains(name)) {
            return Err(invalid(format!("two search indexes have the name or alias {name}")));
        }
        taken.extend(index.names());
    }
    Ok(())
}

fn check_users(all: &Users) -> Result<(), Rejection> {
    match all.bytes() {
        bytes if bytes > users::BYTES_MAX => Err(invalid(users::Conflict::TooLarge(bytes))),
        _ => Ok(()),
    }
}

/// Returns the rejection of mirrored rows. Its text is truncated, because the cluster state stores the outcome.
fn invalid(why: impl std::fmt::Display) -> Rejection {
    refusal(clip(&format!("the source's definitions cannot be mirrored: {why}"), WHY_MAX))
}
