//! The last sections of the command reference: the commands of Redis 8.8 and Valkey 9.1 that are missing or
//! behave differently.

use crate::commands::framework::missing;
use crate::commands::table;

const LIST: &str = include_str!("missing.txt");

/// Parses each line of `missing.txt` into the command names, whether they get a specific error rather than
/// "unknown command", and the reason.
fn lines() -> impl Iterator<Item = (Vec<&'static str>, bool, &'static str)> {
    LIST.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
        let (names, rest) = line.split_once(" | ")?;
        let (state, reason) = rest.split_once(" | ").expect("a reason");
        Some((names.split(' ').collect(), state == "refused", reason))
    })
}

/// Returns the sentence that states how many commands are supported.
pub(super) fn summary() -> String {
    let total =
        LIST.lines().find_map(|line| line.strip_prefix("total ")?.parse::<usize>().ok()).expect("a total");
    let working = total - lines().map(|(names, ..)| names.len()).sum::<usize>();
    format!(
        "\nOf the {total} top-level commands that Redis 8.8 and Valkey 9.1 have between them, **{working} work**. The others are\n\
         [missing](#missing-commands), and some that work have [known differences](#known-differences).\n"
    )
}

pub(super) fn sections() -> String {
    let mut page = "\n## Missing commands\n\n| Commands | Reply | Reason |\n| --- | --- | --- |\n".to_owned();
    for (names, is_refused, reason) in lines() {
        let reply = if is_refused { "An error" } else { "`ERR unknown command`" };
        page += &format!("| `{}` | {reply} | {reason} |\n", names.join("`, `"));
    }
    page + "\nThe commands of other modules are not in that count. Those of JSON, search, time series and the probabilistic types work, and are\n\
            listed above. Other `FT.*` commands and `GRAPH.*` get `ERR unknown command`, followed by the reason.\n"
        + include_str!("differences.md.in")
}

#[test]
fn a_missing_command_has_a_row_that_refuses_it_or_a_reason_in_its_error() {
    for (names, is_refused, _) in lines() {
        for name in names.iter().map(|name| name.as_bytes()) {
            let found = (table().command(name).is_some(), missing::reason(name).is_none());
            assert_eq!(found, (is_refused, is_refused), "{}", name.escape_ascii());
        }
    }
}
