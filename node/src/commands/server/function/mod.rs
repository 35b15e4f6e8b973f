//! FUNCTION: loads, lists and deletes function libraries.
//!
//! [`parse`] turns a command into a `LibraryChange` and compiles its libraries. A standalone node applies the
//! change itself. In a cluster, [`cluster`] proposes it to the meta group.

mod cluster;
pub(crate) mod parse;
mod rows;
#[cfg(test)]
mod tests;

pub(crate) use rows::ROWS;

use crate::commands::{Args, Ctx, Outcome};
use crate::core::NodeCore;
use capstan_node_engine::config::{Key, Mode};
use capstan_node_engine::persistence::libraries;
use capstan_node_engine::view::role::Role;
use capstan_node_lua::LOAD_TIME_MAX;
use capstan_node_resp::glob::{self, Case};
use capstan_node_resp::{Error, Reply};
use capstan_node_store::rdb::functions;
use capstan_proto::library::{Library, LibraryChange, Policy};
use std::sync::Arc;

/// Maximum number of bytes of an argument that an error message quotes.
const QUOTED_BYTES_MAX: usize = 128;

fn shown(argument: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&argument[..argument.len().min(QUOTED_BYTES_MAX)])
}

/// `FUNCTION LOAD`, `DELETE`, `FLUSH` and `RESTORE`
fn change(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if matches!(ctx.core.engine.role(), Role::Replica { .. }) {
        return Err(Error::ReadOnly);
    }
    if (args.is(1, "LOAD") || args.is(1, "RESTORE")) && is_over_limit_without_keys(ctx.core) {
        return Err(Error::OutOfMemory);
    }
    let change = parse::change(args, &parse::Compiler::new(ctx.core, LOAD_TIME_MAX))?;
    let mut reply = Reply::over(Vec::new(), ctx.session.resp);
    match &change {
        LibraryChange::Load { libraries, .. } if args.is(1, "LOAD") => {
            libraries.iter().for_each(|library| reply.bulk(library.name.as_bytes()));
        }
        LibraryChange::Load { libraries, policy: Policy::Append } => {
            refuse_existing(ctx.core, libraries)?;
            reply.ok();
        }
        LibraryChange::Load { .. } | LibraryChange::Delete { .. } => reply.ok(),
    }
    match ctx.core.engine.mode {
        Mode::Cluster => cluster::change(ctx, change, reply.into_bytes()),
        Mode::Emulated => {
            libraries::change(&ctx.core.disk, &change).map_err(|why| Error::err(why.to_string()))?;
            ctx.out.raw(reply.bytes());
            Ok(())
        }
    }
}

/// Returns whether `maxmemory` is so low that `used_memory` exceeds it even without keys. The usual memory
/// check in `dispatch` misses this case, because it always admits commands on a node that has no keys.
fn is_over_limit_without_keys(core: &NodeCore) -> bool {
    (1..core.engine.memory.startup_bytes() as u64).contains(&core.config().size(Key::Maxmemory))
}

/// Fails if FUNCTION RESTORE APPEND would overwrite a library. In a cluster, an identical library is not a
/// conflict. FUNCTION LOAD's check is not reused, because Redis quotes the library's name in LOAD's error but
/// not in RESTORE's.
fn refuse_existing(core: &NodeCore, libraries: &[Arc<Library>]) -> Outcome {
    let present = core.engine.libraries.load();
    let is_taken = |library: &&Arc<Library>| {
        present.get(&library.name).is_some_and(|old| core.engine.mode == Mode::Emulated || old != *library)
    };
    match libraries.iter().find(is_taken) {
        Some(library) => Err(Error::err(format!("Library {} already exists", library.name))),
        None => Ok(()),
    }
}

/// `FUNCTION DUMP`
fn dump(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let libraries = ctx.core.engine.libraries.load();
    ctx.out.bulk(&functions::write(libraries.iter().map(|library| &library.code[..])));
    Ok(())
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
fn list(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let (mut at, mut with_code, mut pattern) = (2, false, None);
    while at < args.len() {
        if !with_code && args.is(at, "WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && args.is(at, "LIBRARYNAME") {
            at += 1;
            pattern = Some(args.get(at).ok_or_else(|| Error::err("library name argument was not given"))?);
        } else {
            return Err(Error::err(format!("Unknown argument {}", shown(args.at(at)))));
        }
        at += 1;
    }
    let libraries = ctx.core.engine.libraries.load();
    let is_named = |name: &str| pattern.is_none_or(|it| glob::matches(it, name.as_bytes(), Case::Ignored));
    let listed: Vec<_> = libraries.iter().filter(|library| is_named(&library.name)).collect();
    ctx.out.array(listed.len());
    for library in listed {
        ctx.out.map(3 + usize::from(with_code));
        describe(ctx.out, library);
        if with_code {
            ctx.out.bulk(b"library_code");
            ctx.out.bulk(&library.code);
        }
    }
    Ok(())
}

fn describe(out: &mut Reply, library: &Library) {
    for word in ["library_name", library.name.as_str(), "engine", "LUA", "functions"] {
        out.bulk(word.as_bytes());
    }
    out.array(library.functions.len());
    for function in &library.functions {
        out.map(3);
        for word in ["name", function.name.as_str(), "description"] {
            out.bulk(word.as_bytes());
        }
        out.bulk_or_null(function.description.as_deref());
        out.bulk(b"flags");
        out.set(function.flags.len());
        function.flags.iter().for_each(|flag| out.simple(flag));
    }
}
