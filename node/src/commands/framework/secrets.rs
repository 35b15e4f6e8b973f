//! Which arguments of a command may be passwords. SLOWLOG, COMMANDLOG and MONITOR hide them.

use super::{Args, Spec};
use capstan_node_engine::config::{Kind, foreign, rows};

/// Returns the indices of the arguments to hide, in ascending order. User names are hidden too, because
/// people swap them with passwords.
pub(crate) fn positions(spec: &Spec, args: Args<'_>) -> Vec<usize> {
    match (spec.container, spec.name) {
        // A bare ACL or CONFIG matches here only if its subcommand is mistyped, so any argument may be a
        // password.
        ("", "auth" | "acl" | "config") => (1..args.len()).collect(),
        ("config", "set") if args.len().is_multiple_of(2) => {
            (2..args.len()).step_by(2).flat_map(|at| at + public_words(args.at(at))..at + 2).collect()
        }
        ("config", "set") | ("acl", "setuser" | "getuser" | "deluser" | "dryrun") => {
            (2..args.len()).collect()
        }
        // Hide the two arguments after any AUTH, wherever it is, so that a malformed HELLO is covered too.
        ("", "hello") => {
            (2..args.len()).filter(|at| args.is(at - 1, "auth") || args.is(at - 2, "auth")).collect()
        }
        _ => spec.secrets.map_or_else(Vec::new, |find| find(args)),
    }
}

/// Returns how many arguments of a CONFIG SET pair may be shown: 0 for an unknown name, which may be a
/// misplaced password, 1 (the name) for a credential, and otherwise 2.
fn public_words(name: &[u8]) -> usize {
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    let row = rows::find(&name);
    if row.is_none() && foreign::find(&name).is_none() {
        return 0;
    }
    let is_credential = row.is_some_and(|row| matches!(row.kind, Kind::Secret))
        || ["auth", "user", "pass", "password", "secret", "seed"].iter().any(|end| name.ends_with(end));
    if is_credential { 1 } else { 2 }
}
