//! Tests of count-min sketches.

use super::{OUT_OF_MEMORY, WRONG_TYPE, effects_of, expect, from_hex, load, sandbox, sent_to_follower};
use crate::COUNT_MIN;
use capstan_node_datatype::Level;
use capstan_node_datatype::resp::Resp;
use capstan_type_testkit::{OwnedChange, OwnedValue};

pub(super) const DUMP: &str =
    "078108c4a4f9360f1000020302020208051800000000030000000500000000000000000000000800000000";
/// Constructed in version 1: a width of 1, a depth of 2, a total of 5, and cells of 2 bytes.
pub(super) const SIZED_DUMP: &str = "078108c4a4f9360f1001020102020205020205040500050000";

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
            ("CMS.INCRBY c a -9223372036854775808", "-CMS: invalid increment"),
            ("CMS.INITBYDIM n 2 2 CELL_SIZE 3", "-CMS: CELL_SIZE must be 1, 2, 4 or 8"),
            ("CMS.INITBYPROB n 0.1 0.1 SIZE 1", "-CMS: unknown argument"),
            ("CMS.INITBYDIM n 2 2 CELL_SIZE", "-ERR wrong number of arguments for 'cms.initbydim' command"),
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
            ("CMS.INITBYDIM n 134217729 1 CELL_SIZE 8", too_large),
            ("CMS.INITBYDIM n 1073741824 1 CELL_SIZE 1", OUT_OF_MEMORY),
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

#[test]
fn increment_that_does_not_fit_a_chosen_cell_size_changes_nothing() {
    for (size, max) in [(1, 255), (2, 65_535), (8, i64::MAX)] {
        expect(
            &mut sandbox(&COUNT_MIN),
            &[
                (&format!("CMS.INITBYDIM c 1 2 cell_size {size}"), "+OK"),
                (
                    &format!("CMS.INCRBY c a {max} a 1 a -1"),
                    &format!("*3 :{max} -CMS: INCRBY overflow :{}", max - 1),
                ),
                ("CMS.INFO c", &format!("*8 +width :1 +depth :2 +count :{} +cell_size :{size}", max - 1)),
            ],
        );
    }
}

#[test]
fn negative_increment_stops_at_zero_and_needs_no_new_effect() {
    let sandbox = &mut sandbox(&COUNT_MIN);
    expect(
        sandbox,
        &[
            ("CMS.INITBYDIM c 1000 5", "+OK"),
            ("CMS.INCRBY c a 10 a -11 b -1 a -4", "*4 :10 -CMS: INCRBY underflow -CMS: INCRBY underflow :6"),
        ],
    );
    assert_eq!(sent_to_follower(sandbox), None);
    assert!(
        sandbox
            .log()
            .iter()
            .flat_map(|(_, change)| change)
            .all(|it| it.borrowed().level() == Level::SKETCHES)
    );
    expect(sandbox, &[("CMS.QUERY c a", "*1 :6"), ("CMS.INFO c", "*6 +width :1000 +depth :5 +count :6")]);
}

#[test]
fn merge_needs_equal_cell_sizes_and_sums_that_fit() {
    expect(
        &mut sandbox(&COUNT_MIN),
        &[
            ("CMS.INITBYDIM a 20 5 CELL_SIZE 1", "+OK"),
            ("CMS.INITBYDIM b 20 5 CELL_SIZE 4", "+OK"),
            ("CMS.INCRBY a x 100", "*1 :100"),
            ("CMS.MERGE b 1 a", "-CMS: cell size is not equal"),
            ("CMS.MERGE a 1 a WEIGHTS 3", "-CMS: MERGE overflow"),
            ("CMS.MERGE a 2 a a", "+OK"),
            ("CMS.QUERY a x", "*1 :200"),
        ],
    );
}

#[test]
fn cell_size_decides_the_memory_and_the_feature_level() {
    for (size, level) in [(1, 11), (2, 11), (4, 9), (8, 11)] {
        let sandbox = &mut sandbox(&COUNT_MIN);
        expect(sandbox, &[(&format!("CMS.INITBYDIM c 16384 4 CELL_SIZE {size}"), "+OK")]);
        assert_eq!(sandbox.log()[0].1.as_ref().unwrap().borrowed().level(), Level(level));
        let value = sandbox.value(b"c").unwrap().borrowed();
        assert_eq!((value.memory() / 65_536, value.level()), (size, Level(level)));
    }
}

#[test]
fn version_1_is_read_and_written_only_for_other_cell_sizes() {
    let sandbox = &mut sandbox(&COUNT_MIN);
    sandbox.set_value(b"c", Some(load(&COUNT_MIN, SIZED_DUMP)));
    expect(sandbox, &[("CMS.QUERY c a", "*1 :5")]);
    assert_eq!(sandbox.value(b"c").unwrap().to_rdb(), from_hex(SIZED_DUMP));

    let default_size = load(&COUNT_MIN, "078108c4a4f9360f1001020102010205020405040500000000");
    assert_eq!(default_size.to_rdb(), from_hex("078108c4a4f9360f100002010201020505040500000000"));

    // A cell size of 3, too few counters, and a count of 2^63.
    for parts in ["0203050305000000", "020205010500", "02080508000000000000008000"] {
        let payload = from_hex(&format!("078108c4a4f9360f1001020102010205{parts}"));
        assert!(OwnedValue::from_rdb(&COUNT_MIN, &payload).is_err(), "{parts}");
    }
}

#[test]
fn effects_with_a_cell_size_never_change() {
    let lines = ["CMS.INITBYDIM c 2 1 CELL_SIZE 2", "CMS.INCRBY c a 3", "CMS.INCRBY c a -1"];
    assert_eq!(
        effects_of(&COUNT_MIN, &lines),
        ["115 020201", "116 0203030161000000000300", "117 0200020200"]
    );
}
