//! Tests of function libraries: loading, registration and calls.

use super::{Harness, command, shown};
use crate::threads::reply_on_error;
use crate::{Flags, FunctionInfo, Library};
use capstan_node_resp::Reply;

fn load(code: &str) -> Result<Library, String> {
    let mut polls = 0..100;
    Library::load(code.as_bytes(), &mut || polls.next().is_none()).map_err(|error| error.0)
}

#[test]
fn a_library_registers_functions_that_keep_their_variables() {
    let library = load(
        "#!lua name=\"lib\"
        local calls, at_load = 0, redis
        redis.register_function('count', function(keys, args) calls = calls + 1 return {calls, keys, args} end)
        redis.register_function{function_name = 'fail', description = 'd', flags = {'no-writes'},
            callback = function() return string.len(KEYS) end}
        redis.register_function('late', function() at_load.register_function('x', type) end)",
    )
    .unwrap();
    assert_eq!(library.name(), "lib");
    let wanted =
        FunctionInfo { name: "fail".into(), description: Some(b"d".to_vec()), flags: Flags::NO_WRITES };
    assert_eq!(library.functions()[1], wanted);

    let (mut bench, command) = (Harness::new(), command(&[b"k", b"a"]));
    let mut call = |index| {
        let mut reply = Reply::default();
        let result =
            bench.interpreter.fcall(&library, index, (command.args(), 1), &mut bench.host, &mut reply);
        reply_on_error(result, &mut reply);
        shown(reply.bytes())
    };
    assert_eq!(call(0), "*3 :1 *1 $1 k *1 $1 a");
    assert_eq!(call(0), "*3 :2 *1 $1 k *1 $1 a");
    assert_eq!(
        call(1),
        "-ERR user_function:5: Script attempted to access nonexistent global variable 'KEYS' \
         script: fail, on @user_function:5."
    );
    assert!(call(2).contains("can only be called on FUNCTION LOAD command"));
    assert_eq!(call(3), "-ERR Function not found");
}

#[test]
fn a_bad_library_gets_the_error_of_redis() {
    for (code, error) in [
        ("return 1", "ERR Missing library metadata"),
        ("#!lua name=a", "ERR Invalid library metadata"),
        ("#!lua\n", "ERR Library name was not given"),
        ("#!js name=a\n", "ERR Engine 'js' not found"),
        ("#!lua name=a b=c\n", "ERR Invalid metadata value given: b=c"),
        ("#!lua name=a name=b\n", "ERR Invalid metadata value, name argument was given multiple times"),
        ("#!lua name=a\n", "ERR No functions registered"),
        (
            "#!lua name=a\nreturn +",
            "ERR Error compiling function: user_function:2: unexpected symbol near '+'",
        ),
    ] {
        assert_eq!(load(code).unwrap_err(), error);
    }
    for (body, error) in [
        ("x = 1", "user_function:2: Attempt to modify a readonly table"),
        (
            "redis.call('ping')",
            "user_function:2: Script attempted to access nonexistent global variable 'call'",
        ),
        ("math.random()", "user_function:2: Script attempted to access nonexistent global variable 'math'"),
        ("while true do end", "FUNCTION LOAD timeout"),
        ("redis.register_function()", "wrong number of arguments to redis.register_function"),
        ("redis.register_function{flags = {'x'}}", "unknown flag given"),
        (
            "redis.register_function{function_name = 'a'}",
            "redis.register_function must get a callback argument",
        ),
        (
            "local f = function() end redis.register_function('a', f) redis.register_function('A', f)",
            "Function already exists in the library",
        ),
    ] {
        let wanted = format!("ERR Error registering functions: ERR {error}");
        assert_eq!(load(&format!("#!lua name=a\n{body}")).unwrap_err(), wanted);
    }
}
