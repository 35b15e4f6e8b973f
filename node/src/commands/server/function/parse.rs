//! Parses the arguments of FUNCTION LOAD, DELETE, FLUSH and RESTORE into a `LibraryChange`. This blocks while
//! Lua compiles.

use super::shown;
use crate::commands::Args;
use crate::core::NodeCore;
use capstan_node_resp::Error;
use capstan_node_store::rdb::functions::{self, BadPayload};
use capstan_proto::library::{Conflict, Function, Library, LibraryChange, Policy, STANDALONE_BYTES_MAX};
use std::sync::Arc;
use std::time::Duration;

/// Validates the source code of a library and discovers its functions.
pub(crate) struct Compiler<'a> {
    core: &'a NodeCore,
    /// Time limit for running the top-level code of one library.
    limit: Duration,
}

impl<'a> Compiler<'a> {
    pub(crate) const fn new(core: &'a NodeCore, limit: Duration) -> Self {
        Self { core, limit }
    }

    pub(crate) fn compile(&self, code: &[u8]) -> Result<Arc<Library>, Error> {
        // Skip compiling if an identical library is already loaded. This is common: clients send the same
        // library to every primary, and again whenever they start.
        if let Some(known) = self.core.engine.libraries.load().iter().find(|library| library.code == code) {
            return Ok(Arc::clone(known));
        }
        let clock = &self.core.engine.env.clock;
        let deadline = clock.boot().after(self.limit);
        let compiled = capstan_node_lua::Library::load(code, &mut || clock.boot() >= deadline)?;
        let function = |function: &capstan_node_lua::FunctionInfo| Function {
            name: function.name.clone(),
            description: function.description.clone(),
            flags: function.flags.names().map(str::to_owned).collect(),
        };
        let functions = compiled.functions().iter().map(function).collect();
        Ok(Arc::new(Library { name: compiled.name().to_owned(), code: code.to_vec(), functions }))
    }
}

/// Parses a FUNCTION LOAD, DELETE, FLUSH or RESTORE, and compiles any libraries in it.
pub(crate) fn change(args: Args<'_>, compiler: &Compiler<'_>) -> Result<LibraryChange, Error> {
    match args.len() {
        3.. if args.is(1, "LOAD") => load(args, compiler),
        3 if args.is(1, "DELETE") => {
            Ok(LibraryChange::Delete { name: String::from_utf8_lossy(args.at(2)).into() })
        }
        2 | 3 if args.is(1, "FLUSH") => flush(args),
        3 | 4 if args.is(1, "RESTORE") => restore(args, compiler),
        _ => Err(Error::err(format!(
            "unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
            shown(args.get(1).unwrap_or_default())
        ))),
    }
}

fn load(args: Args<'_>, compiler: &Compiler<'_>) -> Result<LibraryChange, Error> {
    let last = args.len() - 1;
    if let Some(at) = (2..last).find(|at| !args.is(*at, "REPLACE")) {
        return Err(Error::err(format!("Unknown option given: {}", shown(args.at(at)))));
    }
    let policy = if last > 2 { Policy::Replace } else { Policy::Append };
    Ok(LibraryChange::Load { libraries: vec![compiler.compile(args.at(last))?], policy })
}

fn flush(args: Args<'_>) -> Result<LibraryChange, Error> {
    if args.len() == 3 && !args.is(2, "SYNC") && !args.is(2, "ASYNC") {
        return Err(Error::err("FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    Ok(LibraryChange::Load { libraries: Vec::new(), policy: Policy::Flush })
}

fn restore(args: Args<'_>, compiler: &Compiler<'_>) -> Result<LibraryChange, Error> {
    let policy = match args.len() {
        3 => Policy::Append,
        _ if args.is(3, "APPEND") => Policy::Append,
        _ if args.is(3, "REPLACE") => Policy::Replace,
        _ if args.is(3, "FLUSH") => Policy::Flush,
        _ => {
            let text = "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.";
            return Err(Error::err(text));
        }
    };
    let bad = |why: BadPayload| Error::err(why.to_string());
    let (mut libraries, mut bytes) = (Vec::new(), 0);
    for code in functions::read(args.at(2)).map_err(bad)? {
        let library = compiler.compile(&code.map_err(bad)?)?;
        // Check the size after each library, because a small payload can decompress to a large one.
        bytes += library.bytes();
        if bytes > STANDALONE_BYTES_MAX {
            return Err(Error::err(Conflict::TooLarge { bytes, most: STANDALONE_BYTES_MAX }.to_string()));
        }
        libraries.push(library);
    }
    Ok(LibraryChange::Load { libraries, policy })
}
