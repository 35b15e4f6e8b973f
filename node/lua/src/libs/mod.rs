//! The native libraries of scripts, and replacements for parts of Lua's own.

mod bit;
mod cjson;
mod cmsgpack;
mod pattern;
mod random;
mod strings;
mod structs;

use crate::call::Module;
use mlua::Result;

type Install = fn(&Module<'_>) -> Result<()>;

const LIBRARIES: [(&str, Install); 4] = [
    ("bit", bit::install),
    ("cjson", cjson::install),
    ("cmsgpack", cmsgpack::install),
    ("struct", structs::install),
];

/// Replaces functions of `string` and `math`, and adds to `native` what `sandbox.lua` needs.
pub(crate) fn install(native: &Module<'_>) -> Result<()> {
    let (lua, run) = (native.lua, native.run);
    strings::install(&Module { lua, run, table: lua.globals().raw_get("string")? })?;
    random::install(&Module { lua, run, table: lua.globals().raw_get("math")? })?;
    native.define("search", strings::search)?;
    let libraries = lua.create_table()?;
    for (name, install) in LIBRARIES {
        let module = Module::new(lua, run)?;
        install(&module)?;
        libraries.raw_set(name, module.table)?;
    }
    native.table.raw_set("libraries", libraries)
}
