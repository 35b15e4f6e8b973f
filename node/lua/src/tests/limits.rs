//! Edge cases in which scripts must behave as in Redis 8.8: numbers as arguments, stack limits, table
//! lengths, and the Lua patches.

use super::{Harness, shown};

#[test]
fn numbers_are_converted_to_arguments_as_in_redis() {
    let mut bench = Harness::new();
    for (number, text) in [
        ("-tonumber('0')", "0"),
        ("math.ceil(-0.5)", "0"),
        ("2^62", "4611686018427387904"),
        ("-2^62", "-4611686018427387904"),
        ("2^62 + 1024", "4611686018427389000"),
        ("5e18", "5e+18"),
        ("1e23", "99999999999999990000000"),
        ("0.1 + 0.2", "0.30000000000000004"),
        ("1e-7", "1e-7"),
        ("-1/0", "-inf"),
        ("tonumber('nan')", "nan"),
        ("tonumber('-nan')", "-nan"),
    ] {
        bench.check(&[(&format!("return redis.call('echo', {number})"), &format!("${} {text}", text.len()))]);
    }
}

/// C leaves these results to the CPU. The expected values are those of x86-64.
#[test]
fn numbers_are_the_same_on_every_cpu() {
    let mut bench = Harness::new();
    for (code, text) in [
        ("('%d %d %d'):format(2^63, 0/0, -1.5)", "-9223372036854775808 -9223372036854775808 -1"),
        ("('%x %x %x'):format(-1, 2^63 + 2048, 2^64)", "ffffffffffffffff 8000000000000800 0"),
        ("('[%c%c]'):format(65, 2^31)", "[A]"),
        ("('abc'):sub(2^63)", "abc"),
        ("table.concat({0/0, 1 % 0, 1/0 - 1/0, 1/0 + -1/0, 1/0 * 0}, ' ')", "-nan -nan -nan -nan -nan"),
        ("table.concat({(-1)^0.5, -(0/0), tonumber('nan') + 1}, ' ')", "-nan nan nan"),
        ("tostring(1 % 0.1)", "0"),
    ] {
        bench.check(&[(&format!("return {code}"), &format!("${} {text}", text.len()))]);
    }
}

#[test]
fn functions_take_and_return_as_many_values_as_in_redis() {
    let mut bench = Harness::new();
    for (code, most, error) in [
        ("unpack(t)", 7999, "too many results to unpack"),
        ("unpack(t, 1, n)", 7997, "too many results to unpack"),
        ("redis.call('echo', 'key', unpack(t))", 7999, "too many results to unpack"),
        ("assert(pcall(redis.call, 'echo', unpack(t)))", 7999, "too many results to unpack"),
        ("struct.pack(('s'):rep(n), unpack(t))", 7999, "too many results to unpack"),
        ("cmsgpack.unpack(('\\161a'):rep(n))", 7999, "stack overflow"),
        ("cmsgpack.unpack_limit(('\\161a'):rep(n), n, 0)", 7998, "stack overflow"),
        ("struct.unpack(('c'):rep(n), ('a'):rep(n))", 7997, "stack overflow"),
    ] {
        let script =
            |n| format!("local n, t = {n}, {{}} for i = 1, n do t[i] = 'k' .. i end {code} return 1");
        bench.check(&[(&script(most), ":1")]);
        bench.check_errors(&[(&script(most + 1), error)]);
    }
}

#[test]
fn a_native_function_refuses_more_arguments_than_its_stack_can_address() {
    let script = |value: &str, rounds: usize| {
        format!(
            "local t, v = {{}}, {value} for i = 1, 7000 do t[i] = v end
             local function grow(n, ...) if n == 0 then return redis.call('echo', ...) end return grow(n - 1, {}...) end
             return grow({rounds}, unpack(t))",
            "v, ".repeat(100)
        )
    };
    let mut bench = Harness::new();
    bench.check(&[(&script("'1'", 19), "$1 1")]);
    bench.check_errors(&[
        (&script("'1'", 20), "too many arguments"),
        (&script("1", 31), "too many arguments"),
        (&script("'1'", 31), "stack overflow"),
    ]);
    bench.check(&[(&script("'1'", 19), "$1 1")]);
}

#[test]
fn length_of_a_table_with_a_nil_matches_redis() {
    let mut bench = Harness::new();
    bench.check(&[
        (r"return #cmsgpack.unpack('\147\161a\192\161c')", ":1"),
        (r"local t = cmsgpack.unpack('\149\1\2\3\4\5') t[4] = nil return #t", ":3"),
        ("return #cjson.decode('[1,null,3]')", ":3"),
        ("local t = cjson.decode('[1,2,3,4,5]') t[4] = nil return #t", ":3"),
        (r"local t = redis.call('raw', '*5\r\n' .. (':1\r\n'):rep(5)) t[4] = nil return #t", ":3"),
        (r"redis.setresp(3) return #redis.call('raw', '*3\r\n:1\r\n_\r\n:1\r\n')", ":1"),
    ]);
    assert_eq!(shown(&bench.run("ARGV[4] = nil return #ARGV", 0, &[&b"1"[..]; 5]).1), ":3");
}

/// Keys with equal hashes share one chain of the table, and `pairs` gives those in the order of their
/// insertion or its reverse. The keys here differ only in bytes that unpatched Lua does not hash.
#[test]
fn every_byte_of_a_long_string_is_hashed() {
    let script = "
        local t, previous, adjacent = {}, 0, 0
        for i = 1, 500 do t[('x'):rep(990) .. (1000 + i) .. 'xxxxxx'] = i end
        for _, i in pairs(t) do
          if math.abs(i - previous) == 1 then adjacent = adjacent + 1 end
          previous = i
        end
        return adjacent < 100";
    Harness::new().check(&[(script, ":1")]);
}

/// CVE-2025-46817.
#[test]
fn the_extreme_integers_are_ordinary_keys() {
    Harness::new().check(&[
        ("local t = {1, 2, [-2^31] = 3} return {t[-2^31], unpack(t, -2^31, -2^31)}", "*2 :3 :3"),
        ("return {unpack({[2^31 - 1] = 3}, 2^31 - 1, 2^31 - 1)}", "*1 :3"),
        ("return ({1, 2})[-2^31] == nil", ":1"),
    ]);
}
