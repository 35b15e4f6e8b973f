//! Conversions, the `redis` table and error texts. The expected replies are those of Redis.

use super::{Harness, command, shown};
use crate::{Flags, LogLevel, Outcome, Script, Sha};
use capstan_node_resp::{Reply, Resp};

#[test]
fn results_become_replies() {
    let cases = [
        ("return", "$-1", "_"),
        ("return {42.9, -3.9, 1e30, true, false, 'a'}", "*6 :42 :-3 :-9223372036854775808 :1 $-1 $1 a", ""),
        ("return string.byte(('a'):rep(100), 1, -1)", ":97", ""),
        ("return {1, nil, 3, x = 4}", "*1 :1", ""),
        ("return {ok = 'a\\r\\nb'}", "+a  b", ""),
        ("return {{err = 'X y\\n'}, type}", "*2 -X y $-1", ""),
        ("return {double = 1.5}", "$3 1.5", ",1.5"),
        ("return {big_number = '12\\n3'}", "$4 12 3", "(12 3"),
        ("return {verbatim_string = {format = 'md', string = 'hi'}}", "$2 hi", "=6 md :hi"),
        ("return {map = {a = 1}}", "*2 $1 a :1", "%1 $1 a :1"),
        ("return {set = {a = 1}}", "*1 $1 a", "~1 $1 a"),
        ("redis.setresp(3) return {true, false}", "*2 :1 :0", "*2 #t #f"),
        ("return setmetatable({}, {__index = function() return 'x' end})", "*0", ""),
    ];
    let mut bench = Harness::new();
    for (source, two, three) in cases {
        bench.resp = Resp::Two;
        bench.check(&[(source, two)]);
        bench.resp = Resp::Three;
        bench.check(&[(source, &if three.is_empty() { two.replace("$-1", "_") } else { three.into() })]);
    }
}

#[test]
fn command_replies_round_trip_through_lua() {
    let mut bench = Harness::new();
    bench.resp = Resp::Three;
    for reply in [
        "+OK\r\n",
        ":-7\r\n",
        "$4\r\na\r\n\0\r\n",
        "*2\r\n*1\r\n:1\r\n-ERR x\r\n",
        "_\r\n",
        "#f\r\n",
        ",-inf\r\n",
        "(123\r\n",
        "=6\r\ntxt:hi\r\n",
        "%1\r\n$1\r\na\r\n~1\r\n:2\r\n",
    ] {
        let got = bench.run("redis.setresp(3) return redis.call('raw', ARGV[1])", 0, &[reply.as_bytes()]);
        assert_eq!(got, (Outcome::Returned, reply.as_bytes().to_vec()));
    }
    bench.resp = Resp::Two;
    bench.check(&[
        ("return redis.call('raw', '$-1\\r\\n') == false and redis.call('raw', '*-1\\r\\n') == false", ":1"),
        ("redis.setresp(3) return redis.call('resp')", ":3"),
        ("return redis.call('resp')", ":2"),
    ]);
    bench.check_errors(&[("return redis.call('raw', '*9\\r\\n')", "no reply that a script can read")]);
}

#[test]
fn keys_and_arguments_arrive_and_numbers_keep_their_digits() {
    let mut bench = Harness::new();
    let (_, reply) = bench.run("return {KEYS, ARGV}", 1, &[b"k", b"a", b"b"]);
    assert_eq!(shown(&reply), "*2 *1 $1 k *2 $1 a $1 b");
    bench.eval("server.call('echo', 1e15, 0.1, 1e20, -5, 101.0)");
    assert_eq!(bench.host.commands, ["echo 1000000000000000 0.1 1e+20 -5 101"]);
    bench.check(&[(
        "local t = {} for i = 1, 7900 do t[i] = 'k' .. i end return redis.call('echo', unpack(t))",
        "$2 k1",
    )]);
}

#[test]
fn errors_name_the_script_and_the_line() {
    let at = |text: &str, line: u32| format!("-{text} script: SHA, on @user_script:{line}.");
    let unknown = "ERR Unknown Redis command called from script";
    Harness::new().check(&[
        ("\nerror('boom')", &at("ERR user_script:2: boom", 2)),
        ("#!lua\n\nreturn redis.call('nope')", &at(unknown, 3)),
        ("error({err = 'X y'})", &at("X y", 1)),
        ("error({})", &at("ERR unknown error", 1)),
        ("error()", &at("ERR nil", 1)),
        ("return x", &at("ERR user_script:1: Script attempted to access nonexistent global variable 'x'", 1)),
        ("redis.call({})", &at("ERR Lua redis lib command arguments must be strings or integers", 1)),
        (
            "\ntable.insert(nil, 1)",
            &at("ERR user_script:2: bad argument #1 to 'insert' (table expected, got nil)", 2),
        ),
        ("return +", "-ERR Error compiling script (new function): user_script:1: unexpected symbol near '+'"),
        ("return redis.pcall('nope')", &format!("-{unknown}")),
        ("return redis.pcall()", "-ERR Please specify at least one argument for this redis lib call"),
        ("return {pcall(redis.call, 'nope')}", &format!("*2 $-1 $44 {unknown}")),
        ("return {xpcall(function() redis.call('nope') end, type)}", "*2 $-1 $5 table"),
        (
            "return type(select(2, coroutine.resume(coroutine.create(function() math.random(0) end))))",
            "$6 string",
        ),
        ("return select(2, pcall(string.gsub, 'a', 'a', function() error({7}) end))", "*1 :7"),
    ]);
}

