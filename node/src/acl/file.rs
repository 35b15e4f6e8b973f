//! Parses and formats users as lines of text, for the `aclfile` and the `user` lines of the configuration.
//!
//! Errors may end up in the log, so they give the line number, and quote a rule only if it cannot be a
//! password.

use super::selector::RuleFormat;
use super::table::UserMap;
use super::user::{RuleError, RuleParser, User, UserError, check_name};
use capstan_node_resp::inline;
use std::sync::Arc;

/// Maximum number of bad lines that one error lists.
const ERRORS_MAX: usize = 16;

/// Valkey's rules that have no effect here. Valkey 9.1 writes `alldbs` for every user, and Capstan never limits a user to
/// some databases. CLUSTER SYNCSLOTS is internal to Valkey's migration of slots.
const VALKEY_RULES: [&str; 3] = ["alldbs", "+cluster|syncslots", "-cluster|syncslots"];

/// Parses the contents of an ACL file. `name` is used in error messages.
pub fn read(name: &str, text: &[u8], reader: &RuleParser<'_>) -> Result<UserMap, String> {
    let (mut users, mut errors) = (UserMap::new(), Vec::new());
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let words = Vec::from_iter(line.trim_ascii().split(|byte| *byte == b' ').filter(|it| !it.is_empty()));
        let added = match &words[..] {
            [] | [[b'#', ..], ..] => Ok(()),
            [b"user", words @ ..] => add(&mut users, words, reader),
            _ => Err("should start with user keyword followed by the username".to_owned()),
        };
        if let Err(why) = added
            && errors.len() < ERRORS_MAX
        {
            errors.push(format!("{name}:{number}: {why}."));
        }
    }
    if errors.is_empty() { Ok(users) } else { Err(errors.join(" ")) }
}

/// Returns the contents of an ACL file for `users`.
#[must_use]
pub fn write(users: &UserMap) -> Vec<u8> {
    users.values().flat_map(|user| user.line(RuleFormat::Stored).into_iter().chain(*b"\n")).collect()
}

/// Parses the `user` setting: one line per user, with Redis' quoting.
pub fn read_setting(text: &str, reader: &RuleParser<'_>) -> Result<UserMap, String> {
    let mut users = UserMap::new();
    for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
        let (mut spans, mut bytes) = (Vec::new(), Vec::new());
        let split = inline::split(line.as_bytes(), &mut spans, &mut bytes);
        let words = Vec::from_iter(spans.iter().map(|it| &bytes[it.at as usize..][..it.len as usize]));
        let added =
            split.map_err(|_| "unbalanced quotes".to_owned()).and_then(|()| add(&mut users, &words, reader));
        added.map_err(|why| format!("user line {number} of the configuration: {why}"))?;
    }
    Ok(users)
}

/// Formats `users` as the value of the `user` setting.
#[must_use]
pub fn write_setting(users: &UserMap) -> String {
    let word = |word: &[u8]| {
        let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
        let escaped =
            |byte: &u8| if is_plain(byte) { char::from(*byte).into() } else { format!("\\x{byte:02x}") };
        let text: String = word.iter().map(escaped).collect();
        if !word.is_empty() && word.iter().all(is_plain) { text } else { format!("\"{text}\"") }
    };
    let line = |user: &Arc<User>| {
        let line = user.line(RuleFormat::Stored);
        Vec::from_iter(line.split(|byte| *byte == b' ').skip(1).map(word)).join(" ")
    };
    Vec::from_iter(users.values().map(line)).join("\n")
}

/// Parses a user name followed by its rules, and adds the user to `users`.
fn add(users: &mut UserMap, words: &[&[u8]], reader: &RuleParser<'_>) -> Result<(), String> {
    let (name, rules) = words.split_first().ok_or("the user name is missing")?;
    let name = check_name(name).map_err(without_passwords)?;
    if users.contains_key(name) {
        return Err(format!("Duplicate user '{name}' found"));
    }
    let is_ignored =
        |rule: &&[u8]| VALKEY_RULES.iter().any(|known| rule.eq_ignore_ascii_case(known.as_bytes()));
    let user =
        User::new(name, reader).with_rules(reader, rules.iter().copied().filter(|rule| !is_ignored(rule)));
    let user = user.map_err(|error| with_position(error, rules))?;
    users.insert(name.to_owned(), Arc::new(user));
    Ok(())
}

/// Describes `error`. A word that is no rule may be a password, so it is named by its position in `rules`.
fn with_position(error: UserError, rules: &[&[u8]]) -> String {
    let UserError::Rule(rule, RuleError::Syntax) = &error else { return without_passwords(error) };
    let position = rules.iter().position(|word| *word == rule.as_bytes());
    let place =
        position.map(|index| format!(" in word {} after the user name", index + 1)).unwrap_or_default();
    format!("{}{place}", RuleError::Syntax)
}

fn without_passwords(error: UserError) -> String {
    match error {
        UserError::Rule(rule, why @ RuleError::UnknownName) if !rule.starts_with('(') => {
            format!("Error in applying operation '{rule}': {why}")
        }
        UserError::Rule(_, why) => why.to_string(),
        UserError::OpenSelector(_) => "Unmatched parenthesis in selector definition".to_owned(),
        UserError::SpaceInName | UserError::BadName | UserError::TooLarge => error.to_string(),
    }
}
