//! The definitions of search indexes in the cluster state. `capstan_proto::search_index` validates a change.

use super::State;
use super::change::{Change, EventText};
use super::outcome::Done;
use super::rejection::Rejection;
use capstan_proto::event::{Kind, Subject};
use capstan_proto::search_index::{Conflict, IndexChange, IndexRow};
use capstan_proto::topology::{Row, Topology};
use std::sync::Arc;

pub(super) fn judge(state: &State, change: &IndexChange) -> Result<Change, Rejection> {
    super::pairing::check_own_definitions(&state.topology)?;
    let catalog = &state.topology.search_indexes;
    let written = catalog.written_rows(change).map_err(|conflict| rejection(&conflict))?;
    let changed = written.into_iter().filter(|row| catalog.get(&row.name) != Some(row));
    let mut rows = Vec::from_iter(changed.map(Row::SearchIndex));
    let what = match change {
        IndexChange::Create(row) => format!("created search index {}", row.name),
        IndexChange::Replace(row) => format!("restored search index {}", row.name),
        IndexChange::Alter(row) => format!("added fields to search index {}", row.name),
        IndexChange::Drop(row) => {
            rows.push(Row::SearchIndexGone(row.name.clone()));
            format!("dropped search index {}", row.name)
        }
        IndexChange::AddAlias { alias, index } | IndexChange::UpdateAlias { alias, index } => {
            format!("gave search index {index} the alias {alias}")
        }
        IndexChange::DeleteAlias { alias } => format!("deleted the alias {alias} of a search index"),
        IndexChange::AddSynonyms { index, .. } => format!("added synonyms to search index {index}"),
    };
    if rows.is_empty() {
        return Ok(Change::nothing(Done::Updated));
    }
    let event = EventText::plain(Kind::SearchIndexChanged, what, Subject::default());
    Ok(Change::with_event(Done::Updated, rows, event))
}

fn rejection(conflict: &Conflict) -> Rejection {
    let code = match conflict {
        Conflict::IndexExists | Conflict::AliasExists => "INDEXEXISTS",
        Conflict::IndexNotFound(_) | Conflict::AliasNotFound | Conflict::InvalidName => "UNKNOWNINDEX",
        Conflict::Outdated => "INDEXCHANGED",
        Conflict::RowTooLarge | Conflict::Full => "FULL",
    };
    Rejection::InWords {
        code: code.to_owned(),
        redis: Some(conflict.to_string()),
        text: conflict.to_string(),
    }
}

/// Returns the row for the undo log that reverses a change to the index `name`. The row has only the name,
/// because a few large definitions would otherwise fill the undo log.
pub(super) fn undo_row(before: &Topology, name: &str) -> Row {
    let name = name.to_owned();
    match before.search_indexes.get(&name) {
        Some(_) => Row::SearchIndex(Arc::new(IndexRow { name, ..IndexRow::default() })),
        None => Row::SearchIndexGone(name),
    }
}
