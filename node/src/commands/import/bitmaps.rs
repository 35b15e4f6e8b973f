//! Replays the internal commands with which Redis 8.12 logs its Roaring bitmaps. Capstan keeps bitmaps as strings.

use super::Importer;
use crate::commands::types::typed;
use crate::commands::{Args, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::Change;

/// Replays `BITCONVERT key`, which keeps the bits and the expiry of a string, and makes a missing key an empty bitmap.
pub(super) fn bitconvert(importer: &mut Importer<'_>, args: Args<'_>) -> Outcome {
    if args.len() != 2 {
        return Err(Error::WrongArity("bitconvert".into()));
    }
    let key = importer.key(args.at(1));
    if typed::text(importer.ctx.data.peek_value(key))?.is_none() {
        importer.ctx.data.apply(key, Change::set(b"", None));
    }
    Ok(())
}

/// Replays `BITROAROP operation destkey key [key ...]`, whose result has the same bits as that of BITOP.
pub(super) fn bitroarop(importer: &mut Importer<'_>, args: Args<'_>) -> Outcome {
    let bitop = importer.ctx.table.command(b"bitop").filter(|row| row.spec.accepts_argc(args.len()));
    importer.run(bitop.ok_or_else(|| Error::WrongArity("bitroarop".into()))?.spec, args)
}
