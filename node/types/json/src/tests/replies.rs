//! Commands with their replies. A row is `command => reply`, followed by `=> document` if that changes.

use super::{run, sandbox_with, text_of};
use capstan_node_datatype::resp::Resp;

const FOR_READS: &str = r#"{"a":[1,2,3],"s":"x","n":2,"f":1.5,"b":true,"z":null,"o":{"a":[],"n":1}}"#;
const FOR_WRITES: &str = r#"{"a":[1,[2],3],"s":"x","n":2,"o":{"a":[],"b":true}}"#;

/// Runs each row on a new copy of `document`.
fn check(document: &str, resp: Resp, table: &str) {
    for row in table.trim().lines() {
        let mut columns = row.split(" => ");
        let mut sandbox = sandbox_with(document);
        sandbox.resp = resp;
        assert_eq!(Some(run(&mut sandbox, columns.next().unwrap()).as_str()), columns.next(), "{row}");
        assert_eq!(
            text_of(&sandbox),
            columns.next().unwrap_or(document).trim_start_matches("deleted"),
            "{row}"
        );
    }
}

const READS: &str = r#"
GET k $..* => $55 [[1,2,3],"x",2,1.5,true,null,{"a":[],"n":1},1,2,3,[],1]
GET k ..a => $7 [1,2,3]
GET k a[-9] => $1 1
GET k $.a.[0] => $3 [1]
GET k $['s',"n"] => $7 ["x",2]
GET k $.a[2,0,0,7] => $7 [3,1,1]
GET k $.a[-2:] => $5 [2,3]
GET k $.a[::2] => $5 [1,3]
GET k $.a[::0] => -Error occurred on position 6, "$.a[:: ---->>>> 0]", expected one of the following: pos_number.
GET k $.a[01] => -Error occurred on position 4, "$.a[ ---->>>> 01]", expected one of the following: ['start:end:steps'].
GET k $[ => -Error occurred on position 2, "$[ <<<<----", expected one of the following: '<string>[,<string>,...]', '<number>', ['start:end:steps'], '*'.
GET k a* => -Error occurred on position 3, "$.a ---->>>> *", expected one of the following: EOI, '..'.
GET k $a => -ERR Path '$.$a' does not exist
GET k $.a[?(@==1||@>1&&@<3)] => $5 [1,2]
GET k $.a[?((@==1||@==2)&&@>$.f)] => $3 [2]
GET k $.a[?(@.q!=1)] => $7 [1,2,3]
GET k $.a[?(@.q==@.r)] => $2 []
GET k $[?(@.n)] => $16 [{"a":[],"n":1}]
GET k $[?(@.*)] => $24 [[1,2,3],{"a":[],"n":1}]
GET k $[?(@.*==1)] => $24 [[1,2,3],{"a":[],"n":1}]
GET k $[?(@[*]>2)] => $9 [[1,2,3]]
GET k $["a","o"][?($.a[*]==@)] => $9 [1,2,3,1]
GET k $[?(@.*&&@.*!=3)] => $16 [{"a":[],"n":1}]
GET k $.a[?($.*=~"x")] => $7 [1,2,3]
GET k $[?(@>=null)] => $6 [null]
GET k $[?(@>false)] => $6 [true]
GET k $[?(@==$.a)] => $9 [[1,2,3]]
GET k $[?(@==2.0)] => $3 [2]
GET k $[?(@=~"(?i)X")] => $5 ["x"]
GET k $[?(@=~"(")] => $2 []
GET k $.n[?@==2] => $2 []
GET k $..[?@==2] => $5 [2,2]
GET k .q.r => -ERR Path '$.q.r' does not exist
GET k .n .n => $8 {".n":2}
GET k .q .r => -ERR Path '.q' does not exist
GET k .n $[ => $10 {".n":[2]}
GET k INDENT - NEWLINE / SPACE _ NOESCAPE $.o => $29 [/-{/--"a":_[],/--"n":_1/-}/]
GET k INDENT => -ERR wrong number of arguments for 'json.get' command
GET k FORMAT EXPAND => -ERR FORMAT argument is not supported on RESP2
GET m => $-1
GET t => -Existing key has wrong Redis type
MGET k t m $.n => *3 $3 [2] $-1 $-1
MGET k m .q => *2 $-1 $-1
TYPE k $.* => *7 $5 array $6 string $7 integer $6 number $7 boolean $4 null $6 object
TYPE k .q => $-1
ARRLEN k $..a => *2 :3 :0
ARRLEN k .z => -ERR Path '.z' does not exist or not an array
ARRLEN k .q => -ERR Path '.q' does not exist
ARRLEN m $ => -ERR could not perform this operation on a key that doesn't exist
ARRLEN m => $-1
OBJLEN k .q => $-1
OBJLEN k .a => -WRONGTYPE wrong type of path value - expected object but found array
OBJLEN m $ => -ERR Path '$' does not exist or not an object
STRLEN k $["s","z"] => *2 :1 $-1
STRLEN k q => -ERR Path '$.q' does not exist
OBJKEYS k $["o","z"] => *2 *2 $1 a $1 n $-1
OBJKEYS k .z => -ERR Path '$.z' does not exist or not an object
ARRINDEX k $..a 2 => *2 :1 :-1
ARRINDEX k a 2.0 => :-1
ARRINDEX k a 3 9 => :2
ARRINDEX k a 3 0 -1 => :-1
ARRINDEX k a x => -ERR expected value at line 1 column 1
ARRINDEX k z 1 => -WRONGTYPE wrong type of path value - expected array but found null
ARRINDEX m $ 1 => -ERR Path '$' does not exist
RESP k $["o","f","b"] => *3 *5 +{ $1 a *1 +[ $1 n :1 $3 1.5 +true
DEBUG MEMORY m => :0
DEBUG x => -ERR unknown subcommand - try `JSON.DEBUG HELP`
"#;

#[test]
fn reads_reply_as_redis_does() {
    check(FOR_READS, Resp::Two, READS);
}

const RESP3: &str = r#"
TYPE k $.a => *1 *1 $5 array
TYPE m => *1 _
GET k .n => $1 2
GET k FORMAT EXPAND .a => *1 *1 *3 :1 :2 :3
GET k FORMAT EXPAND1 $.* => *1 *7 $7 [1,2,3] $3 "x" :2 ,1.5 #t _ $14 {"a":[],"n":1}
RESP k .f => ,1.5
NUMINCRBY k .q 1 => *0
NUMINCRBY k $["f","s","n"] 1 => *3 ,2.5 _ :3 => {"a":[1,2,3],"s":"x","n":3,"f":2.5,"b":true,"z":null,"o":{"a":[],"n":1}}
"#;

#[test]
fn resp3_replies_have_their_own_shapes() {
    check(FOR_READS, Resp::Three, RESP3);
}

const WRITES: &str = r#"
SET k $ {"a":1,"b":2,"a":3} => +OK => {"a":3,"b":2}
SET k $ [1e2,1e16,1e-7,-0,18446744073709551615,"\u0001\/"] => +OK => [100.0,1e16,1e-7,-0.0,18446744073709551615,"\u0001/"]
SET k $ [1, => -EOF while parsing a value at line 1 column 3
SET k $ 1 NX => $-1
SET k $ 1 NX XX => -ERR syntax error
SET m $ 1 XX => $-1
SET m $.a 1 => -ERR new objects must be created at the root
SET t $ x => -Existing key has wrong Redis type
SET k $.q 1 => +OK => {"a":[1,[2],3],"s":"x","n":2,"o":{"a":[],"b":true},"q":1}
SET k $.q 1 XX => $-1
SET k $.n 1 NX => $-1
SET k $.q.r 1 => $-1
SET k $.a[3] 1 => -ERR array index out of range
SET k $..q 1 => -Err wrong static path
SET k $..a 0 => +OK => {"a":0,"s":"x","n":2,"o":{"a":0,"b":true}}
MSET k $.n 5 k $.q 6 => +OK => {"a":[1,[2],3],"s":"x","n":5,"o":{"a":[],"b":true},"q":6}
MSET k $.s {} k $.s.q 6 => +OK => {"a":[1,[2],3],"s":{"q":6},"n":2,"o":{"a":[],"b":true}}
MSET k $.n 5 k $.s x => -expected value at line 1 column 1
MSET k $.n 5 t $ 1 => -Existing key has wrong Redis type
MSET k $.n 5 k => -ERR wrong number of arguments for 'json.mset' command
MERGE k $ {"a":null,"o":{"a":null,"y":{"c":null}}} => +OK => {"o":{"b":true,"y":{}},"s":"x","n":2}
MERGE k $.n null => +OK => {"a":[1,[2],3],"s":"x","n":null,"o":{"a":[],"b":true}}
MERGE k $.q {"a":null} => +OK => {"a":[1,[2],3],"s":"x","n":2,"o":{"a":[],"b":true},"q":{"a":null}}
DEL k $["s","a"] => :2 => {"o":{"a":[],"b":true},"n":2}
DEL k $..a => :2 => {"o":{"b":true},"s":"x","n":2}
DEL k $.a[0,2] => :2 => {"a":[[2]],"s":"x","n":2,"o":{"a":[],"b":true}}
DEL k $..[0] => :2 => {"a":[[],3],"s":"x","n":2,"o":{"a":[],"b":true}}
DEL k .q => :0
CLEAR k $..* => :3 => {"a":[],"s":"x","n":0,"o":{}}
CLEAR k $["a","a"] => :2 => {"a":[],"s":"x","n":2,"o":{"a":[],"b":true}}
TOGGLE k $.o.* => *2 $-1 :0 => {"a":[1,[2],3],"s":"x","n":2,"o":{"a":[],"b":false}}
TOGGLE k o.b => $5 false => {"a":[1,[2],3],"s":"x","n":2,"o":{"a":[],"b":false}}
TOGGLE k .s => -ERR Path '$.s' does not exist or not a bool
NUMINCRBY k $["n","n","s"] 1 => $10 [3,4,null] => {"a":[1,[2],3],"s":"x","n":4,"o":{"a":[],"b":true}}
NUMINCRBY k n 1.0 => $3 3.0 => {"a":[1,[2],3],"s":"x","n":3.0,"o":{"a":[],"b":true}}
NUMINCRBY k .s 1 => -ERR Path '$.s' does not exist or does not contains a number
NUMINCRBY k .n "1" => -bad input number
NUMMULTBY k n 1e308 => -ERR result is not a number
NUMPOWBY k n 10 => $4 1024 => {"a":[1,[2],3],"s":"x","n":1024,"o":{"a":[],"b":true}}
STRAPPEND k s "é" => :3 => {"a":[1,[2],3],"s":"xé","n":2,"o":{"a":[],"b":true}}
STRAPPEND k s 1 => -WRONGTYPE wrong type of path value - expected string but found 1
STRAPPEND k "x" => -ERR Path '$' does not exist or not a string
ARRAPPEND k $..* 7 => *10 :4 $-1 $-1 $-1 $-1 :2 $-1 $-1 :1 $-1 => {"a":[1,[2,7],3,7],"s":"x","n":2,"o":{"a":[7],"b":true}}
ARRAPPEND k .q 7 => -ERR Path '.q' does not exist or not an array
ARRAPPEND m $ 7 => -ERR could not perform this operation on a key that doesn't exist
ARRINSERT k a -1 7 8 => :5 => {"a":[1,[2],7,8,3],"s":"x","n":2,"o":{"a":[],"b":true}}
ARRINSERT k a 4 7 => -ERR index out of bounds
ARRINSERT k a x 7 => -Couldn't parse as integer
ARRPOP k $["a","a"] => *2 $1 3 $3 [2] => {"a":[1],"s":"x","n":2,"o":{"a":[],"b":true}}
ARRPOP k a -9 => $1 1 => {"a":[[2],3],"s":"x","n":2,"o":{"a":[],"b":true}}
ARRPOP k o.a => $-1
ARRTRIM k a 1 9 => :2 => {"a":[[2],3],"s":"x","n":2,"o":{"a":[],"b":true}}
ARRTRIM k a 5 9 => :0 => {"a":[],"s":"x","n":2,"o":{"a":[],"b":true}}
ARRTRIM k a -9 -9 => :1 => {"a":[1],"s":"x","n":2,"o":{"a":[],"b":true}}
"#;

#[test]
fn writes_reply_and_change_as_redis_does() {
    check(FOR_WRITES, Resp::Two, WRITES);
}

const ADDED_IN_REDIS_8: &str = r#"
DEL k $.* => :4 => deleted
DEL k $..* => :4 => deleted
SET k $ {"a":[1,1.1],"b":[1,"x"]} FPHA fp32 => +OK => {"a":[1.0,1.1],"b":[1,"x"]}
SET k $ [[0.1]] FPHA FP16 XX => +OK => [[0.1]]
SET k $ [0.3,-0.2,1.1,0,65504,1e-7] FPHA FP16 => +OK => [0.3,-0.2,1.1,0.0,65504.0,1e-7]
SET k $ [0.3,-0.2,1.1,3e38,1.234e-30] FPHA BF16 => +OK => [0.3,-0.2,1.1,3e38,1.23e-30]
SET k $ [257] FPHA BF16 => +OK => [256.0]
SET k $ [70000.0] FPHA FP16 => -ERR value out of range for F16
SET k $ [1.0] FPHA FP8 => -ERR invalid FPHA type
NUMINCRBY k $..* 9223372036854775806 => -ERR numeric overflow
NUMPOWBY k n -1 => -ERR an integer has no negative power; write the exponent as a float
"#;

#[test]
fn additions_of_redis_8_follow_its_documentation() {
    check(FOR_WRITES, Resp::Two, ADDED_IN_REDIS_8);
}

const FAULTY_IN_REDIS_7: &str = r#"
GET k $.a[99999999999999999999] => $2 []
ARRINSERT k $..a 2 0 => -ERR index out of bounds
DEL k $.a[0,0] => :1 => {"a":[[2],3],"s":"x","n":2,"o":{"a":[],"b":true}}
DEL k $[?(@.b)] => :1 => {"a":[1,[2],3],"s":"x","n":2}
SET k $.o["\"\\"] 1 => +OK => {"a":[1,[2],3],"s":"x","n":2,"o":{"a":[],"b":true,"\"\\":1}}
MSET k $.q 1 k $.q 2 => +OK => {"a":[1,[2],3],"s":"x","n":2,"o":{"a":[],"b":true},"q":2}
SET k $..* [] => +OK => {"a":[],"s":[],"n":[],"o":[]}
SET k $..* {"a":7} => +OK => {"a":{"a":7},"s":{"a":7},"n":{"a":7},"o":{"a":7}}
SET k $.s 2027-01-02 => -trailing characters at line 1 column 5
MSET k $.s 19,99 => -trailing characters at line 1 column 3
MERGE k $ {}{} => -trailing characters at line 1 column 3
ARRAPPEND k $.a 1 [1]x => -trailing characters at line 1 column 4
ARRINSERT k $.a 0 1x => -trailing characters at line 1 column 2
CLEAR k $.a $.n => -ERR wrong number of arguments for 'json.clear' command
DEL k $[?(@.*!=3)] => :3 => {"a":[1,[2],3]}
NUMINCRBY k $..[?(@>=2)] 10 => $10 [12,13,12] => {"a":[1,[12],13],"s":"x","n":12,"o":{"a":[],"b":true}}
ARRINSERT k $..[?(@[0])] 0 9 => *2 :4 :2 => {"a":[9,1,[9,2],3],"s":"x","n":2,"o":{"a":[],"b":true}}
ARRPOP k $..[?(@[0])] 0 => *2 $1 1 $1 2 => {"a":[[],3],"s":"x","n":2,"o":{"a":[],"b":true}}
ARRTRIM k $..[?(@[0])] 1 2 => *2 :2 :0 => {"a":[[],3],"s":"x","n":2,"o":{"a":[],"b":true}}
"#;

#[test]
fn commands_that_redis_7_gets_wrong_work() {
    check(FOR_WRITES, Resp::Two, FAULTY_IN_REDIS_7);
}

#[test]
fn unsigned_integers_are_calculated_exactly() {
    let rows = "NUMINCRBY k $[0] -1 => $22 [18446744073709551614] => [18446744073709551614]
NUMMULTBY k $[0] 2 => $23 [3.6893488147419103e19] => [3.6893488147419103e19]";
    check("[18446744073709551615]", Resp::Two, rows);
}

#[test]
fn replay_depends_on_corrections_only_where_the_result_can_differ() {
    let sandbox = sandbox_with(FOR_WRITES);
    for (command, path, expected) in [
        ("json.del", "$[?(@.*!=3)]", true),
        ("json.del", "$[?(@.b==true)]", false),
        ("json.numincrby", "$..[?(@>=2)]", true),
        ("json.numincrby", "$.a[?(@>=2)]", false),
        ("json.arrpop", "$..*", true),
        ("json.arrpop", "$..a", false),
        ("json.arrappend", "$..*", false),
    ] {
        let document = sandbox.value(b"k").unwrap().borrowed();
        assert_eq!(
            crate::depends_on_corrections(command, document, path.as_bytes()),
            expected,
            "{command} {path}"
        );
    }
}

#[test]
fn a_write_raises_one_event_if_it_has_a_match() {
    for (line, events) in [
        ("ARRAPPEND k $..a 1", &["json.arrappend"][..]),
        ("MERGE k $ {}", &["json.merge"]),
        ("MSET k $.n 1 m $ 1", &["json.mset", "json.mset"]),
        ("FORGET k", &["json.del"]),
        ("ARRPOP k $.o.a", &[]),
        ("CLEAR k $.o.a", &[]),
        ("SET k $.q 1 XX", &[]),
    ] {
        let mut sandbox = sandbox_with(FOR_WRITES);
        run(&mut sandbox, line);
        assert_eq!(sandbox.events(), events, "{line}");
    }
}
