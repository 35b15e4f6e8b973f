//! Explanations for well-known commands that Capstan does not implement. `reference/missing.txt` has the full
//! list, for the command reference.

/// Command prefixes (the part before the dot) of the modules of Redis or Valkey that are not built in.
const MODULES: [&str; 1] = ["GRAPH"];
/// The commands of Valkey 9.2 for path hashes.
const PATH_HASH_COMMANDS: [&str; 12] = [
    "PHDEL",
    "PHGET",
    "PHGETALL",
    "PHMGET",
    "PHMSET",
    "PHPATHCOUNT",
    "PHPATHDEL",
    "PHPATHEXISTS",
    "PHPATHSCAN",
    "PHPREFIXES",
    "PHSCAN",
    "PHSET",
];

/// Returns the explanation to append to Redis' "unknown command" error, if there is one for `name`.
pub(crate) fn reason(name: &[u8]) -> Option<&'static str> {
    let is_among =
        |name: &[u8], all: &[&str]| all.iter().any(|one| name.eq_ignore_ascii_case(one.as_bytes()));
    match name.iter().position(|byte| *byte == b'.') {
        Some(dot) if is_among(&name[..dot], &MODULES) => Some(
            "(this is a command of a Redis module that Capstan lacks; MODULE LIST shows the built-in modules)",
        ),
        Some(dot) if is_among(&name[..dot], &["FT"]) => {
            Some("(Capstan does not support this search command)")
        }
        None if is_among(name, &["TRIMSLOTS"]) => {
            Some("(Capstan frees a slot's keys when the slot has moved; `capstan repair` handles stray keys)")
        }
        None if is_among(name, &["BACKUP"]) => {
            Some("(Capstan does not support Redis' BACKUP: use `capstan backup`, or BGSAVE)")
        }
        None if is_among(name, &["GCRA", "GCRASETVALUE"]) => {
            Some("(Capstan does not support GCRA rate limiters: use INCREX or a script)")
        }
        None if is_among(name, &PATH_HASH_COMMANDS) => {
            Some("(Capstan does not support Valkey's path hashes: use hashes or JSON)")
        }
        Some(_) | None => None,
    }
}