#[test]
fn the_redis_table_is_complete() {
    let mut bench = Harness::new();
    bench.check(&[
        ("return redis.error_reply('foo')", "-ERR foo"),
        ("return redis.error_reply('-MY text')", "-MY text"),
        ("return redis.status_reply('FINE')", "+FINE"),
        ("return redis.status_reply()", "-ERR wrong number or type of arguments"),
        ("return redis.sha1hex('')", "$40 da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}", "*2 $5 7.2.4 :459268"),
        ("redis.set_repl(redis.REPL_ALL) return {redis.replicate_commands(), redis.breakpoint(), redis.debug()}", "*2 :1 $-1"),
        ("return {redis.acl_check_cmd('echo', 1), redis.acl_check_cmd('echo')}", "*2 :1 $-1"),
        ("redis.log(redis.LOG_WARNING, 'a', 1)", "$-1"),
        ("math.randomseed(10) return {math.random(100), math.random(5, 100), tostring(math.random())}", "*3 :88 :81 $16 0.48082728100979"),
    ]);
    assert_eq!(bench.host.logged, [(LogLevel::Warning, "a 1".into())]);
    bench.check_errors(&[
        ("redis.setresp(4)", "RESP version must be 2 or 3."),
        ("redis.set_repl(9)", "Invalid replication flags"),
        ("redis.log(9, 'a')", "Invalid debug level."),
        ("redis.acl_check_cmd('nope')", "Invalid command passed to redis.acl_check_cmd()"),
        ("math.random(0)", "user_script:1: bad argument #1 to 'random' (interval is empty)"),
    ]);
}

#[test]
fn a_shebang_line_gives_flags_or_an_error() {
    let flags =
        |source: &str| Script::new(source.as_bytes()).map(|script| script.flags()).map_err(|error| error.0);
    assert_eq!(flags("return 1"), Ok(None));
    assert_eq!(flags("#!lua flags=\n"), Ok(Some(Flags::empty())));
    assert_eq!(flags("#!lua flags=no-writes,allow-oom\n"), Ok(Some(Flags::NO_WRITES | Flags::ALLOW_OOM)));
    for (source, error) in [
        ("#!lua", "ERR Invalid script shebang"),
        ("#!js\n", "ERR Unexpected engine in script shebang: #!js"),
        ("#!lua flags=x\n", "ERR Unexpected flag in script shebang: x"),
        ("#!lua name=x\n", "ERR Unknown lua shebang option: name=x"),
    ] {
        assert_eq!(flags(source), Err(error.into()));
    }
}

#[test]
fn a_digest_reads_back_in_either_case() {
    let sha = Sha::of(b"return 1");
    assert_eq!(sha.to_string(), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
    assert_eq!(Sha::parse(&sha.hex().to_ascii_uppercase()), Some(sha));
    assert_eq!((Sha::parse(&[b'g'; 40]), Sha::parse(b"e0")), (None, None));
}

#[test]
fn a_thread_runs_more_scripts_than_it_caches_and_survives_a_flush() {
    let (mut host, command) = (super::Recorder::default(), command(&[]));
    for n in (0..2 * crate::cache::ENTRIES_MAX).chain([0]) {
        let (script, mut reply) = (Script::new(format!("return {n}").as_bytes()).unwrap(), Reply::default());
        assert_eq!(crate::eval(&script, command.args(), 0, &mut host, &mut reply), Outcome::Returned);
        assert_eq!(shown(reply.bytes()), format!(":{n}"));
    }
    assert!(crate::used_memory() > 0);
    crate::flush();
    assert!(crate::compile(&Script::new(b"return +").unwrap()).is_err());
}

#[test]
fn only_hexadecimal_digits_form_a_digest() {
    for byte in 0..=u8::MAX {
        let mut hex = [b'0'; 40];
        hex[39] = byte;
        let value = char::from(byte).to_digit(16);
        assert_eq!(Sha::parse(&hex).map(|sha| u32::from(sha.0[19])), value, "byte {byte}");
    }
}

#[test]
fn arguments_and_reply_elements_keep_their_bytes() {
    let source = "return {KEYS[1], ARGV[1], redis.call('raw', ARGV[2])[1]}";
    for text in [&b""[..], b"a\0b", "gr\u{fc}n".as_bytes(), b"\xff\xfe", &[b'x'; 256], &[b'x'; 257]] {
        let bulk = [format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat();
        let array = [b"*1\r\n", &bulk[..]].concat();
        let (_, reply) = Harness::new().run(source, 1, &[text, text, &array]);
        assert_eq!(reply, [&b"*3\r\n"[..], &bulk.repeat(3)].concat());
    }
}
