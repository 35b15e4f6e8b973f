//! Parses the reply to ACL LIST.
//!
//! A role of Valkey is a named list of selectors, and a user may do whatever one of its own selectors or one of
//! its roles' selectors allows. So each role becomes selectors of its users.

use std::collections::{BTreeMap, BTreeSet};

/// An element of an ACL user's definition: a single rule, or a selector, which is several rules in
/// parentheses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Rule {
    Plain(Vec<u8>),
    Selector(Vec<Vec<u8>>),
}

/// The rules of an ACL user, or why they are unknown.
pub(super) type Definition = Result<Vec<Rule>, String>;

/// What one node has answered to ACL LIST.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) users: BTreeMap<Vec<u8>, Definition>,
    /// The number of lines that are about neither a user nor a role.
    pub(super) other_lines: usize,
}

impl Rule {
    pub(super) fn words(&self) -> &[Vec<u8>] {
        match self {
            Self::Plain(word) => std::slice::from_ref(word),
            Self::Selector(words) => words,
        }
    }

    /// Returns the rule as an argument of ACL SETUSER, omitting the words in `without`.
    pub(super) fn argument(&self, without: &[Vec<u8>]) -> Vec<u8> {
        let words: Vec<_> = self.words().iter().filter(|word| !without.contains(word)).cloned().collect();
        match self {
            Self::Plain(_) => words.concat(),
            Self::Selector(_) => [&b"("[..], &words.join(&b' '), b")"].concat(),
        }
    }
}

impl Listing {
    pub(super) fn parse<'a>(lines: impl Iterator<Item = &'a [u8]>) -> Self {
        let (mut users, mut roles, mut other_lines) = (Vec::new(), BTreeMap::new(), 0);
        for line in lines {
            let mut words = line.split(|byte| *byte == b' ');
            match (words.next(), words.next()) {
                (Some(b"user"), Some(name)) => users.push((name, parse_rules(words))),
                (Some(b"role"), Some(name)) => roles.extend(parse_rules(words).map(|rules| (name, rules))),
                _ => other_lines += 1,
            }
        }
        let define =
            |rules: Option<Vec<Rule>>| with_roles(rules.ok_or("its rules have an unknown form")?, &roles);
        Self {
            users: users.into_iter().map(|(name, rules)| (name.to_vec(), define(rules))).collect(),
            other_lines,
        }
    }
}

/// Replaces `role=NAME,...` in the `rules` of a user with the selectors of those roles.
fn with_roles(rules: Vec<Rule>, roles: &BTreeMap<&[u8], Vec<Rule>>) -> Definition {
    let (mut own, mut names) = (Vec::new(), BTreeSet::new());
    for rule in rules {
        match &rule {
            Rule::Plain(word) if let Some(list) = word.strip_prefix(b"role=") => {
                names = list.split(|byte| *byte == b',').map(<[u8]>::to_vec).collect();
            }
            Rule::Plain(_) | Rule::Selector(_) => own.push(rule),
        }
    }
    for name in names {
        let unknown = || format!("its role {} is not listed, or has an unknown form", name.escape_ascii());
        let (root, selectors): (Vec<&Rule>, Vec<&Rule>) =
            roles.get(&name[..]).ok_or_else(unknown)?.iter().partition(|rule| matches!(rule, Rule::Plain(_)));
        own.push(Rule::Selector(root.into_iter().flat_map(Rule::words).cloned().collect()));
        own.extend(selectors.into_iter().cloned());
    }
    Ok(own)
}

/// Parses the words after the name in a line. Hashes come first and are sorted, so that the order in
/// which passwords were added does not affect equality.
fn parse_rules<'a>(words: impl Iterator<Item = &'a [u8]>) -> Option<Vec<Rule>> {
    let (mut hashes, mut rules) = (Vec::new(), Vec::new());
    let mut open: Option<Vec<Vec<u8>>> = None;
    for mut word in words {
        if let (None, [b'(', rest @ ..]) = (&open, word) {
            (open, word) = (Some(Vec::new()), rest);
        }
        // Only a command rule can close a selector. A key or channel pattern may end in a parenthesis too,
        // but is never a selector's last rule.
        let closes = open.is_some() && matches!(word, [b'+' | b'-', .., b')']);
        let word = word[..word.len() - usize::from(closes)].to_vec();
        match (&mut open, &word[..]) {
            // Drop Valkey's `alldbs`: Capstan's ACL users always have access to all databases.
            (_, b"alldbs") => {}
            (Some(selector), _) => selector.push(word),
            (None, [b'#', ..]) => hashes.push(word),
            (None, _) => rules.push(Rule::Plain(word)),
        }
        rules.extend(open.take_if(|_| closes).map(Rule::Selector));
    }
    hashes.sort();
    open.is_none().then(|| hashes.into_iter().map(Rule::Plain).chain(rules).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(text: &str) -> Listing {
        Listing::parse(text.lines().map(|line| line.trim().as_bytes()))
    }

    fn arguments(listing: &Listing, name: &str) -> String {
        let rules = listing.users[name.as_bytes()].as_ref().unwrap();
        let arguments = Vec::from_iter(rules.iter().map(|rule| rule.argument(&[b"+x.y".to_vec()])));
        String::from_utf8(arguments.join(&b',')).unwrap()
    }

    #[test]
    fn a_line_is_split_into_rules_and_selectors_whatever_its_patterns_end_in() {
        let line = "user a on #2 #1 ~a) alldbs -@all (~b) &c alldbs -@all +set +x.y) (resetchannels -@all)";
        assert_eq!(
            arguments(&listing(line), "a"),
            "#1,#2,on,~a),-@all,(~b) &c -@all +set),(resetchannels -@all)"
        );
    }

    #[test]
    fn each_selector_of_a_role_becomes_a_selector_of_its_users() {
        let listing = listing(
            "role read ~a:* alldbs -@all +get (~b:* -@all +set)
             role news &n -@all +publish
             user a on -@all +ping (~c -@all +del) role=read,news",
        );
        assert_eq!(listing.users.len(), 1);
        assert_eq!(
            arguments(&listing, "a"),
            "on,-@all,+ping,(~c -@all +del),(&n -@all +publish),(~a:* -@all +get),(~b:* -@all +set)"
        );
    }

    #[test]
    fn an_unknown_line_affects_no_other_user() {
        let listing = listing("role bad (~b\nuser a (~b\nuser b on role=bad\ngroup g\nOK\nuser c on");
        assert!(listing.users[&b"a"[..]].is_err());
        assert!(listing.users[&b"b"[..]].as_ref().is_err_and(|why| why.contains("role bad")));
        assert_eq!((&*arguments(&listing, "c"), listing.other_lines), ("on", 2));
    }
}
