//! Tells whether a logged write depends on a fault that Redis has corrected.
//!
//! An append-only file does not say which release wrote it. It is replayed with the corrected rules, and the node warns
//! of each key for which that choice matters.

use super::plan::Targets;
use crate::path::{Dialect, PathText, Search};
use crate::tree::Document;
use crate::value::Json;
use capstan_node_datatype::erased::AnyValue;

/// Returns whether the write `command`, in lower case, may have changed `document` differently before the corrections.
pub fn depends_on_corrections(command: &str, document: AnyValue<'_>, path: &[u8]) -> bool {
    let path = str::from_utf8(path).ok().and_then(|text| PathText(text).parse().ok());
    let (Some(root), Some(path)) =
        (document.view::<Document>().flatten(), path.filter(|path| !path.is_definite()))
    else {
        return false;
    };
    let find = |dialect| Targets::find_with(Search::in_dialect(root, dialect), &path);
    let (Ok(current), Ok(uncorrected)) = (find(Dialect::Current), find(Dialect::Uncorrected)) else {
        return true;
    };
    let has_other_order = match command {
        "json.arrinsert" | "json.arrpop" | "json.arrtrim" => {
            current.has_overlap(|value: Json<'_>| value.array_len().is_some())
        }
        "json.set" | "json.mset" => current.has_overlap(|_| true),
        _ => false,
    };
    has_other_order
        || !current.iter().map(|(location, _)| location).eq(uncorrected.iter().map(|(location, _)| location))
}
