//! The native libraries of scripts, and replacements for parts of Lua's own.

mod pattern;
mod random;
mod strings;

use crate::call::Module;
use mlua::Result;

/// Replaces functions of `string` and `math`, and adds to `native` what `sandbox.lua` needs.
pub(crate) fn install(native: &Module<'_>) -> Result<()> {
    let (lua, run) = (native.lua, native.run);
    strings::install(&Module { lua, run, table: lua.globals().raw_get("string")? })?;
    random::install(&Module { lua, run, table: lua.globals().raw_get("math")? })?;
    native.define("search", strings::search)?;
    let libraries = lua.create_table()?;
    native.table.raw_set("libraries", libraries)
}
