//! Parses and formats users as lines of text, for the `aclfile` and the `user` lines of the configuration.
//!
//! A role of Valkey is a named set of permissions. It is read like a user, and becomes selectors of each user that
//! names it. Roles are never written.
//!
//! Errors may end up in the log, so they give the line number, and quote a rule only if it cannot be a
//! password.

use super::selector::RuleFormat;
use super::table::UserMap;
use super::user::{RuleError, RuleParser, User, UserError, check_name, join_selectors};
use capstan_node_resp::inline;
use std::sync::Arc;

/// Maximum number of bad lines that one error lists.
const ERRORS_MAX: usize = 16;

/// Valkey's rules that have no effect here. Valkey 9.1 writes `alldbs` for every user, and Capstan never limits a user to
/// some databases. CLUSTER SYNCSLOTS is internal to Valkey's migration of slots.
const VALKEY_RULES: [&str; 3] = ["alldbs", "+cluster|syncslots", "-cluster|syncslots"];

/// The rules that concern logins or roles, and so have no place in a role.
const USER_RULES: [&str; 7] =
    ["on", "off", "nopass", "resetpass", "resetroles", "sanitize-payload", "skip-sanitize-payload"];

/// Parses the contents of an ACL file. `name` is used in error messages.
pub fn read(name: &str, text: &[u8], reader: &RuleParser<'_>) -> Result<UserMap, String> {
    let (mut users, mut roles, mut errors) = (UserMap::new(), UserMap::new(), Vec::new());
    let lines = text.split(|byte| *byte == b'\n');
    let lines = lines.map(|line| {
        Vec::from_iter(line.trim_ascii().split(|byte| *byte == b' ').filter(|it| !it.is_empty()))
    });
    let mut lines = Vec::from_iter((1..).zip(lines).filter(|(_, words)| !words.is_empty()));
    // A user may come before its roles.
    lines.sort_by_key(|(_, words)| words[0] != b"role");
    for (number, words) in lines {
        let added = match &words[..] {
            [[b'#', ..], ..] => Ok(()),
            [b"role", words @ ..] => add_role(&mut roles, words, reader),
            [b"user", words @ ..] => add(&mut users, words, &roles, reader),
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

/// Parses the `user` and `role` settings.
pub fn read_setting(user_lines: &str, role_lines: &str, reader: &RuleParser<'_>) -> Result<UserMap, String> {
    let (mut users, mut roles) = (UserMap::new(), UserMap::new());
    for_each_line("role", role_lines, |words| add_role(&mut roles, words, reader))?;
    for_each_line("user", user_lines, |words| add(&mut users, words, &roles, reader))?;
    Ok(users)
}

/// Passes the words of each line of a setting to `take`. They have Redis' quoting.
fn for_each_line(
    setting: &str,
    text: &str,
    mut take: impl FnMut(&[&[u8]]) -> Result<(), String>,
) -> Result<(), String> {
    for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
        let (mut spans, mut bytes) = (Vec::new(), Vec::new());
        let split = inline::split(line.as_bytes(), &mut spans, &mut bytes);
        let words = Vec::from_iter(spans.iter().map(|it| &bytes[it.at as usize..][..it.len as usize]));
        let added = split.map_err(|_| "unbalanced quotes".to_owned()).and_then(|()| take(&words));
        added.map_err(|why| format!("{setting} line {number} of the configuration: {why}"))?;
    }
    Ok(())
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
fn add(users: &mut UserMap, words: &[&[u8]], roles: &UserMap, reader: &RuleParser<'_>) -> Result<(), String> {
    let (name, words) = words.split_first().ok_or("the user name is missing")?;
    let name = check_name(name).map_err(without_passwords)?;
    if users.contains_key(name) {
        return Err(format!("Duplicate user '{name}' found"));
    }
    let (mut rules, mut held) = (Vec::new(), Vec::new());
    for rule in rules_in(words)? {
        // Each `role=` replaces the earlier ones.
        if let Some(names) = role_names(&rule) {
            let find = |name: &str| {
                roles
                    .get(name)
                    .ok_or_else(|| format!("the role '{}' does not exist: define it", name.escape_debug()))
            };
            held = String::from_utf8_lossy(names).split(',').map(find).collect::<Result<_, _>>()?;
        } else if rule.eq_ignore_ascii_case(b"resetroles") {
            held.clear();
        } else {
            if rule.eq_ignore_ascii_case(b"reset") {
                held.clear();
            }
            rules.push(rule);
        }
    }
    let user = User::new(name, reader).with_rules(reader, rules.iter().map(Vec::as_slice));
    let user = user.and_then(|user| held.into_iter().try_fold(user, |user, role| user.with_role(role)));
    users.insert(name.to_owned(), Arc::new(user.map_err(|error| with_position(error, words))?));
    Ok(())
}

/// Parses a role's name followed by its rules, and adds the role to `roles`.
fn add_role(roles: &mut UserMap, words: &[&[u8]], reader: &RuleParser<'_>) -> Result<(), String> {
    let (name, words) = words.split_first().ok_or("the role name is missing")?;
    let name = check_name(name).map_err(without_passwords)?;
    if roles.contains_key(name) {
        return Err(format!("Duplicate role '{name}' found"));
    }
    let rules = rules_in(words)?;
    let is_for_users = |rule: &Vec<u8>| {
        matches!(rule[..], [b'>' | b'<' | b'#' | b'!', ..])
            || role_names(rule).is_some()
            || USER_RULES.iter().any(|known| rule.eq_ignore_ascii_case(known.as_bytes()))
    };
    if rules.iter().any(is_for_users) {
        return Err("a role has only permissions: move passwords, on, off and role= to its users".to_owned());
    }
    let role = User::new(name, reader).with_rules(reader, rules.iter().map(Vec::as_slice));
    roles.insert(name.to_owned(), Arc::new(role.map_err(|error| with_position(error, words))?));
    Ok(())
}

/// Returns the rules in `words`, each selector as one, without [`VALKEY_RULES`].
fn rules_in(words: &[&[u8]]) -> Result<Vec<Vec<u8>>, String> {
    let is_ignored =
        |rule: &&[u8]| VALKEY_RULES.iter().any(|known| rule.eq_ignore_ascii_case(known.as_bytes()));
    join_selectors(words.iter().copied().filter(|rule| !is_ignored(rule))).map_err(without_passwords)
}

/// Returns the list in a rule such as `role=a,b`.
fn role_names(rule: &[u8]) -> Option<&[u8]> {
    let (prefix, names) = rule.split_at_checked("role=".len())?;
    prefix.eq_ignore_ascii_case(b"role=").then_some(names)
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
