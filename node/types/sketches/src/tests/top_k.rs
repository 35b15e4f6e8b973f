//! Tests of top-k sketches.

use super::{OUT_OF_MEMORY, WRONG_TYPE, effects_of, expect, load, sandbox, sent_to_follower};
use crate::TOP_K;
use capstan_node_datatype::resp::Resp;

pub(super) const DUMP: &str = "\
    07814e8a4af9360f100002020202020104000000000000f03f051017f53cf202000000d77482d80300000005c328301017f5\
    3cf2010000006092655c437f000002200b400004d77482d80320080068a017400b200000000502610005046162630000";

#[test]
fn ties_expel_the_same_items_as_in_redis() {
    let sandbox = &mut sandbox(&TOP_K);
    expect(
        sandbox,
        &[
            ("TOPK.RESERVE t 3 50 4 0.9", "+OK"),
            ("TOPK.ADD t A B C D E A A B C", "*9 $-1 $-1 $-1 $1 A $1 C $1 D $-1 $-1 $1 E"),
            ("TOPK.ADD t G D B D A E E 1", "*8 $-1 $1 B $1 C $-1 $-1 $-1 $1 D $-1"),
            ("TOPK.QUERY t A B C D E F G", "*7 :1 :1 :0 :0 :1 :0 :0"),
            ("TOPK.COUNT t A B C D E F G", "*7 :4 :3 :2 :3 :3 :0 :1"),
            ("TOPK.LIST t", "*3 $1 A $1 B $1 E"),
            ("TOPK.LIST t WITHCOUNT", "*6 $1 A :4 $1 B :3 $1 E :3"),
            ("TOPK.RESERVE w 5 20 4 0.9", "+OK"),
            (
                "TOPK.ADD w infinity B nan D -infinity infinity infinity B",
                "*8 $-1 $-1 $-1 $-1 $-1 $-1 $-1 $-1",
            ),
            (
                "TOPK.ADD w nan G D B D infinity -infinity -infinity",
                "*8 $-1 $9 -infinity $-1 $-1 $-1 $-1 $1 G $-1",
            ),
            ("TOPK.LIST w", "*5 $8 infinity $1 B $1 D $9 -infinity $3 nan"),
            ("TOPK.RESERVE i 3 10 3 1", "+OK"),
            ("TOPK.INCRBY i bar 3 baz 6 42 2", "*3 $-1 $-1 $-1"),
            ("TOPK.INCRBY i 42 8 xyzzy 4", "*2 $-1 $3 bar"),
            ("TOPK.COUNT i bar baz 42 xyzzy 4", "*5 :3 :6 :10 :4 :0"),
            ("TOPK.RESERVE d 3", "+OK"),
        ],
    );
    sandbox.resp = Resp::Three;
    expect(
        sandbox,
        &[("TOPK.INFO d", "%4 +k :3 +width :8 +depth :7 +decay ,0.9"), ("TOPK.QUERY t A C", "*2 #t #f")],
    );
}

#[test]
fn invalid_commands_are_refused() {
    expect(
        &mut sandbox(&TOP_K),
        &[
            ("TOPK.RESERVE t 3", "+OK"),
            ("TOPK.RESERVE string 3", "-TopK: key already exists"),
            ("TOPK.RESERVE n 0", "-TopK: invalid k"),
            ("TOPK.RESERVE n 1 2", "-ERR wrong number of arguments for 'topk.reserve' command"),
            ("TOPK.RESERVE n 1 0 1 0.9", "-TopK: invalid width"),
            ("TOPK.RESERVE n 1 1 0 0.9", "-TopK: invalid depth"),
            ("TOPK.RESERVE n 1 1 1 1.1", "-TopK: invalid decay value. must be '<= 1' & '> 0'"),
            ("TOPK.ADD n a", "-TopK: key does not exist"),
            ("TOPK.ADD string a", WRONG_TYPE),
            ("TOPK.INCRBY t a 1 b", "-ERR wrong number of arguments for 'topk.incrby' command"),
            ("TOPK.LIST t x", "-WITHCOUNT keyword expected"),
            // The remaining replies are Capstan's own.
            (
                "TOPK.INCRBY t a 1 b 100001",
                "-TopK: increment must be an integer greater or equal to 0 and smaller or equal to 100,000",
            ),
            ("TOPK.RESERVE n 1000001", "-TopK: k must be at most 1000000"),
            ("TOPK.RESERVE n 1 134217728 1 0.9", OUT_OF_MEMORY),
            (
                "TOPK.RESERVE n 1 134217729 1 0.9",
                "-TopK: the sketch would exceed 1 GiB or 65536 rows; reduce its width or depth",
            ),
        ],
    );
}

#[test]
fn follower_gets_a_command_only_if_nothing_was_drawn() {
    let sandbox = &mut sandbox(&TOP_K);
    sandbox.run_line("TOPK.RESERVE t 2 1 1 0.9");
    assert_eq!(sent_to_follower(sandbox).unwrap(), ["TOPK.RESERVE t 2 1 1 9e-1"]);
    sandbox.run_line("TOPK.ADD t a a");
    assert_eq!(sent_to_follower(sandbox).unwrap(), ["TOPK.INCRBY t a 1"; 2]);
    sandbox.run_line("TOPK.INCRBY t b 50");
    assert_eq!(sent_to_follower(sandbox), None);
}

/// Lowering a count of 5 to zero at a decay of 0.5 takes 32 + 16 + 8 + 4 + 2 occurrences on average.
#[test]
fn large_increment_decays_as_single_occurrences_do() {
    let (sandbox, mut spent) = (&mut sandbox(&TOP_K), 0);
    for key in 0..500 {
        sandbox.run_line(&format!("TOPK.RESERVE {key} 1 1 1 0.5"));
        sandbox.run_line(&format!("TOPK.INCRBY {key} a 5 b 1000"));
        let count = sandbox.run_line(&format!("TOPK.COUNT {key} b"));
        spent += 1001 - count.strip_prefix("*1 :").unwrap().parse::<u32>().unwrap();
    }
    assert!((58..=66).contains(&(spent / 500)), "{spent}");
}

#[test]
fn dump_of_redis_has_the_same_state() {
    let sandbox = &mut sandbox(&TOP_K);
    expect(sandbox, &[("TOPK.RESERVE t 2 2 1 1", "+OK"), ("TOPK.INCRBY t a 2 abc 3", "*2 $-1 $-1")]);
    assert_eq!(sandbox.value(b"t").unwrap().checksum(), load(&TOP_K, DUMP).checksum());
}

#[test]
fn effects_and_checksum_never_change() {
    assert_eq!(
        effects_of(&TOP_K, &["TOPK.RESERVE t 2 2 1 1", "TOPK.INCRBY t a 2"]),
        ["120 020201000000000000f03f", "121 03020080f23cf5170201610000000017f53cf202000000"]
    );
    assert_eq!(load(&TOP_K, DUMP).checksum(), 11_056_458_671_076_562_480);
}
