//! `cjson`, `cmsgpack`, `struct`, `bit` and patterns: recorded replies of Redis, limits and properties.

use super::Harness;
use mlua::Lua;
use proptest::collection::{btree_map, vec};
use proptest::prelude::{Just, Strategy, any, prop_assert_eq, prop_oneof, proptest};
use proptest::sample::select;
use serde_json::Value as Json;
use std::cell::RefCell;

thread_local! {
    static BENCH: RefCell<Harness> = RefCell::new(Harness::new());
    /// An interpreter with Lua's own libraries, for comparison.
    static STOCK: Lua = Lua::new();
}

/// Runs a script and returns its string result.
pub(super) fn text_of(source: &str, arguments: &[&[u8]]) -> Vec<u8> {
    let (_, reply) = BENCH.with_borrow_mut(|bench| bench.run(source, 0, arguments));
    assert!(reply.starts_with(b"$") && reply[1] != b'-', "{}", super::shown(&reply));
    reply[memchr::memchr(b'\n', &reply).unwrap() + 1..reply.len() - 2].to_vec()
}

#[test]
fn the_libraries_answer_as_redis_does() {
    let lines: Vec<&str> =
        include_str!("recorded.txt").lines().filter(|line| !line.starts_with('#')).collect();
    let sources: Vec<String> = lines.iter().step_by(2).map(|line| format!("{SHOW} {line}")).collect();
    let replies = lines.iter().skip(1).step_by(2).map(|line| line.trim_start());
    let cases: Vec<(&str, &str)> = sources.iter().map(String::as_str).zip(replies).collect();
    assert!(cases.len() > 100);
    Harness::new().check(&cases);
}

/// Precedes each recorded script. `show` formats all values as text, with bytes other than graphic ASCII as
/// numbers.
const SHOW: &str = "local function show(...) local t = {...} for i = 1, select('#', ...) do \
    t[i] = tostring(t[i]):gsub('[^!-~]', function(c) return '<' .. c:byte() .. '>' end) end return table.concat(t, ' ') end";

#[test]
fn settings_of_cjson_end_with_the_run() {
    Harness::new().check(&[
        ("cjson.encode_number_precision(2) return cjson.encode(1.234)", "$3 1.2"),
        ("return cjson.encode(1.234)", "$5 1.234"),
    ]);
}

/// Covers CVE-2022-24834 (sizes in `cjson` and `cmsgpack`) and CVE-2024-31449 (the width of `bit.tohex`).
#[test]
fn sizes_and_depths_are_limited() {
    let work = || {
        let mut bench = Harness::new();
        bench.check_errors(&[
            ("cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e6))", "too many nested data structures"),
            (
                "cjson.decode_max_depth(1e9) cjson.decode(('{\"a\":'):rep(1e5))",
                "too many nested data structures",
            ),
            ("cjson.encode_max_depth(1e9) local t = {} t.t = t cjson.encode(t)", "excessive nesting"),
            ("cjson.encode(('\\0'):rep(2e6))", "not enough memory"),
            ("cjson.decode('[' .. ('[],'):rep(5e5) .. '1]')", "not enough memory"),
            (
                "local t = {('x'):rep(1e4)} for i = 1, 50 do t = {t, t} end cjson.encode(t)",
                "not enough memory",
            ),
            (
                "local t = {('x'):rep(1e4)} for i = 1, 15 do t = {t, t} end cmsgpack.pack(t)",
                "not enough memory",
            ),
            ("cmsgpack.unpack(('\\145'):rep(1e6))", "too many nested data structures"),
            ("cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes in input."),
            ("cmsgpack.unpack('\\219\\255\\255\\255\\255')", "Missing bytes in input."),
            ("cmsgpack.unpack(('\\1'):rep(1e5))", "too many return values"),
            ("struct.unpack(('b'):rep(1e5), ('x'):rep(1e5))", "too many results"),
            ("cjson.null = 1", "Attempt to modify a readonly table"),
        ]);
        bench.check(&[("local text = ('{\"a\":['):rep(500) .. 1 .. (']}'):rep(500) return cjson.encode(cjson.decode(text)) == text", ":1")]);
        bench.check(&[("return bit.tohex(65535, -2147483648)", "$8 0000FFFF")]);
    };
    std::thread::Builder::new().stack_size(2 << 20).spawn(work).unwrap().join().unwrap();
}

/// Generates documents that round-trip through Lua: no empty arrays, and numbers of at most 14 digits.
fn document(null: Json) -> impl Strategy<Value = Json> {
    let leaf = prop_oneof![
        Just(null),
        any::<bool>().prop_map(Json::from),
        (-99_999_999_999_999_i64..=99_999_999_999_999, 0..47)
            .prop_map(|(value, shift)| Json::from(value >> shift)),
        any::<i32>().prop_map(|value| Json::from(f64::from(value) + 0.25)),
        vec(any::<char>(), 0..40).prop_map(|text| Json::from(String::from_iter(text))),
    ];
    leaf.prop_recursive(4, 40, 18, |inner| {
        let key = vec(any::<char>(), 0..4).prop_map(String::from_iter);
        prop_oneof![
            vec(inner.clone(), 1..18).prop_map(Json::from),
            btree_map(key, inner, 0..18).prop_map(Json::from_iter)
        ]
    })
}

