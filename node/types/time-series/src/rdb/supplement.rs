//! The state of a source that Redis' RDB form lacks or rounds: the time before which retention has dropped samples, and
//! then the links with the exact states of their rules.

use crate::fields::{read_number, write_number};
use crate::rule::Links;
use crate::series::Series;
use capstan_node_datatype::rdb::input::Input;

pub(crate) fn write(series: &Series) -> Option<Vec<u8>> {
    let links = series.links.as_deref().filter(|links| !links.rules.is_empty())?;
    let mut out = Vec::new();
    write_number(&mut out, series.trimmed_before);
    out.extend(links.encoded());
    Some(out)
}

pub(crate) fn read(series: &mut Series, bytes: &[u8]) -> Option<()> {
    let mut input = Input::new(bytes);
    let (trimmed_before, links) = (read_number(&mut input)?, Links::decode(input.rest())?);
    links.names().eq(series.links.as_deref()?.names()).then_some(())?;
    series.trimmed_before = trimmed_before;
    series.set_links(links);
    Some(())
}
