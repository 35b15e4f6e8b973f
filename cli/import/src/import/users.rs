//! Copies ACL users with their password hashes, once at the start of each run, because replication streams do
//! not carry them.
//!
//! No user can be locked out of the target, because only users that the import has created there are ever
//! changed. No user gains a permission, because a user that cannot be copied faithfully is left out. Neither
//! case ends the import: a notice tells the operator what to do.

use super::Shared;
use super::target::Target;
use super::user_list::{Definition, Listing, Rule};
use crate::client::{Client, Retries, check_reply, unless_transient};
use crate::id::Id;
use crate::resp::{self, Reply};
use crate::{Error, Result};
use std::collections::{BTreeMap, HashMap};

const DEFAULT: &[u8] = b"default";
/// The error text for a rule that names a command or category that the server lacks.
const UNKNOWN: &str = "Unknown command or category";
/// In error messages, a sequence of at least this many hexadecimal digits is hidden, because it may be part
/// of a password hash.
const HASH_DIGITS_MIN: usize = 16;

fn has(rules: &[Rule], word: &str) -> bool {
    rules.contains(&Rule::Plain(word.into()))
}

/// Returns whether `rules` are those of an unmodified default user.
fn is_open(rules: &[Rule]) -> bool {
    ["on", "nopass", "~*", "+@all"].iter().all(|word| has(rules, word))
        && !rules.iter().any(|rule| matches!(rule, Rule::Plain(word) if word.starts_with(b"-")))
}

/// Hides password hashes in `text`. An error reply may quote the command's arguments.
fn without_hashes(text: &str) -> String {
    let pieces = text.split_inclusive(|letter: char| !letter.is_ascii_hexdigit());
    let hidden = pieces.map(|piece| {
        let rest = piece.trim_start_matches(|letter: char| letter.is_ascii_hexdigit());
        if piece.len() - rest.len() < HASH_DIGITS_MIN { piece.to_owned() } else { format!("(hidden){rest}") }
    });
    hidden.collect()
}

/// Returns the ACL users of one node.
pub(super) async fn list(client: &mut Client, node: &str) -> Result<Listing> {
    let label = client.label(node);
    let reply =
        check_reply(client.call(node, 0, &resp::encode(&["ACL", "LIST"])).await?, "ACL LIST", &label)?;
    Ok(Listing::parse(reply.items().iter().map(Reply::bytes)))
}

/// Returns the ACL users of each primary.
async fn lists(source: &mut Client) -> Result<Vec<Listing>> {
    let mut all = Vec::new();
    for node in source.layout.serving() {
        all.push(list(source, &node).await?);
    }
    Ok(all)
}

/// Copies the ACL users on which the source's primaries agree to the target. Fails only if a side stays
/// unavailable.
pub(super) async fn copy(shared: &Shared, source: &mut Client, target: &mut Target) -> Result<()> {
    let mut retries = Retries::default();
    loop {
        let copied = match lists(source).await {
            Ok(lists) => Writer { shared, target, lacks: HashMap::new() }.write_all(&lists).await,
            Err(error) => Err(error),
        };
        match copied {
            Ok(()) => return Ok(()),
            Err(Error::Refused(why)) => {
                let why = without_hashes(&why);
                shared.notice(format!(
                    "warning: ACL users are not copied: {why}; allow that, or create them at the target and pass --no-users"
                ));
                return Ok(());
            }
            Err(Error::Unavailable(why)) => {
                source.recover(&mut retries, Error::Unavailable(without_hashes(&why))).await?;
                // If the refresh fails, the next attempt reports the error.
                let _ = target.client.refresh().await;
            }
        }
    }
}

struct Writer<'a> {
    shared: &'a Shared,
    target: &'a mut Target,
    /// For each rule word already probed, whether the target lacks the command or category that it names.
    lacks: HashMap<Vec<u8>, bool>,
}

