//! Looks up scripts and libraries in the form that the interpreter needs.
//!
//! The node's script cache and libraries are authoritative. Each thread caches its lookups, so that a call
//! needs no lock. A thread's entry is valid only while the node still has that script or library.

use super::long;
use crate::commands::{Args, Ctx, Spec};
use crate::core::NodeCore;
use capstan_node_engine::scripting::{Origin, Script};
use capstan_node_lua::{Flags, Host, Sha, Tick};
use capstan_node_resp::Error;
use capstan_proto::library::{Function, Libraries, Library};
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};

/// A script source longer than this many bytes is too expensive to hash and compile on a worker thread.
pub(super) const INLINE_SOURCE_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of scripts, and of source bytes, in a thread's cache. The cache is cleared when it reaches
/// either limit.
const THREAD_CACHE_MAX: (usize, usize) = (4096, 16 << 20);

/// A script's entry in the node's cache, together with its code for the interpreter.
pub(super) struct FoundScript {
    pub(super) cached: Arc<Script>,
    pub(super) code: capstan_node_lua::Script,
}

#[derive(Default)]
struct ThreadCache {
    /// The node that the cached scripts belong to. One process may run several nodes.
    node: Weak<NodeCore>,
    scripts: HashMap<Sha, Rc<FoundScript>, foldhash::fast::RandomState>,
    bytes: usize,
    libraries: Vec<(Arc<Library>, Rc<capstan_node_lua::Library>)>,
}

thread_local! {
    /// A cache of compiled scripts, for each thread so that it needs no lock.
    static REMEMBERED: RefCell<ThreadCache> = RefCell::default();
}

fn remember(core: &NodeCore, cached: Arc<Script>, code: capstan_node_lua::Script) -> Rc<FoundScript> {
    let script = Rc::new(FoundScript { cached, code });
    REMEMBERED.with_borrow_mut(|all| {
        let is_full = all.scripts.len() >= THREAD_CACHE_MAX.0 || all.bytes >= THREAD_CACHE_MAX.1;
        if is_full || !all.node.ptr_eq(&core.me) {
            all.scripts.clear();
            (all.node, all.bytes) = (core.me.clone(), 0);
        }
        all.bytes += script.code.source().len();
        all.scripts.insert(script.code.sha(), script.clone());
    });
    script
}

#[inline]
pub(super) fn by_digest(core: &NodeCore, sha: Sha) -> Option<Rc<FoundScript>> {
    let remembered = REMEMBERED.with_borrow(|all| {
        let script = all.scripts.get(&sha)?;
        (script.cached.is_cached() && all.node.ptr_eq(&core.me)).then(|| {
            script.cached.touch();
            script.clone()
        })
    });
    remembered.or_else(|| {
        let cached = core.engine.scripts.get(&sha.0)?;
        let script = capstan_node_lua::Script::new(&cached.body).ok()?;
        Some(remember(core, cached, script))
    })
}

/// Looks up a script by its SHA-1 digest in hexadecimal.
#[inline]
fn by_sha(core: &NodeCore, hex: &[u8]) -> Option<Rc<FoundScript>> {
    by_digest(core, Sha::parse(hex)?)
}

/// Looks up the script of an EVAL. A new script is compiled and cached.
pub(super) fn by_source(ctx: &mut Ctx<'_>, source: &[u8]) -> Result<Rc<FoundScript>, Error> {
    leave_worker_for(ctx, source);
    let sha = ctx.session.scripts.source_digest.take().unwrap_or_else(|| Sha::of(source));
    by_digest(ctx.core, sha).map_or_else(|| add(ctx.core, source, Origin::Evaluated), Ok)
}

/// Compiles and caches a script for SCRIPT LOAD.
pub(super) fn load(ctx: &mut Ctx<'_>, source: &[u8]) -> Result<Sha, Error> {
    leave_worker_for(ctx, source);
    add(ctx.core, source, Origin::Loaded).map(|script| script.code.sha())
}

fn leave_worker_for(ctx: &mut Ctx<'_>, source: &[u8]) {
    if source.len() > INLINE_SOURCE_BYTES_MAX {
        long::mark_locks_long_held(ctx);
        long::hand_off_worker_thread(ctx);
    }
}

fn add(core: &NodeCore, source: &[u8], origin: Origin) -> Result<Rc<FoundScript>, Error> {
    let script = capstan_node_lua::Script::new(source)?;
    capstan_node_lua::compile(&script)?;
    let cached = core.engine.scripts.insert(script.sha().0, source, origin);
    Ok(remember(core, cached.map_err(|full| Error::Custom(full.to_string().into()))?, script))
}

/// Returns `library` ready to call, loading it into this thread's interpreter if necessary. The time spent
/// loading counts toward the function call, which can be killed meanwhile.
pub(super) fn loaded(
    current: &Libraries,
    library: &Arc<Library>,
    host: &mut dyn Host,
) -> Result<Rc<capstan_node_lua::Library>, Error> {
    let remembered = REMEMBERED.with_borrow(|all| {
        all.libraries.iter().find(|(there, _)| Arc::ptr_eq(there, library)).map(|(_, loaded)| loaded.clone())
    });
    if let Some(loaded) = remembered {
        return Ok(loaded);
    }
    let loaded =
        Rc::new(capstan_node_lua::Library::load(&library.code, &mut || matches!(host.tick(), Tick::Kill))?);
    REMEMBERED.with_borrow_mut(|all| {
        all.libraries.retain(|(old, _)| current.get(&old.name).is_some_and(|now| Arc::ptr_eq(now, old)));
        all.libraries.push((library.clone(), loaded.clone()));
    });
    Ok(loaded)
}

/// Returns the flags that `function` was registered with.
pub(super) fn flags_of(function: &Function) -> Flags {
    let all = [
        Flags::NO_WRITES,
        Flags::ALLOW_OOM,
        Flags::ALLOW_STALE,
        Flags::NO_CLUSTER,
        Flags::ALLOW_CROSS_SLOT_KEYS,
    ];
    let named = |name: &String| all.into_iter().find(|flag| flag.names().any(|there| there == name));
    function.flags.iter().filter_map(named).fold(Flags::empty(), |flags, flag| flags | flag)
}

/// Returns the flags of the script or function that a command calls. Returns `None` if it has no shebang line
/// or cannot be called.
pub(crate) fn declared_flags(core: &NodeCore, spec: &Spec, args: Args<'_>) -> Option<Flags> {
    let called = args.at(1);
    match spec.name {
        "evalsha" | "evalsha_ro" => by_sha(core, called)?.code.flags(),
        "fcall" | "fcall_ro" => {
            core.engine.libraries.load().function(called).map(|(_, function)| flags_of(function))
        }
        _ if called.starts_with(b"#!") => {
            capstan_node_lua::Script::new(&called[..=memchr::memchr(b'\n', called)?]).ok()?.flags()
        }
        _ => None,
    }
}
