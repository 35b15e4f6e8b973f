//! Compiles Lua 5.1.5 from the sources in the crate `lua-src`, with the changes in [`PATCHES`].
//!
//! `mlua-sys` has its feature `external` on, so it builds no Lua of its own and uses this one.
//!
//! Cargo's `[patch]` and `.cargo/config.toml` would not reach `cargo package` and every `cargo install`, and
//! a copy of Lua would add 17,000 lines of C to the repository.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A change to Lua. The build fails unless `old` occurs exactly once in `file`.
struct Patch {
    file: &'static str,
    old: &'static str,
    new: &'static str,
}

const PATCHES: [Patch; 15] = [
    // Hash every byte of a string. Lua samples at most 31 bytes, so interning many long, similar strings
    // takes quadratic time.
    Patch { file: "lstring.c", old: "size_t step = (l>>5)+1;", new: "size_t step = 1;" },
    // CVE-2025-46817: `key-1` overflows for the lowest `int`.
    Patch {
        file: "ltable.c",
        old: "if (cast(unsigned int, key-1) < cast(unsigned int, t->sizearray))",
        new: "if (1 <= key && key <= t->sizearray)",
    },
    // CVE-2025-46817: the number of results of `unpack` overflows. Its limit stays at 8,000 stack slots, as
    // in Redis.
    Patch {
        file: "lbaselib.c",
        old: "if (n <= 0 || !lua_checkstack(L, n))",
        new: "if ((long long)e - i + 1 + lua_gettop(L) > 8000 || !lua_checkstack(L, n))",
    },
    // mlua needs stack slots beside a function's arguments and results. The limit must stay below Lua's
    // pseudo-indices.
    Patch { file: "luaconf.h", old: "#define LUAI_MAXCSTACK\t8000", new: "#define LUAI_MAXCSTACK\t9900" },
    // Allow `[[` inside a long string or comment, as Redis 8 does. Lua 5.1 refuses it as a remnant of
    // nesting.
    Patch { file: "luaconf.h", old: "#define LUA_COMPAT_LSTR\t\t1", new: "" },
    // The remaining patches give the same numbers on every CPU: see `src/portable.h`.
    Patch { file: "luaconf.h", old: "((i)=(lua_Integer)(d))", new: "((i)=portable_long(d))" },
    Patch {
        file: "lstrlib.c",
        old: "(int)luaL_checknumber(L, arg)",
        new: "portable_int(luaL_checknumber(L, arg))",
    },
    Patch {
        file: "lstrlib.c",
        old: "(LUA_INTFRM_T)luaL_checknumber(L, arg)",
        new: "portable_long(luaL_checknumber(L, arg))",
    },
    Patch {
        file: "lstrlib.c",
        old: "(unsigned LUA_INTFRM_T)luaL_checknumber(L, arg)",
        new: "portable_unsigned(luaL_checknumber(L, arg))",
    },
    Patch { file: "luaconf.h", old: "((a)+(b))", new: "with_x86_nan_sign((a)+(b), a, b)" },
    Patch { file: "luaconf.h", old: "((a)-(b))", new: "with_x86_nan_sign((a)-(b), a, b)" },
    Patch { file: "luaconf.h", old: "((a)*(b))", new: "with_x86_nan_sign((a)*(b), a, b)" },
    Patch { file: "luaconf.h", old: "\t((a)/(b))", new: "\twith_x86_nan_sign((a)/(b), a, b)" },
    Patch {
        file: "luaconf.h",
        old: "((a) - floor((a)/(b))*(b))",
        new: "with_x86_nan_sign((a) - floor((a)/(b))*(b), a, b)",
    },
    Patch { file: "luaconf.h", old: "(pow(a,b))", new: "with_x86_nan_sign(pow(a,b), a, b)" },
];

/// The argument with which this program runs itself to compile the unchanged Lua.
const BUILD_STOCK: &str = "--build-stock";

