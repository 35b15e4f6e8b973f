//! MONITOR: sends each command that runs on this node to the clients that asked for it, in Redis' line
//! format.
//!
//! A line is pushed while the command's lanes are held, so commands on one key appear in the order in which
//! they ran.

use super::call::Within;
use crate::commands::framework::{Args, Ctx, Flags, Group, Spec, secrets};
use std::io::Write;

/// Maximum bytes of arguments in one MONITOR line. Escaping can make them four times as long, and a longer
/// line would exceed the default output buffer limit, which disconnects every MONITOR client.
const LINE_ARG_BYTES_MAX: usize = 4 << 20;

/// Shows a command that starts a script, such as EVAL, to the MONITOR clients. This happens before it runs,
/// so that it precedes the commands that the script calls.
#[cold]
pub(crate) fn before(ctx: &Ctx<'_>, spec: &Spec, args: Args<'_>) {
    if spec.flags.contains(Flags::SKIP_MONITOR) && spec.group == Group::Scripting {
        show(ctx, spec, args);
    }
}

/// Sends a command to the monitors after it has run, unless it is flagged `ADMIN` or `SKIP_MONITOR`.
#[cold]
pub(crate) fn after(ctx: &Ctx<'_>, spec: &Spec, args: Args<'_>) {
    if !spec.flags.intersects(Flags::ADMIN.union(Flags::SKIP_MONITOR)) {
        show(ctx, spec, args);
    }
}

fn show(ctx: &Ctx<'_>, spec: &Spec, args: Args<'_>) {
    let Some(client) = &ctx.session.client else { return };
    let (now, db) = (ctx.core.engine.wall_time().0, ctx.session.db);
    let mut line = Vec::with_capacity(128);
    // Writing to a vector cannot fail.
    let _ = write!(line, "+{}.{:03}000 [{db} ", now / 1000, now % 1000);
    let _ = match (ctx.within, &client.unix_socket) {
        (Within::Script, _) => write!(line, "lua]"),
        (Within::Connection | Within::Exec, Some(path)) => write!(line, "unix:{path}]"),
        (Within::Connection | Within::Exec, None) => write!(line, "{}]", client.shown_address()),
    };
    let secrets = secrets::positions(spec, args);
    let shown = |(at, arg)| if secrets.binary_search(&at).is_ok() { b"(redacted)".as_slice() } else { arg };
    append_arguments(&mut line, args.from(0).enumerate().map(shown), LINE_ARG_BYTES_MAX);
    line.extend_from_slice(b"\r\n");
    ctx.core.monitors.each(|monitor| _ = monitor.push(&ctx.core.engine, &line));
}

/// Appends quoted arguments until `budget` bytes are used. Each argument costs its length plus one, so that
/// empty ones count too.
fn append_arguments<'a>(
    line: &mut Vec<u8>,
    mut args: impl ExactSizeIterator<Item = &'a [u8]>,
    mut budget: usize,
) {
    while budget > 0
        && let Some(arg) = args.next()
    {
        let (kept, cut) = arg.split_at(arg.len().min(budget));
        budget = budget.saturating_sub(arg.len() + 1);
        line.extend_from_slice(b" \"");
        for &byte in kept {
            match byte {
                0x07 => line.extend_from_slice(b"\\a"),
                0x08 => line.extend_from_slice(b"\\b"),
                b'\'' => line.push(byte),
                _ => line.extend(byte.escape_ascii()),
            }
        }
        if !cut.is_empty() {
            let _ = write!(line, "... ({} more bytes)", cut.len());
        }
        line.push(b'"');
    }
    if args.len() > 0 {
        let _ = write!(line, " \"... ({} more arguments)\"", args.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_line_counts_omitted_bytes_and_arguments() {
        let mut line = Vec::new();
        append_arguments(&mut line, [&b"set"[..], b"", b"abcdef", b"x", b"y"].into_iter(), 7);
        let wanted = r#" "set" "" "ab... (4 more bytes)" "... (2 more arguments)""#;
        assert_eq!(String::from_utf8_lossy(&line), wanted);
    }
}
