//! The ACL subcommands that change no user.

use crate::acl::selector::{RuleFormat, Selector};
use crate::commands::framework::acl_check::check;
use crate::commands::framework::categories::Categories;
use crate::commands::{Args, Ctx, Outcome};
use capstan_node_resp::{Error, Reply};

/// The default and the maximum number of bits for ACL GENPASS.
const BITS_DEFAULT: i64 = 256;
const BITS_MAX: i64 = 4096;
/// The default number of entries that ACL LOG shows.
const LOG_COUNT_DEFAULT: i64 = 10;

/// Returns a subcommand's single optional argument, or an error if there are more.
fn optional(args: Args<'_>) -> Result<Option<&[u8]>, Error> {
    if args.len() > 3 {
        let name = String::from_utf8_lossy(args.at(1));
        return Err(Error::err(format!(
            "unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP."
        )));
    }
    Ok(args.get(2))
}

fn quoted(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(128)]).into_owned()
}

/// `ACL WHOAMI`
pub(super) fn whoami(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.bulk(ctx.session.login.name().as_bytes());
    Ok(())
}

/// `ACL USERS`
pub(super) fn users(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let table = ctx.core.acl.table();
    ctx.out.array(table.users.len());
    table.users.keys().for_each(|name| ctx.out.bulk(name.as_bytes()));
    Ok(())
}

/// `ACL LIST`
pub(super) fn list(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let table = ctx.core.acl.table();
    ctx.out.array(table.users.len());
    for (name, user) in &table.users {
        ctx.out.bulk(&table.get(name.as_bytes()).unwrap_or(user).line(RuleFormat::Shown));
    }
    Ok(())
}

/// `ACL GETUSER username`
pub(super) fn getuser(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let (table, out) = (ctx.core.acl.table(), &mut *ctx.out);
    let Some(user) = table.get(args.at(2)) else {
        out.null();
        return Ok(());
    };
    out.map(6);
    out.bulk(b"flags");
    out.set(user.flags().len());
    user.flags().iter().for_each(|flag| out.bulk(flag.as_bytes()));
    out.bulk(b"passwords");
    out.array(user.passwords().len());
    user.passwords().iter().for_each(|hash| out.bulk(hash.hex().as_bytes()));
    write_selector(out, &user.root);
    out.bulk(b"selectors");
    out.array(user.selectors.len());
    for selector in &user.selectors {
        out.map(3);
        write_selector(out, selector);
    }
    Ok(())
}

fn write_selector(out: &mut Reply, selector: &Selector) {
    let all = [selector.command_rules(), selector.key_rules(RuleFormat::Shown), selector.channel_rules()];
    for (name, rules) in ["commands", "keys", "channels"].into_iter().zip(all) {
        out.bulk(name.as_bytes());
        out.bulk(&rules.join(&b' '));
    }
}

/// `ACL CAT [category]`
pub(super) fn cat(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let Some(name) = optional(args)? else {
        ctx.out.array(Categories::known().count());
        Categories::known().for_each(|(_, name)| ctx.out.bulk(&name.as_bytes()[1..]));
        return Ok(());
    };
    let ids = ctx.core.acl.catalog.category(&[b"@".to_vec(), name.to_ascii_lowercase()].concat());
    let ids = ids.ok_or_else(|| Error::err(format!("Unknown category '{}'", quoted(name))))?;
    ctx.out.array(ids.len());
    ids.iter().for_each(|id| ctx.out.bulk(ctx.table.all()[*id].spec.full_name().as_bytes()));
    Ok(())
}

/// `ACL GENPASS [bits]`
pub(super) fn genpass(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let bits = optional(args)?.map_or(Ok(BITS_DEFAULT), |_| args.int(2))?;
    if !(1..=BITS_MAX).contains(&bits) {
        return Err(Error::err(format!(
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to {BITS_MAX}"
        )));
    }
    let mut digits = vec![0; (bits as usize).div_ceil(4)];
    ctx.core.engine.env.random.fill(&mut digits);
    digits.iter_mut().for_each(|digit| *digit = b"0123456789abcdef"[usize::from(*digit % 16)]);
    ctx.out.bulk(&digits);
    Ok(())
}

/// `ACL DRYRUN username command [arg ...]`
pub(super) fn dryrun(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let (table, line) = (ctx.core.acl.table(), args.tail(3));
    let user = table
        .get(args.at(2))
        .ok_or_else(|| Error::err(format!("User '{}' not found", quoted(args.at(2)))))?;
    let command = ctx.table.command(line.at(0)).and_then(|command| match line.get(1) {
        Some(name) if !command.spec.subcommands.is_empty() => ctx.table.subcommand(command, name),
        Some(_) | None => Some(command),
    });
    let command = command.ok_or_else(|| Error::err(format!("Command '{}' not found", quoted(line.at(0)))))?;
    if !command.spec.accepts_argc(line.len()) {
        return Err(Error::WrongArity(command.spec.full_name().into()));
    }
    match check(user, command, line) {
        Ok(()) => ctx.out.ok(),
        Err(denial) => ctx.out.bulk(&denial.in_detail(user, command.spec, line)),
    }
    Ok(())
}

/// `ACL LOG [count | RESET]`
pub(super) fn log(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if optional(args)?.is_some() && args.is(2, "reset") {
        ctx.core.acl.log.lock().entries.clear();
        ctx.out.ok();
        return Ok(());
    }
    let count = usize::try_from(args.get(2).map_or(Ok(LOG_COUNT_DEFAULT), |_| args.int(2))?).unwrap_or(0);
    let entries = Vec::from_iter(ctx.core.acl.log.lock().entries.iter().take(count).cloned());
    let out = &mut *ctx.out;
    out.array(entries.len());
    for entry in entries {
        let refusal = &entry.refusal;
        out.map(10);
        out.bulk(b"count");
        out.count(entry.count);
        let texts = [
            refusal.reason.text().as_bytes(),
            refusal.context.as_bytes(),
            &refusal.object[..],
            &refusal.user[..],
        ];
        for (name, text) in ["reason", "context", "object", "username"].into_iter().zip(texts) {
            out.bulk(name.as_bytes());
            out.bulk(text);
        }
        out.bulk(b"age-seconds");
        out.double(ctx.now.0.saturating_sub(entry.updated.0) as f64 / 1000.0);
        out.bulk(b"client-info");
        out.bulk(entry.client.as_bytes());
        let numbers = [entry.id, entry.created.0, entry.updated.0];
        for (name, number) in
            ["entry-id", "timestamp-created", "timestamp-last-updated"].into_iter().zip(numbers)
        {
            out.bulk(name.as_bytes());
            out.int(number as i64);
        }
    }
    Ok(())
}
