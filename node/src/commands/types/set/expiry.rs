//! The expiry of set members: SADDEX, and what the commands that are shared with hashes need to know of sets.

use crate::commands::types::expiring::arguments::{Expiry, Options, Syntax, Words, within};
use crate::commands::types::expiring::{Family, deletes, notify};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_store::events::Class;
use capstan_node_store::object::set::Change;
use capstan_node_store::object::{Done, Set};
use capstan_proto::level::Level;

impl Family for Set {
    const WORDS: &Words = &Words {
        keyword: "MEMBERS",
        noun: "member",
        count: "numMembers",
        if_all_exist: "MXX",
        if_none_exists: "MNX",
    };
    const LEVEL: Level = Level::SET_MEMBER_EXPIRY;
    const FEATURE: &str = "expiring set members";
    const CLASS: Class = Class::SET;
    const EXPIRE_EVENT: &str = "sexpire";
    const PERSIST_EVENT: &str = "spersist";
    const REMOVE_EVENT: &str = "srem";
}

/// `SADDEX key [MNX | MXX] [EX | PX | EXAT | PXAT time | KEEPTTL] MEMBERS nummembers member [member ...]`
pub(super) fn saddex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let Options { expiry, must_exist, fields, .. } = Options::read(ctx, args, Syntax::Saddex, Set::WORDS)?;
    let (deletes, members) = (deletes::<Set>(ctx, expiry)?, || within(args, &fields));
    let (mut changed, mut has_added) = (ctx.data.changed_fields(), false);
    let mut set = ctx.data.edit_named::<Set>(args.key(0), members())?;
    set.ensure_room(fields.len())?;
    if let Some(wanted) = must_exist
        && members().any(|member| set.view().is_some_and(|set| set.contains(member)) != wanted)
    {
        ctx.out.int(0);
        return Ok(());
    }
    for member in members() {
        has_added |= !deletes && set.apply(Change::Add { member }) == Done::Added;
        let is_changed = match expiry {
            _ if deletes => set.apply(Change::Remove { member }) == Done::Removed,
            Expiry::At(at) => {
                set.apply(Change::Expire { member, at: Some(at) });
                set.touch();
                true
            }
            Expiry::Clear => set.apply(Change::Expire { member, at: None }) == Done::Changed,
            Expiry::Keep => false,
        };
        if is_changed {
            changed.add(member);
        }
    }
    drop(set);
    ctx.out.int(i64::from(has_added || changed.count() > 0));
    if has_added {
        ctx.data.notify(Class::SET, "sadd", args.key(0));
    }
    if changed.count() > 0 {
        notify::<Set>(ctx, args, expiry, changed.into_names());
    }
    Ok(())
}