impl Writer<'_> {
    /// Returns a node of the target. One is enough, because a cluster's ACL users are the same on all its
    /// nodes.
    fn node(&self) -> String {
        self.target.client.layout.serving().into_iter().next().unwrap_or_default()
    }

    fn warn(&self, name: &[u8], text: &str) {
        self.shared.notice(format!("warning: the ACL user {} {text}", name.escape_ascii()));
    }

    async fn write_all(&mut self, lists: &[Listing]) -> Result<()> {
        if let Some(count @ 1..) = lists.iter().map(|list| list.other_lines).max() {
            self.shared.notice(format!(
                "warning: {count} lines of the source's ACL LIST are neither users nor roles, and are not copied"
            ));
        }
        let mut wanted: BTreeMap<&[u8], &Definition> =
            lists.iter().flat_map(|list| &list.users).map(|(name, rules)| (&name[..], rules)).collect();
        wanted.remove(DEFAULT);
        if lists
            .iter()
            .filter_map(|list| list.users.get(DEFAULT))
            .any(|rules| !rules.as_deref().is_ok_and(is_open))
        {
            let text = "the source's default user has a password or restrictions, which are not copied; set the target's \
                        yourself, with requirepass or ACL SETUSER default";
            self.shared.notice(text.to_owned());
        }
        if wanted.is_empty() && !self.shared.has_resumed {
            return Ok(());
        }
        let node = self.node();
        let present = list(&mut self.target.client, &node).await?.users;
        let login = self.shared.options.target.user.as_deref().map(str::as_bytes);
        let mut copied = 0;
        for (&name, &definition) in &wanted {
            let rules = match definition {
                Ok(rules) => rules,
                Err(why) => {
                    self.warn(name, &format!("is not copied: {why}; create it at the target"));
                    continue;
                }
            };
            let is_ours = self.target.state.owns(Id::of_user(name)) && login != Some(name);
            if lists.iter().any(|list| list.users.get(name) != Some(definition)) {
                self.warn(name, "is not copied: the source's primaries disagree about it; make them agree");
            } else if present.contains_key(name) && !is_ours {
                self.warn(name, "is not copied: the target has its own; ACL DELUSER there makes room for it");
            } else {
                copied += u64::from(self.write(name, rules, present.contains_key(name)).await?);
            }
        }
        // A user that is gone from the source is not deleted: a source that has restarted empty must not
        // remove the target's users.
        for name in present.keys().filter(|name| !wanted.contains_key(&name[..])) {
            if self.target.state.owns(Id::of_user(name)) {
                self.warn(
                    name,
                    "is gone from the source, and stays at the target until ACL DELUSER removes it",
                );
            }
        }
        self.shared.progress.lock().users = copied;
        if copied > 0 {
            let keep =
                "; a standalone server keeps them over a restart only after ACL SAVE or CONFIG REWRITE";
            let client = &self.target.client;
            let keep =
                if client.is_cluster || client.is_plain_group || client.is_gateway() { "" } else { keep };
            self.shared.notice(format!("ACL users copied: {copied}{keep}"));
        }
        Ok(())
    }

    /// Writes an ACL user to the target, and returns whether the target accepted it.
    async fn write(&mut self, name: &[u8], rules: &[Rule], is_present: bool) -> Result<bool> {
        let id = Id::of_user(name);
        if !self.target.state.owns(id) {
            self.target.state.claim(&[id]).await?;
        }
        let mut without = Vec::new();
        let mut reply = self.set(name, rules.iter().map(|rule| rule.argument(&[])).collect()).await?;
        if matches!(&reply, Reply::Error(why) if why.contains(UNKNOWN)) {
            without = self.unknown(name, rules).await?;
            reply = self.set(name, rules.iter().map(|rule| rule.argument(&without)).collect()).await?;
        }
        if let Reply::Error(why) = &reply {
            if !is_present {
                self.target.state.release(&[id]).await?;
            }
            if !why.contains("ACL SETUSER modifier") && !why.to_ascii_lowercase().contains("user name") {
                return check_reply(reply, "ACL SETUSER", "the target").map(|_| false);
            }
            self.warn(name, &format!("is not copied: the target refuses it: {}", without_hashes(why)));
            return Ok(false);
        }
        if !without.is_empty() {
            let listed = without.join(&b' ');
            self.warn(
                name,
                &format!("is copied without rules for what the target lacks: {}", listed.escape_ascii()),
            );
        }
        if has(rules, "on") && has(rules, "nopass") {
            self.warn(name, "needs no password, now at the target too");
        }
        Ok(true)
    }

    /// Replaces all rules of an ACL user with one ACL SETUSER. A transient error reply becomes `Err`; any
    /// other reply is returned.
    async fn set(&mut self, name: &[u8], arguments: Vec<Vec<u8>>) -> Result<Reply> {
        let mut words: Vec<&[u8]> = vec![b"ACL", b"SETUSER", name, b"reset"];
        words.extend(arguments.iter().map(Vec::as_slice).filter(|word| !word.is_empty()));
        let node = self.node();
        let reply = self.target.client.call(&node, 0, &resp::encode(&words)).await?;
        unless_transient(reply, "ACL SETUSER", "the target")
    }

    /// Returns the rule words whose command or category the target reports as unknown. Only these may be
    /// omitted: dropping any other word could widen the ACL user's permissions.
    async fn unknown(&mut self, name: &[u8], rules: &[Rule]) -> Result<Vec<Vec<u8>>> {
        let mut unknown = Vec::new();
        for word in
            rules.iter().flat_map(Rule::words).filter(|word| matches!(word.first(), Some(b'+' | b'-')))
        {
            if !self.lacks.contains_key(word) {
                // Test `word` without applying it: the rule `#` (an empty password hash) always makes ACL
                // SETUSER fail. The error names the first bad rule, so it shows whether `word` is unknown.
                let reply = self.set(name, vec![word.clone(), b"#".to_vec()]).await?;
                self.lacks.insert(word.clone(), matches!(reply, Reply::Error(why) if why.contains(UNKNOWN)));
            }
            if self.lacks.get(word) == Some(&true) && !unknown.contains(word) {
                unknown.push(word.clone());
            }
        }
        Ok(unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_hash_is_hidden_even_if_it_is_cut_off() {
        let text = format!("ERR bad '#{}' and é '#{}", "2d".repeat(32), "2d".repeat(10));
        assert_eq!(without_hashes(&text), "ERR bad '#(hidden)' and é '#(hidden)");
    }
}
