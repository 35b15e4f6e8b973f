//! Which arguments of a command may be passwords. SLOWLOG, COMMANDLOG and MONITOR hide them.

use super::{Args, Spec, transfer};

/// Their positions, ascending. User names are among them, since people mix the two up.
pub(crate) fn positions(spec: &Spec, args: Args<'_>) -> Vec<usize> {
    match (spec.container, spec.name) {
        // A container stands for a mistyped subcommand.
        ("", "auth" | "acl" | "config") => (1..args.len()).collect(),
        ("config", "set") | ("acl", "setuser" | "getuser" | "deluser" | "dryrun") => {
            (2..args.len()).collect()
        }
        // Also in a HELLO that is malformed.
        ("", "hello") => {
            (2..args.len()).filter(|at| args.is(at - 1, "auth") || args.is(at - 2, "auth")).collect()
        }
        ("", "migrate") => transfer::secrets(args),
        _ => Vec::new(),
    }
}