fn main() -> Result<()> {
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let (stock, patched) = (out.join("stock"), out.join("patched"));
    if env::args().any(|argument| argument == BUILD_STOCK) {
        return lua_src::Build::new().out_dir(stock).opt_level("0").try_build(lua_src::Lua51).map(drop);
    }
    println!("cargo:rerun-if-changed=build.rs");
    for directory in [&stock, &patched] {
        if directory.exists() {
            fs::remove_dir_all(directory)?;
        }
        fs::create_dir(directory)?;
    }
    for source in files_in(&find_sources(&stock)?)? {
        // Not `fs::copy`, which would keep the permissions of a read-only registry.
        fs::write(patched.join(source.file_name().ok_or("a source file has no name")?), fs::read(&source)?)?;
    }
    for patch in &PATCHES {
        patch.apply(&patched)?;
    }
    cc::Build::new()
        .file(join_sources(&patched)?)
        .flag_if_supported("-fno-semantic-interposition")
        .define("LUA_USE_POSIX", None)
        // Lua computes with indices that scripts supply, and assumes that signed integers wrap.
        .flag("-fwrapv")
        // The defaults of x86-64. On Arm, `char` is unsigned, and `%` would use a fused multiply-add.
        .flag("-fsigned-char")
        .flag("-ffp-contract=off")
        .warnings(false)
        // mlua calls Lua but comes later on the linker's command line, where GNU ld would not look back.
        .link_lib_modifier("+whole-archive")
        .try_compile("lua5.1")?;
    Ok(())
}

/// Writes a file that includes all C files of `directory`, and returns its path. In one translation unit, the
/// compiler can inline table lookups and allocations into the virtual machine.
fn join_sources(directory: &Path) -> Result<PathBuf> {
    // The macro makes Lua's internal functions static. `stdio.h` must precede Lua's own macro `getline`.
    let mut text = String::from("#define luaall_c\n#include <stdio.h>\n");
    text += include_str!("src/portable.h");
    for source in files_in(directory)?.iter().filter(|path| has_extension(path, "c")) {
        text += &format!("#include \"{}\"\n", source.file_name().unwrap_or_default().display());
    }
    let joined = directory.join("all.c");
    fs::write(&joined, text)?;
    Ok(joined)
}

impl Patch {
    fn apply(&self, directory: &Path) -> Result<()> {
        let Self { file, old, new } = self;
        let text = fs::read_to_string(directory.join(file))?;
        if text.matches(old).count() != 1 {
            return Err(format!("`{old}` does not occur exactly once in Lua's {file}: update PATCHES").into());
        }
        Ok(fs::write(directory.join(file), text.replace(old, new))?)
    }
}

/// Returns the directory of Lua's sources. `lua-src` can compile them but does not export their path, so this
/// lets it compile them into `stock` with `-MD`, which makes the C compiler list the files that it reads.
/// Setting `CFLAGS` needs a child process.
fn find_sources(stock: &Path) -> Result<PathBuf> {
    let flags = format!("{} -MD", env::var("CFLAGS").unwrap_or_default());
    if !Command::new(env::current_exe()?).arg(BUILD_STOCK).env("CFLAGS", flags).status()?.success() {
        return Err("lua-src cannot compile Lua: check that a C compiler is installed".into());
    }
    for list in files_in(&stock.join("lib"))?.iter().filter(|path| has_extension(path, "d")) {
        // Each list of files is a make rule, which escapes three characters in paths.
        let rule = fs::read_to_string(list)?.replace("\\ ", "\0").replace("\\#", "#").replace("$$", "$");
        if let Some(directory) = rule.split_whitespace().find_map(|path| path.strip_suffix("/lstring.c")) {
            return Ok(directory.replace('\0', " ").into());
        }
    }
    Err("the C compiler did not list Lua's source files: use GCC or Clang, which support -MD".into())
}

/// Returns the paths in `directory`, sorted so that the build is reproducible.
fn files_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}
