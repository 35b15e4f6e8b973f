//! Imports function libraries from Redis' files: the libraries in a dump, and the FUNCTION commands in an
//! append-only file.

use super::Importer;
use crate::commands::Args;
use crate::commands::server::function::parse::{self, Compiler};
use capstan_node_resp::Error;
use capstan_proto::library::{LibraryChange, Policy, Scope};
use std::time::Duration;

/// Time limit for loading one library. The server that wrote the file loaded it within 0.5 s, but this
/// machine may be much busier.
const LOAD_LIMIT: Duration = Duration::from_secs(10);

impl Importer<'_> {
    /// Imports a library from a dump.
    pub(super) fn put_library(&mut self, code: &[u8]) {
        let library = Compiler::new(self.ctx.core, LOAD_LIMIT).compile(code);
        let change = library.map(|it| LibraryChange::Load { libraries: vec![it], policy: Policy::Replace });
        self.change_libraries(change, code);
    }

    /// Replays a logged FUNCTION command.
    pub(super) fn replay_function(&mut self, args: Args<'_>) {
        let change = parse::change(args, &Compiler::new(self.ctx.core, LOAD_LIMIT));
        let about = if args.is(1, "LOAD") { args.len() - 1 } else { 1 };
        self.change_libraries(change, args.get(about).unwrap_or_default());
    }

    /// Applies `change` to the imported function libraries. A failure is added to the report of unsupported
    /// keys, with the first line of `about` in place of a key name.
    fn change_libraries(&mut self, change: Result<LibraryChange, Error>, about: &[u8]) {
        let libraries = &mut self.result.libraries;
        let changed = change.map_err(|error| error.to_string()).and_then(|change| {
            match &change {
                // The library may be missing because it failed to import.
                LibraryChange::Delete { name } => _ = libraries.remove(name),
                LibraryChange::Load { .. } => {
                    *libraries =
                        libraries.after(&change, Scope::Standalone).map_err(|why| why.to_string())?;
                }
            }
            Ok(())
        });
        if let Err(why) = changed {
            let line = about.split(|byte| *byte == b'\n').next().unwrap_or_default();
            self.result.unknown.keys.note(line, format_args!("a function library: {why}"));
        }
    }
}
