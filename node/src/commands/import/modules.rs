//! Replays the commands of modules, whether Capstan has them or not.
//!
//! A command that fails here may have succeeded on its server, whose module has other limits and options. Its keys
//! then become placeholders, so that they are reported by name and never served without the write.

use super::{Importer, MAYBE_GONE, NAME_BYTES_MAX, Remedy};
use crate::commands::framework::table::KeyUse;
use crate::commands::{Args, Spec};

/// Valkey's filters have other hash functions. Adding the logged items to a new filter would lose those that Valkey
/// took for present, because it does not log them.
const VALKEY_FILTER: &str = "a Bloom filter of Valkey";
/// The one error that a logged command may have had on its server too: Redis logs an addition to a full Bloom filter.
const FILTER_IS_FULL: &str = "non scaling filter is full";

impl Importer<'_> {
    /// Runs a write command of a built-in module.
    pub(super) fn run_module_command(&mut self, spec: &Spec, args: Args<'_>) {
        if creates_valkey_filter(spec, args) {
            self.put_placeholder(self.db, args.at(1), VALKEY_FILTER, None);
            return;
        }
        let failure = match spec.run.call(&mut self.ctx, args) {
            Err(why) => Some(why.to_string()),
            Ok(()) if matches!(spec.name, "bf.madd" | "bf.insert") => error_of_item(self.ctx.out.bytes()),
            Ok(()) => None,
        };
        let Some(why) = failure.filter(|why| !why.contains(FILTER_IS_FULL)) else { return };
        let what = format!("{} fails here: {why}", spec.name.to_ascii_uppercase());
        for (at, usage) in spec.keys.uses(args) {
            let key = args.at(at as usize);
            if !usage.contains(KeyUse::RO) && !self.is_placeholder(key) {
                self.result.unknown.remedies.insert(Remedy::Rewrite);
                self.put_placeholder(self.db, key, &what, None);
            }
        }
    }
}

/// Returns the first error in `reply`, an array of integers and errors.
fn error_of_item(reply: &[u8]) -> Option<String> {
    String::from_utf8_lossy(reply).lines().find_map(|line| line.strip_prefix('-')).map(str::to_owned)
}

/// Valkey logs the creation of a filter as BF.INSERT with the option SEED.
fn creates_valkey_filter(spec: &Spec, args: Args<'_>) -> bool {
    let mut options = (2..args.len()).take_while(|at| !args.is(*at, "ITEMS"));
    spec.name == "bf.insert" && options.any(|at| args.is(at, "SEED"))
}

/// For a command of a module that Capstan lacks, returns the key that it changes and a description of the value.
pub(super) fn foreign(args: Args<'_>) -> Option<(&[u8], String)> {
    let name = args.at(0)[..args.at(0).len().min(NAME_BYTES_MAX)].to_ascii_uppercase();
    let what = match &name[..] {
        b"VADD" | b"VSETATTR" => "a vector set".to_owned(),
        b"VREM" => format!("a vector set{MAYBE_GONE}"),
        b"BF.LOAD" => VALKEY_FILTER.to_owned(),
        name if name.contains(&b'.') => format!("the value of a module, written by {}", name.escape_ascii()),
        _ => return None,
    };
    Some((args.get(1)?, what))
}
