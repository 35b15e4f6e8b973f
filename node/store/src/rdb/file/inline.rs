//! Valkey's inline updates: commands between the keys of a file, which change the keys before them.

use super::RdbItem;
use crate::rdb::FormatError;
use crate::rdb::input::Input;
use capstan_node_datatype::rdb::LENGTH_MAX;
use capstan_node_resp::args::Args;
use capstan_node_resp::parse::{Limits, Parsed, Parser};

const LIMITS: Limits = Limits { bulk_max: LENGTH_MAX as i64, request_max: LENGTH_MAX, authenticated: true };
const MALFORMED: FormatError = FormatError::Corrupt("malformed command in an inline update");

/// Reads one command. `db` is the database of the commands, which SELECT changes.
pub(super) fn read(
    input: &mut Input<'_>,
    db: &mut u8,
    visit: &mut impl FnMut(RdbItem<'_>),
) -> Result<(), FormatError> {
    let (bytes, mut spans) = (input.rest(), Vec::new());
    if *bytes.first().ok_or(FormatError::Truncated)? != b'*' {
        return Err(MALFORMED);
    }
    let len = match Parser::default().next(bytes, &LIMITS, &mut spans, &mut Vec::new()) {
        Ok(Parsed::Command { len }) if bytes[..len].ends_with(b"\r\n") => len,
        Ok(Parsed::Unfinished { .. }) => return Err(FormatError::Truncated),
        Ok(Parsed::Command { .. } | Parsed::Inline { .. } | Parsed::Nothing { .. }) | Err(_) => {
            return Err(MALFORMED);
        }
    };
    let args = Args::new(input.take(len)?, &spans, &[]);
    if args.is(0, "SELECT") {
        *db = args.int(1).ok().and_then(|db| u8::try_from(db).ok()).ok_or(MALFORMED)?;
    } else if !args.is(0, "MULTI") && !args.is(0, "EXEC") {
        // A transaction needs no bounds, because a file is loaded as a whole or not at all.
        visit(RdbItem::Command { db: *db, args });
    }
    Ok(())
}
