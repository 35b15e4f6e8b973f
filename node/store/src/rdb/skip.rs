//! Skips the data that modules keep beside their values, which Capstan cannot store, but whose encoding shows where it ends.
//!
//! Only the lengths are checked. Every counted item takes at least one byte, so the input's size bounds the
//! work.

use super::FormatError;
use super::input::Input;
use capstan_node_datatype::rdb::module::{TypeId, skip_parts};

/// Skips the metadata that modules have attached to a key. Each item is a four-byte identifier followed by
/// tagged numbers and strings, as in a module's value.
pub(crate) fn key_metadata(input: &mut Input<'_>) -> Result<(), FormatError> {
    (0..input.count()?).try_for_each(|_| input.take(4).and_then(|_| skip_parts(input)))
}

/// Skips a module's auxiliary data. It is encoded like a module's value, with two more numbers that say at
/// which stage of the save it was written. Returns phrases for the search indexes that it defines.
pub(crate) fn module_aux(input: &mut Input<'_>) -> Result<Vec<String>, FormatError> {
    let module = TypeId(input.number()?);
    (0..2).try_for_each(|_| input.number().map(drop))?;
    match &*module.name() {
        super::redis_indexes::MODULE_NAME => super::index_names::read(input, module.version()),
        "Vk-Search" => skip_parts(input).map(|()| vec!["any search index of Valkey".into()]),
        _ => skip_parts(input).map(|()| Vec::new()),
    }
}
