//! Tests that scripts cannot escape the sandbox, including through the known flaws of Lua 5.1.

use super::Harness;
use crate::{Outcome, SOURCE_MAX, Script};

#[test]
fn no_script_changes_what_the_next_one_sees() {
    let mut bench = Harness::new();
    for attack in [
        "x = 1",
        "redis = nil",
        "_G.tostring = 1",
        "redis.call = type",
        "string.len = type",
        "rawset(_G, 'x', 1)",
        "rawset(redis, 'call', type)",
        "table.insert(math, 1)",
        "setmetatable(_G, nil)",
        "getmetatable(_G).__index = {}",
        "loadstring('x = 1')()",
        "select(2, pairs(redis)).call = type",
        "rawget(_G, 'redis').call = type",
        "for _, library in pairs(_G) do if library == table then library.x = 1 end end",
        // CVE-2025-46818
        "getmetatable('').__index = {}",
        "getmetatable('').__index.len = type",
        "setmetatable(getmetatable(''), {})",
    ] {
        bench.check_errors(&[(attack, "Attempt to modify a readonly table")]);
    }
    bench.eval("KEYS[1] = 'x' collectgarbage('stop') math.randomseed(10)");
    bench.check(&[
        ("return {#KEYS, ('ab'):len(), rawget(_G, 'x') == nil}", "*3 :0 :2 :1"),
        ("return math.random() ~= math.random() and math.random(2 ^ 30) > 0", ":1"),
        ("for i = 1, 2000 do local garbage = ('x'):rep(10000) .. i end return 1", ":1"),
        ("return (getmetatable(1) or getmetatable(nil) or getmetatable(true) or getmetatable(type)) == nil", ":1"),
    ]);
}

#[test]
fn nothing_reaches_files_environments_or_finalisers() {
    let mut bench = Harness::new();
    for name in "os io debug package require module dofile loadfile print getfenv setfenv newproxy".split(' ')
    {
        bench.check_errors(&[(&format!("return {name}"), "nonexistent global variable")]);
        bench.check_errors(&[(
            &format!("return loadstring('return {name}')()"),
            "nonexistent global variable",
        )]);
    }
}

#[test]
fn bytecode_is_not_loaded() {
    Harness::new().check(&[
        ("return loadstring(string.dump(function() end)) == nil", ":1"),
        ("local code = string.dump(function() end) return load(function() local c = code code = nil return c end) == nil", ":1"),
        ("return loadstring('return 7')()", ":7"),
    ]);
    Harness::new().check_errors(&[("\x1bLuaQ\0\x01\x04\x08\x04\x08\0", "Error compiling script")]);
}

/// CVE-2025-49844: a collection during parsing freed the chunk's name.
#[test]
fn the_collector_does_not_run_inside_the_parser() {
    Harness::new().check(&[(
        "local pieces, n = {'error(', '\"x\"', ')'}, 0
         local chunk = load(function() collectgarbage() local junk = ('y'):rep(7) n = n + 1 return pieces[n] end)
         collectgarbage()
         return select(2, pcall(chunk))",
        "$11 (load):1: x",
    )]);
}

/// CVE-2025-46817.
#[test]
fn unpack_is_bounded() {
    let mut bench = Harness::new();
    for range in ["0, 2147483647", "-2147483648, 2147483647", "-2147483648", "'-2', '2147483647'", "1, 1e5"] {
        bench.check_errors(&[(
            &format!("return {{unpack({{1, 2, 3}}, {range})}}"),
            "too many results to unpack",
        )]);
    }
    bench.check(&[
        ("return {unpack({1, 2, 3}, 2)}", "*2 :2 :3"),
        ("return {unpack({1}, 2147483647, -5)}", "*0"),
    ]);
}

#[test]
fn a_protected_call_returns_many_values() {
    let many = "function() return string.byte(string.rep('a', 50), 1, 50) end";
    Harness::new().check(&[
        (&format!("return select('#', pcall({many}))"), ":51"),
        (&format!("return select('#', xpcall({many}, tostring))"), ":51"),
    ]);
}

