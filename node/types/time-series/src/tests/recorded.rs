//! Tests with replies and payloads that were recorded from RedisTimeSeries 1.12.2, and with other versions of the RDB form.

use super::{check_script, is_close, sandbox, series};
use crate::{TIME_SERIES, rdb};
use capstan_node_datatype::rdb::module::{self, TypeId, write_double, write_text, write_unsigned};
use capstan_node_datatype::rdb::output;
use capstan_node_datatype::resp::Resp;
use capstan_type_testkit::{OwnedValue, Sandbox};

fn from_hex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// Each line has a command and its reply, in which an unset duplicate policy is `block`, as in Redis 8.
/// `LOAD` stores a value from an RDB file of Redis, which keeps its rules.
#[test]
fn commands_give_the_replies_of_redis() {
    let mut sandbox = sandbox();
    for line in include_str!("redis-7.4.txt").lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["FLUSHALL"] => sandbox = super::sandbox(),
            ["HELLO", "3"] => sandbox.resp = Resp::Three,
            ["SET", key] => sandbox.set_string(key.as_bytes()),
            ["LOAD", key, hex] => {
                sandbox.set_value(
                    key.as_bytes(),
                    Some(OwnedValue::from_rdb(&TIME_SERIES, &from_hex(hex)).unwrap()),
                );
            }
            _ => {
                let (command, expected) = line.split_once(" => ").unwrap();
                let mut reply = sandbox.run_line(command);
                if let Some((before, rest)) = reply.split_once("+memoryUsage :") {
                    reply = format!("{before}+memoryUsage _ {}", rest.split_once(' ').unwrap().1);
                }
                assert!(is_close(&reply, expected), "{command}\n{reply}\n{expected}");
            }
        }
    }
}

/// Returns a sandbox with a series of the samples 1, 50 and 60, a retention of 20 ms, and a rule whose open sum is 7.
fn loaded(version: u16) -> Sandbox {
    let mut out = vec![module::FORM];
    let numbers =
        |out: &mut Vec<u8>, numbers: &[u64]| numbers.iter().for_each(|number| write_unsigned(out, *number));
    output::number(&mut out, TypeId::new("TSDB-TYPE", version).0);
    write_text(&mut out, b"key");
    numbers(&mut out, &[20, 48, 1, 60]);
    write_double(&mut out, 7.0);
    numbers(&mut out, &[3, 0, 0]);
    if version >= rdb::WITH_IGNORE {
        write_unsigned(&mut out, 0);
        write_double(&mut out, 0.0);
    }
    numbers(&mut out, &[0, 1]);
    write_text(&mut out, b"sum");
    numbers(&mut out, &[10, 0, 3, 60]);
    if version >= rdb::WITH_NAN {
        write_unsigned(&mut out, 1);
    }
    write_double(&mut out, 7.0);
    numbers(&mut out, &[1, 1, 3, 48]);
    write_text(
        &mut out,
        &[1_u64, 50, 60].map(|time| [time.to_le_bytes(), 7_f64.to_le_bytes()].concat()).concat(),
    );
    out.push(0);
    let mut sandbox = sandbox();
    check_script(&mut sandbox, "TS.CREATE key\nTS.CREATE sum\nTS.CREATERULE key sum AGGREGATION sum 10");
    sandbox.set_value(b"key", Some(OwnedValue::from_rdb(&TIME_SERIES, &out).unwrap()));
    sandbox
}

#[test]
fn every_version_is_read_without_the_samples_that_redis_hides() {
    for version in rdb::WITH_ALIGNMENT..=rdb::WITH_NAN {
        check_script(
            &mut loaded(version),
            "TS.RANGE key - + => *2 *2 :50 +7 *2 :60 +7\nTS.MADD key 61 1 key 70 1\nTS.GET sum => *2 :60 +8",
        );
    }
}

#[test]
fn version_9_is_written_only_for_nan() {
    let mut sandbox = loaded(rdb::WITH_NAN);
    assert_eq!(rdb::version(series(&sandbox, "key")), rdb::WITH_IGNORE);
    check_script(&mut sandbox, "TS.ADD key 70 nan");
    assert_eq!(rdb::version(series(&sandbox, "key")), rdb::WITH_NAN);
}

#[test]
fn an_open_variance_keeps_its_precision_through_the_rdb_form() {
    let mut sandbox = sandbox();
    check_script(&mut sandbox, "TS.CREATE key\nTS.CREATE var\nTS.CREATERULE key var AGGREGATION var.p 10");
    check_script(&mut sandbox, "TS.MADD key 1 1000000000001 key 2 1000000000003");
    let loaded = OwnedValue::from_rdb(&TIME_SERIES, &sandbox.value(b"key").unwrap().to_rdb());
    sandbox.set_value(b"key", loaded.ok());
    check_script(&mut sandbox, "TS.GET var LATEST => *2 :0 +1");
}
