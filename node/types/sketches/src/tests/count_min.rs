//! Tests of count-min sketches.

use super::{OUT_OF_MEMORY, WRONG_TYPE, effects_of, expect, from_hex, load, sandbox, sent_to_follower};
use crate::COUNT_MIN;
use capstan_node_datatype::resp::Resp;
use capstan_type_testkit::{OwnedChange, OwnedValue};

pub(super) const DUMP: &str =
    "078108c4a4f9360f1000020302020208051800000000030000000500000000000000000000000800000000";

#[test]
fn commands_count_and_merge() {
    let sandbox = &mut sandbox(&COUNT_MIN);
    expect(
        sandbox,
        &[
            ("CMS.INITBYPROB p 0.003 0.125", "+OK"),
            ("CMS.INFO p", "*6 +width :667 +depth :3 +count :0"),
            ("CMS.INITBYDIM a 1000 5", "+OK"),
            ("CMS.INITBYDIM b 1000 5", "+OK"),
            ("CMS.INITBYDIM c 1000 5", "+OK"),
            ("CMS.INCRBY a foo 2 bar 3 foo 3 baz 0", "*4 :2 :3 :5 :0"),
            ("CMS.INCRBY b foo 2 baz 1", "*2 :2 :1"),
            ("CMS.MERGE c 2 a b", "+OK"),
            ("CMS.QUERY c foo bar baz other", "*4 :7 :3 :1 :0"),
            ("CMS.MERGE c 2 b c WEIGHTS -1 2", "+OK"),
            ("CMS.QUERY c foo bar baz", "*3 :12 :6 :1"),
            ("CMS.MERGE c 1 a WEIGHTS -1", "-CMS: MERGE overflow"),
            ("CMS.MERGE c 1 a WEIGHTS 4294967295", "-CMS: MERGE overflow"),
            ("CMS.MERGE c 1 p", "-CMS: width/depth is not equal"),
        ],
    );
    sandbox.resp = Resp::Three;
    expect(sandbox, &[("CMS.INFO c", "%3 +width :1000 +depth :5 +count :19")]);
}

#[test]
fn invalid_commands_are_refused() {
    expect(
        &mut sandbox(&COUNT_MIN),
        &[
            ("CMS.INITBYDIM c 5 2", "+OK"),
            ("CMS.INITBYDIM c x 2", "-CMS: key already exists"),
            ("CMS.INITBYDIM string 5 2", "-CMS: key already exists"),
            ("CMS.INITBYDIM n 0 2", "-CMS: invalid width"),
            ("CMS.INITBYDIM n 2 x", "-CMS: invalid depth"),
            ("CMS.INITBYPROB n 0 0.1", "-CMS: invalid overestimation value"),
            ("CMS.INITBYPROB n 0.1 1", "-CMS: invalid prob value"),
            ("CMS.INCRBY n a x", "-CMS: key does not exist"),
            ("CMS.INCRBY c a 1 b", "-ERR wrong number of arguments for 'cms.incrby' command"),
            ("CMS.INCRBY c a 1 b x", "-CMS: Cannot parse number"),
            ("CMS.INCRBY c a -1", "-CMS: Number cannot be negative"),
            ("CMS.QUERY string a", WRONG_TYPE),
            ("CMS.MERGE c x c", "-CMS: invalid numkeys"),
            ("CMS.MERGE c 0 c", "-CMS: Number of keys must be positive"),
            ("CMS.MERGE c 2 c", "-CMS: wrong number of keys"),
            ("CMS.MERGE c 1 c c", "-CMS: wrong number of keys"),
            ("CMS.MERGE c 1 c WEIGHTS 1 2", "-CMS: wrong number of keys/weights"),
            ("CMS.MERGE c 1 c WEIGHTS x", "-CMS: invalid weight value"),
            ("CMS.MERGE c 1 n", "-CMS: key does not exist"),
            ("CMS.MERGE c 1 string", WRONG_TYPE),
        ],
    );
}

#[test]
fn oversized_sketch_is_refused() {
    let too_large = "-CMS: the sketch would exceed 1 GiB or 65536 rows; reduce its width or depth";
    expect(
        &mut sandbox(&COUNT_MIN),
        &[
            ("CMS.INITBYDIM n 268435456 1", OUT_OF_MEMORY),
            ("CMS.INITBYDIM n 268435457 1", too_large),
            ("CMS.INITBYDIM n 1 65537", too_large),
            ("CMS.INITBYDIM n 9223372036854775807 4", too_large),
            ("CMS.INITBYPROB n 1e-300 0.5", too_large),
        ],
    );
}

#[test]
fn full_counter_is_an_error_that_no_follower_sees() {
    let sandbox = &mut sandbox(&COUNT_MIN);
    expect(sandbox, &[("CMS.INITBYDIM c 5 2", "+OK"), ("CMS.INCRBY c a 7", "*1 :7")]);
    assert_eq!(sent_to_follower(sandbox).unwrap(), ["CMS.INCRBY c a 7"]);
    expect(sandbox, &[("CMS.INCRBY c a 4294967297 b 1", "*2 -CMS: INCRBY overflow :1")]);
    assert_eq!(sent_to_follower(sandbox), None);
    expect(sandbox, &[("CMS.QUERY c a", "*1 :4294967295")]);
}

#[test]
fn merge_skips_unchanged_runs_and_copy_skips_zero_runs() {
    let sandbox = &mut sandbox(&COUNT_MIN);
    for line in ["CMS.INITBYDIM a 80000 1", "CMS.INITBYDIM b 80000 1", "CMS.INCRBY a x 1", "CMS.MERGE b 1 a"]
    {
        sandbox.run_line(line);
    }
    assert!(sandbox.log().len() <= 2);
    let (original, mut copy, mut changes) = (sandbox.value(b"b").unwrap(), None, 0);
    original.borrowed().describe(0..u64::MAX, usize::MAX, &mut |change| {
        OwnedChange::checked(change).apply_to(&mut copy);
        changes += 1;
    });
    assert!(changes <= 3);
    assert_eq!(copy.as_ref().map(OwnedValue::checksum), sandbox.value(b"a").map(OwnedValue::checksum));
}

#[test]
fn dump_of_redis_equals_ours() {
    let sandbox = &mut sandbox(&COUNT_MIN);
    expect(sandbox, &[("CMS.INITBYDIM c 3 2", "+OK"), ("CMS.INCRBY c a 3 b 5", "*2 :3 :5")]);
    let ours = sandbox.value(b"c").unwrap();
    assert_eq!(ours.checksum(), load(&COUNT_MIN, DUMP).checksum());
    assert_eq!(ours.to_rdb()[..16], from_hex(DUMP)[..16]);
}

#[test]
fn effects_and_checksum_never_change() {
    let effects = effects_of(&COUNT_MIN, &["CMS.INITBYDIM c 2 1", "CMS.INCRBY c a 3", "CMS.MERGE c 2 c c"]);
    assert_eq!(effects, ["112 0201", "113 030301610000000003000000", "114 00060600000000000000"]);
    assert_eq!(load(&COUNT_MIN, DUMP).checksum(), 13_475_846_254_130_136_766);
}
