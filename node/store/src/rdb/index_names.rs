//! Names the search indexes in a file of Redis, so that a node can say which ones it leaves out.

use super::input::Input;
use super::{FormatError, redis_indexes};
use capstan_node_datatype::rdb::module::{read_unsigned, skip_parts};

/// Reads the parts of the auxiliary data `ft_index0` in the encoding `version`. Returns a phrase for each index,
/// or one for all if the layout is unknown.
pub(super) fn read(input: &mut Input<'_>, version: u16) -> Result<Vec<String>, FormatError> {
    let parts = input.rest();
    skip_parts(input)?;
    if let Some(indexes) = redis_indexes::from_parts(parts, version) {
        let phrase =
            |index: &redis_indexes::Index| format!("the search index '{}'", index.name.escape_ascii());
        return Ok(indexes.iter().map(phrase).collect());
    }
    let count = read_unsigned(&mut Input::new(parts)).ok().filter(|count| *count > 0);
    Ok(Vec::from_iter(count.map(|count| format!("each of {count} search indexes"))))
}
