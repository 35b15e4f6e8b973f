//! Rewrites arguments of `capstan node` from the style of `redis-server` to what clap accepts. It does no
//! I/O.

use capstan_node::config::lists;
use std::ffi::OsString;

/// Rewrites `redis-server`-style arguments of `capstan node` for clap. It joins the words of a directive into
/// one value (`--save 60 1`), and drops Redis' `--supervised MODE`, which collides with Capstan's own
/// `--supervised`.
pub(super) fn normalized(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut args = args.into_iter().peekable();
    let mut kept: Vec<OsString> = args.by_ref().take(2).collect();
    let is_node = kept.get(1).is_some_and(|word| word == "node");
    let is_mode = |word: &OsString| ["no", "auto", "systemd", "upstart"].iter().any(|mode| word == mode);
    let is_value = |word: &OsString| !word.as_encoded_bytes().starts_with(b"--") && word != "-h";
    while let Some(arg) = args.next() {
        let name = arg.to_str().and_then(|arg| arg.strip_prefix("--")).filter(|_| is_node);
        if name == Some("supervised") && args.next_if(is_mode).is_some() {
            continue;
        }
        let is_joined = name.is_some_and(lists::takes_several_words);
        kept.push(arg);
        if let Some(mut value) = args.next_if(|word| is_joined && is_value(word)) {
            while let Some(word) = args.next_if(is_value) {
                value.push(" ");
                value.push(word);
            }
            kept.push(value);
        }
    }
    kept
}
