//! HIMPORT, which creates hashes from values alone. Their field names come from a *fieldset* of the connection.
//!
//! A gateway keeps its clients' fieldsets itself, and a link has none of them. So HIMPORT SET has another form on a
//! link, which includes the fields: `HIMPORT SET key field-count field ... value ...`. A count of 0 stands for an
//! unknown fieldset.

mod rows;

pub(crate) use rows::ROWS;

use crate::commands::framework::invoke::call::{Call, Within};
use crate::commands::framework::session::fieldsets::Fieldsets;
use crate::commands::types::typed;
use crate::commands::{Args, Ctx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::args::OwnedArgs;
use capstan_node_resp::key::{Key, Span};
use capstan_node_store::Data;
use capstan_node_store::object::hash::Change;
use capstan_node_store::object::{Hash, ensure_room};

/// The position of the fieldset's name in HIMPORT SET.
const NAME_AT: usize = 3;

/// `HIMPORT PREPARE fieldset field [field ...]`
fn prepare(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    ctx.session.fieldsets.prepare(args.at(2), &Vec::from_iter(args.from(3)))?;
    ctx.out.ok();
    Ok(())
}

/// `HIMPORT DISCARD fieldset`
fn discard(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    ctx.out.int(i64::from(ctx.session.fieldsets.discard(args.at(2))));
    Ok(())
}

/// `HIMPORT DISCARDALL`
fn discard_all(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.count(ctx.session.fieldsets.discard_all());
    Ok(())
}

/// `HIMPORT SET key fieldset value [value ...]`
fn set(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let words = Vec::from_iter(args.from(NAME_AT + 1));
    if ctx.session.link.is_some() && ctx.within != Within::Script {
        let (fields, values) = words.split_at_checked(args.count(NAME_AT)?).ok_or(Error::Syntax)?;
        replace(&mut ctx.data, args.key(0), fields, values)?;
    } else {
        let fields = ctx.session.fieldsets.get(args.at(NAME_AT)).unwrap_or_default();
        replace(&mut ctx.data, args.key(0), fields, &words)?;
    }
    ctx.out.ok();
    Ok(())
}

/// Replaces the hash at `key`, and removes its expiry. `fields` is empty for an unknown fieldset.
fn replace(data: &mut Data<'_>, key: Key<'_>, fields: &[impl AsRef<[u8]>], values: &[&[u8]]) -> Outcome {
    typed::hash(data.peek_value(key))?;
    if fields.is_empty() {
        return Err(Error::err("no such fieldset"));
    }
    if fields.len() != values.len() {
        return Err(Error::err("value count does not match fieldset field count"));
    }
    ensure_room(0, fields.len())?;
    let names = || fields.iter().map(AsRef::as_ref);
    data.build::<Hash>(key, names().zip(values).map(|(field, value)| Change::Set { field, value }));
    data.notify_fields("hset", key, names());
    Ok(())
}

/// Returns the form that a gateway client's command has on a link, or `None` unless it is HIMPORT SET. Fails if that
/// form has more than `bytes_max` bytes, for which the other node would close the link.
pub(crate) fn for_link(
    call: &Call<'_>,
    fieldsets: &Fieldsets,
    bytes_max: usize,
) -> Result<Option<OwnedArgs>, Error> {
    if call.command.is_none_or(|command| (command.spec.container, command.spec.name) != ("himport", "set")) {
        return Ok(None);
    }
    let fields = fieldsets.get(call.args.at(NAME_AT)).unwrap_or_default();
    let count = fields.len().to_string();
    let head = call.args.from(0).take(NAME_AT).chain([count.as_bytes()]);
    let too_long = || Error::err("HIMPORT SET with its field names exceeds client-query-buffer-limit");
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    for word in head.chain(fields.iter().map(|field| &**field)).chain(call.args.from(NAME_AT + 1)) {
        let (at, len) =
            u32::try_from(bytes.len()).ok().zip(u32::try_from(word.len()).ok()).ok_or_else(too_long)?;
        spans.push(Span { at, len });
        bytes.extend_from_slice(word);
    }
    let args = Args::new(&bytes, &spans, call.keys);
    if args.encoded_len() > bytes_max { Err(too_long()) } else { Ok(Some(args.to_owned())) }
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;

    #[test]
    fn set_replaces_a_hash_and_its_expiry() {
        TestNode::new().expect(&[
            ("HSET h old 1", ":1"),
            ("EXPIRE h 100", ":1"),
            ("SET text x", "+OK"),
            ("HIMPORT PREPARE pair f g", "+OK"),
            ("HIMPORT SET text pair 1 2", "-WRONGTYPE"),
            ("HIMPORT SET h pair 1", "-ERR value count does not match"),
            ("HIMPORT SET h pair 1 2", "+OK"),
            ("HMGET h f g old", "*3 1 2 $-1"),
            ("TTL h", ":-1"),
        ]);
    }

    #[test]
    fn fieldsets_last_until_discard_or_reset() {
        TestNode::new().expect(&[
            ("HIMPORT PREPARE one f", "+OK"),
            ("HIMPORT PREPARE one f f", "-ERR duplicate field name"),
            ("HIMPORT PREPARE two f", "+OK"),
            ("HIMPORT DISCARD one", ":1"),
            ("HIMPORT DISCARD one", ":0"),
            ("HIMPORT DISCARDALL", ":1"),
            ("HIMPORT PREPARE one f", "+OK"),
            ("RESET", "+RESET"),
            ("HIMPORT SET h one 1", "-ERR no such fieldset"),
        ]);
    }
}