const PATTERN_PARTS: &[&str] = &[
    "a", "b", "1", " ", ".", "%a", "%d", "%S", "%z", "%", "*", "+", "-", "?", "(", ")", "()", "(.-)", "(a*)",
    "[", "]", "[^", "[a-c]", "^", "$", "%b()", "%b", "%f[%w]", "%f", "%0", "%1", "%2", "\0",
];

/// Calls all four pattern functions, and returns their results or errors as one string.
const PATTERN_PROBE: &str = "
    local subject, pattern, template, from = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])
    local out = {}
    local function note(...)
      for i = 1, select('#', ...) do out[#out + 1] = tostring((select(i, ...))) end
      out[#out + 1] = '|'
    end
    note(pcall(string.find, subject, pattern, from))
    note(pcall(string.find, subject, pattern, from, true))
    note(pcall(string.match, subject, pattern, from))
    note(pcall(string.gsub, subject, pattern, template))
    note(pcall(string.gsub, subject, pattern, {a = 1, b = false, [' '] = true}, from))
    note(pcall(string.gsub, subject, pattern, note))
    note((pcall(function() for a, b in string.gmatch(subject, pattern) do note(a, b) end end)))
    return table.concat(out, ',')";

proptest! {
    #[test]
    fn json_survives_decoding_and_encoding(json in document(Json::Null)) {
        let again = text_of("return cjson.encode(cjson.decode(ARGV[1]))", &[json.to_string().as_bytes()]);
        prop_assert_eq!(serde_json::from_slice::<Json>(&again).unwrap(), json);
    }

    #[test]
    fn json_numbers_have_the_digits_of_printf(value in proptest::num::f64::NORMAL | proptest::num::f64::SUBNORMAL, precision in 1..=14_u8, scale in -6..16_i8) {
        let source = "cjson.encode_number_precision(ARGV[2])
            for _, n in ipairs({tonumber(ARGV[1]), math.frexp(ARGV[1]) * 10 ^ ARGV[3]}) do
              local ours, theirs = cjson.encode(n), string.format('%.' .. ARGV[2] .. 'g', n)
              if ours ~= theirs or cjson.decode(ours) ~= tonumber(ours) then return ours .. ' for ' .. theirs end
            end
            return ''";
        let arguments = [format!("{value:e}"), precision.to_string(), scale.to_string()];
        prop_assert_eq!(String::from_utf8(text_of(source, &arguments.each_ref().map(String::as_bytes))).unwrap(), "");
    }

    #[test]
    fn values_survive_message_pack(json in document(Json::Bool(false))) {
        let source = "return cjson.encode(cmsgpack.unpack(cmsgpack.pack(cjson.decode(ARGV[1]))))";
        prop_assert_eq!(serde_json::from_slice::<Json>(&text_of(source, &[json.to_string().as_bytes()])).unwrap(), json);
    }

    #[test]
    fn struct_writes_integers_as_rust_does_and_reads_them_back(value in any::<i64>(), size in 1..=6_usize) {
        let value = value >> (64 - 8 * size);
        let source = "local format = '<i' .. ARGV[2] .. '>i' .. ARGV[2]
            local packed = struct.pack(format, ARGV[1], ARGV[1])
            local little, big, next = struct.unpack(format, packed)
            assert(little == tonumber(ARGV[1]) and big == little and next == struct.size(format) + 1)
            return packed";
        let packed = text_of(source, &[value.to_string().as_bytes(), size.to_string().as_bytes()]);
        prop_assert_eq!(packed, [&value.to_le_bytes()[..size], &value.to_be_bytes()[8 - size..]].concat());
    }

    #[test]
    fn bit_computes_as_rust_does(a in any::<i32>(), b in any::<i32>()) {
        let source = "local a, b = ARGV[1], ARGV[2]
            return table.concat({bit.band(a, b), bit.bor(a, b), bit.bxor(a, b), bit.arshift(a, b), bit.rol(a, b), bit.tobit(a + 2 ^ 40)}, ' ')";
        let wanted = [a & b, a | b, a ^ b, a >> (b & 31), a.rotate_left(b as u32), a].map(|value| value.to_string()).join(" ");
        prop_assert_eq!(text_of(source, &[a.to_string().as_bytes(), b.to_string().as_bytes()]), wanted.into_bytes());
    }
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(2000))]

    #[test]
    fn patterns_match_as_in_stock_lua(
        subject in vec(select(&["a", "a", "b", "1", " ", "(", ")", "]", "-", "%", "\0"][..]), 0..9),
        pattern in vec(select(PATTERN_PARTS), 0..6),
        template in vec(select(&["x", "%0", "%1", "%2", "%%", "%"][..]), 0..3),
        from in -3..6_i8,
    ) {
        let arguments = [subject.concat(), pattern.concat(), template.concat(), from.to_string()];
        let wanted = STOCK.with(|lua| {
            lua.globals().set("ARGV", arguments.clone()).unwrap();
            lua.load(PATTERN_PROBE).eval::<String>().unwrap()
        });
        let got = text_of(PATTERN_PROBE, &arguments.each_ref().map(String::as_bytes));
        prop_assert_eq!(String::from_utf8(got).unwrap(), wanted);
    }
}
