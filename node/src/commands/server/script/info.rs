//! The INFO fields for scripts and functions.

use crate::core::NodeCore;
use capstan_node_engine::config::memory::human;

/// A snapshot of the statistics of scripts and functions.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ScriptFacts {
    interpreters: u64,
    scripts: u64,
    script_bytes: u64,
    evicted: u64,
    libraries: u64,
    functions: u64,
    library_bytes: u64,
}

impl ScriptFacts {
    pub(crate) fn collect(core: &NodeCore) -> Self {
        let (cache, libraries) = (core.engine.scripts.stats(), core.engine.libraries.load());
        Self {
            interpreters: capstan_node_lua::used_memory() as u64,
            scripts: cache.count as u64,
            script_bytes: cache.bytes as u64,
            evicted: cache.evicted,
            libraries: libraries.len() as u64,
            functions: libraries.function_count() as u64,
            library_bytes: libraries.bytes() as u64,
        }
    }

    pub(crate) const fn evicted(&self) -> u64 {
        self.evicted
    }

    /// Returns the script fields of `INFO memory`. Scripts and functions share their Lua interpreters, whose
    /// memory is all reported in `used_memory_vm_eval`.
    pub(crate) fn memory_fields(&self) -> [(&'static str, String); 13] {
        let sources = self.script_bytes + self.library_bytes;
        [
            ("used_memory_lua", self.interpreters.to_string()),
            ("used_memory_vm_eval", self.interpreters.to_string()),
            ("used_memory_lua_human", human(self.interpreters)),
            ("used_memory_scripts_eval", self.script_bytes.to_string()),
            ("number_of_cached_scripts", self.scripts.to_string()),
            ("number_of_functions", self.functions.to_string()),
            ("number_of_libraries", self.libraries.to_string()),
            ("used_memory_vm_functions", 0.to_string()),
            ("used_memory_vm_total", self.interpreters.to_string()),
            ("used_memory_vm_total_human", human(self.interpreters)),
            ("used_memory_functions", self.library_bytes.to_string()),
            ("used_memory_scripts", sources.to_string()),
            ("used_memory_scripts_human", human(sources)),
        ]
    }
}