/// CVE-2025-46819 needs a source of 2 GiB.
#[test]
fn source_length_is_limited() {
    assert!(Script::new(&vec![b' '; SOURCE_MAX + 1]).unwrap_err().0.contains("exceeds the limit"));
    let mut bench = Harness::new();
    bench.interpreter = crate::interpreter::Interpreter::new(crate::MEMORY_MAX).unwrap();
    let source = format!("return select(2, loadstring('return [' .. ('='):rep({SOURCE_MAX})))");
    bench.check(&[(&source, "$17 chunk is too long")]);
}

#[test]
fn memory_is_limited_and_freed_afterwards() {
    let mut bench = Harness::new();
    for greedy in [
        "local s = 'x' while true do s = s .. s end",
        "local t = {} while true do t = {t} end",
        "return ('x'):rep(2 ^ 40)",
        "return (('x'):rep(1e4):gsub('.', ('y'):rep(1e4)))",
        "local s, t = ('x'):rep(1e6), {} for i = 1, 100 do t[i] = s end return t",
        "local t = {('x'):rep(1e4)} for i = 1, 50 do t = {t, t} end return t",
        "local s, t = ('x'):rep(1e5), {} for i = 1, 1000 do t[i] = redis.call('echo', s .. i) end",
    ] {
        bench.check_errors(&[(greedy, "not enough memory")]);
        bench.check(&[("return #('x'):rep(1e6)", ":1000000")]);
    }
}

#[test]
fn deep_recursion_is_an_error_on_a_default_thread() {
    let work = || {
        let mut bench = Harness::new();
        bench.check_errors(&[
            ("local function f() return 1 + f() end f()", "stack overflow"),
            ("local function f() assert(pcall(f)) end f()", "stack overflow"),
            ("local function f() string.gsub('a', 'a', f) end f()", "stack overflow"),
            ("local function f() table.sort({1, 2}, f) end f()", "stack overflow"),
            ("local function f() coroutine.wrap(f)() end f()", "stack overflow"),
            ("local t = setmetatable({}, {__index = function(t) return (('a'):gsub('a', t)) end}) return t.a", "stack overflow"),
            ("return string.find(('a'):rep(3e5), ('a?'):rep(3e5))", "pattern too complex"),
            (&format!("return {}1", "(".repeat(1000)), "too many syntax levels"),
        ]);
        assert!(bench.eval("local t = {} t.map = {t} return t").ends_with(":1 -ERR reached lua stack limit"));
        assert!(bench.eval("local t = {} t[1] = t return t").ends_with("*1 -ERR reached lua stack limit"));
    };
    std::thread::Builder::new().stack_size(2 << 20).spawn(work).unwrap().join().unwrap();
}

#[test]
fn a_kill_ends_any_script_and_no_command_follows() {
    let mut bench = Harness::new();
    for endless in [
        "spin()",
        "while true do pcall(spin) end",
        "pcall(spin) redis.pcall('echo', 1) return 1",
        "xpcall(spin, spin)",
        "xpcall(error, spin)",
        "while true do coroutine.resume(coroutine.create(spin)) end",
        "while true do pcall(coroutine.wrap(spin)) end",
        "while true do load(spin) end",
        "while true do pcall(string.gsub, 'a', 'a', spin) end",
        "while true do pcall(table.sort, {1, 2}, spin) end",
        "local function f(n) for i = 1, n > 0 and 9 or 0 do coroutine.wrap(f)(n - 1) end end f(40)",
        "string.find(('a'):rep(100), ('a*'):rep(50) .. 'b')",
        "for _ in ('a'):rep(100):gmatch(('a-'):rep(50) .. 'b') do end",
        "local t = {} for i = 1, 60 do t = {t, t} end return t",
    ] {
        bench.host.ticks_left = Some(20);
        let (outcome, reply) =
            bench.run(&format!("local function spin() while true do end end {endless}"), 0, &[]);
        assert_eq!(outcome, Outcome::Killed, "{endless}");
        assert!(reply.starts_with(b"-ERR Script killed by user with SCRIPT KILL..."), "{endless}");
        assert!(bench.host.commands.is_empty(), "{endless}");
        bench.host.ticks_left = None;
        bench.check(&[("return 1", ":1")]);
    }
}

#[test]
fn endless_script_is_stopped_even_at_the_stack_limit() {
    let mut bench = Harness::new();
    bench.host.ticks_left = Some(1000);
    let reply = bench.eval("local function f() pcall(f) while true do end end f()");
    assert!(reply.starts_with("-ERR stack overflow") || reply.starts_with("-ERR Script killed"), "{reply}");
}
