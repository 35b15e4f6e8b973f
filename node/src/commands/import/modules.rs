//! Replays the commands of modules, whether Capstan has them or not.
//!
//! A command that fails here may have succeeded on its server, whose module has other limits and options. Its keys
//! then become placeholders, so that they are reported by name and never served without the write. The same holds for
//! a JSON write that changes nothing here, because Redis logs only those that have changed something.

use super::{Importer, NAME_BYTES_MAX, Remedy};
use crate::commands::framework::table::KeyUse;
use crate::commands::{Args, Spec};
use capstan_node_store::object::{Collection, Value};
use capstan_node_store::registered::Registered;
use capstan_node_store::{Change, StoredEntry};
use capstan_type_json::lacks_parent;

/// Valkey's filters have other hash functions. Adding the logged items to a new filter would lose those that Valkey
/// took for present, because it does not log them.
const VALKEY_FILTER: &str = "a Bloom filter of Valkey";
/// Redis logs an addition to a full Bloom filter, so a logged command may have had this error on its server too.
const FILTER_IS_FULL: &str = "non scaling filter is full";
const NO_EFFECT: &str = "it changes nothing, although it did on its server";
const MISSING_PARENT: &str =
    "a path lacks an object, which its server has created only if it had json-auto-create-deep-paths";
/// Describes a document that may be gone, because the log does not say which version wrote it.
pub(super) const EMPTIED_ROOT: &str =
    "JSON.DEL has emptied its root, which deletes the key in Redis 8 but not in Redis 7";

impl Importer<'_> {
    /// Runs a write command of a built-in module.
    pub(super) fn run_module_command(&mut self, spec: &Spec, args: Args<'_>) {
        if spec.name.starts_with("ts.") {
            return self.run_series_command(spec, args);
        }
        if spec.name == "bf.insert" {
            // Valkey logs the creation of a filter with the option SEED.
            if has_insert_option(args, "SEED") {
                self.put_placeholder(self.db, args.at(1), VALKEY_FILTER, None);
                return;
            }
            self.has_filter_of_unknown_capacity |= has_insert_option(args, "NONSCALING")
                && !has_insert_option(args, "CAPACITY")
                && !self.has_key(args.at(1));
        }
        if spec.name == "json.mset" && self.mset_may_create_objects(args) {
            if !self.ctx.session.replays_valkey {
                return self.replace_changed_keys(
                    spec,
                    args,
                    &format!("JSON.MSET fails here: {MISSING_PARENT}"),
                );
            }
            args.keys().for_each(|key| self.result.doubtful_keys.note(key.bytes, "JSON.MSET"));
        }
        let deletes_part = matches!(spec.name, "json.del" | "json.forget")
            && args.get(2).is_some_and(|path| !is_root(path))
            && self.has_key(args.at(1));
        let failure = match spec.run.call(&mut self.ctx, args) {
            Err(why) => Some(why.to_string()),
            Ok(()) if deletes_part && !self.has_key(args.at(1)) => {
                self.has_emptied_root = true;
                return self.replace_changed_keys(spec, args, EMPTIED_ROOT);
            }
            Ok(()) if spec.name.starts_with("bf.") || spec.name.starts_with("cf.") => {
                error_of_item(self.ctx.out.bytes())
            }
            // Redis 8.12 refuses an increment that overflows. Earlier releases, like Capstan, fill the counters.
            Ok(()) if spec.name == "cms.incrby" => {
                if String::from_utf8_lossy(self.ctx.out.bytes()).contains("overflow") {
                    self.result.doubtful_keys.note(args.at(1), "CMS.INCRBY");
                }
                None
            }
            Ok(()) => {
                let reply = self.ctx.out.bytes();
                let has_no_effect =
                    (deletes_part && reply == b":0\r\n") || has_changed_no_json(spec.name, reply);
                // Valkey also logs JSON writes that have changed nothing, but Redis may have continued its files.
                if has_no_effect && self.ctx.session.replays_valkey {
                    self.result.doubtful_keys.note(args.at(1), spec.name.to_ascii_uppercase());
                }
                (has_no_effect && !self.ctx.session.replays_valkey).then(|| NO_EFFECT.to_owned())
            }
        };
        let failed_there_too =
            |why: &str| why.contains(FILTER_IS_FULL) && !self.has_filter_of_unknown_capacity;
        if let Some(why) = failure.filter(|why| !failed_there_too(why)) {
            self.replace_changed_keys(
                spec,
                args,
                &format!("{} fails here: {why}", spec.name.to_ascii_uppercase()),
            );
        }
    }

    /// Returns whether a JSON.MSET has a path to one member of an object that does not exist.
    fn mset_may_create_objects(&mut self, args: Args<'_>) -> bool {
        (1..args.len() - 1).step_by(3).any(|at| {
            let document =
                self.ctx.data.peek_value(self.key(args.at(at))).map(Value::of).and_then(Registered::of);
            document.is_some_and(|document| lacks_parent(document, args.at(at + 1)))
        })
    }

    /// Deletes a placeholder if the result of a JSON command does not depend on the value that it stands for.
    pub(super) fn drop_if_root_is_replaced(&mut self, spec: &Spec, args: Args<'_>) {
        let key = self.key(args.at(1));
        if !args.get(2).is_none_or(is_root) || !self.is_placeholder(key.bytes) {
            return;
        }
        // JSON.SET keeps the expiry only if the key still existed, and with XX it needs the key.
        let is_persistent = self.ctx.data.peek(key).and_then(StoredEntry::expires).is_none();
        let replaces = spec.name == "json.set" && is_persistent && (args.len() == 4 || args.is(4, "NX"));
        if replaces || matches!(spec.name, "json.del" | "json.forget") {
            self.ctx.data.apply(key, Change::DELETE);
        }
    }

    fn has_key(&mut self, key: &[u8]) -> bool {
        self.ctx.data.peek(self.key(key)).is_some()
    }

    /// Replaces the keys that a command changes with placeholders that give `reason`.
    fn replace_changed_keys(&mut self, spec: &Spec, args: Args<'_>, reason: &str) {
        for (at, usage) in spec.keys.uses(args) {
            let key = args.at(at as usize);
            if !usage.contains(KeyUse::RO) && !self.is_placeholder(key) {
                self.result.unknown.remedies.insert(Remedy::Rewrite);
                self.put_placeholder(self.db, key, reason, None);
            }
        }
    }

    /// Replays a command of a module that Capstan lacks. Returns `None` if its effect on the keys is unknown.
    pub(super) fn replay_unsupported(&mut self, args: Args<'_>) -> Option<()> {
        let name = args.at(0)[..args.at(0).len().min(NAME_BYTES_MAX)].to_ascii_uppercase();
        let what = match &name[..] {
            b"BF.LOAD" => VALKEY_FILTER.to_owned(),
            b"PHSET" | b"PHMSET" => "a path hash of Valkey".to_owned(),
            // The hash stays a placeholder, even if these commands have emptied it.
            b"PHDEL" | b"PHPATHDEL" => return args.get(1).map(drop),
            // These commands of old search modules change a key that is not their first argument.
            b"FT.ADD" | b"FT.SAFEADD" | b"FT.DEL" => return None,
            name if is_index_command(name) => {
                if name.ends_with(b"CREATE") || name.ends_with(b"CREATEIFNX") {
                    let index = args.get(1)?;
                    let index = index[..index.len().min(NAME_BYTES_MAX)].escape_ascii();
                    tracing::warn!("the search index '{index}' is skipped");
                }
                return Some(());
            }
            name if name.contains(&b'.') => {
                format!("the value of a module, written by {}", name.escape_ascii())
            }
            _ => return None,
        };
        self.put_placeholder(self.db, args.get(1)?, what, None);
        Some(())
    }
}

fn is_root(path: &[u8]) -> bool {
    matches!(path, b"$" | b".")
}

/// Returns whether `name` is a command on a search index. Such a command names no key, and Redis logs the keys
/// that it changes as ordinary commands. Redis 8.8 puts `_` before the name.
fn is_index_command(name: &[u8]) -> bool {
    name.strip_prefix(b"_").unwrap_or(name).strip_prefix(b"FT.").is_some_and(|verb| !verb.starts_with(b"SUG"))
}

/// Returns whether `reply`, in RESP2, shows that the command `name` is a JSON write that has found nothing to change.
fn has_changed_no_json(name: &str, reply: &[u8]) -> bool {
    let mut lines = reply.split(|byte| *byte == b'\n');
    match name {
        "json.set" | "json.merge" => !reply.starts_with(b"+"),
        "json.arrappend" | "json.arrinsert" | "json.arrtrim" | "json.strappend" | "json.toggle" => {
            reply.starts_with(b"*") && !lines.any(|line| line.starts_with(b":"))
        }
        "json.numincrby" | "json.nummultby" | "json.numpowby" => {
            lines.nth(1).is_some_and(|numbers| !numbers.iter().any(u8::is_ascii_digit))
        }
        _ => false,
    }
}

/// Returns the first error in `reply`, an array of integers and errors.
fn error_of_item(reply: &[u8]) -> Option<String> {
    String::from_utf8_lossy(reply).lines().find_map(|line| line.strip_prefix('-')).map(str::to_owned)
}

/// Returns whether a BF.INSERT has `option` before its items.
fn has_insert_option(args: Args<'_>, option: &str) -> bool {
    (2..args.len()).take_while(|at| !args.is(*at, "ITEMS")).any(|at| args.is(at, option))
}
