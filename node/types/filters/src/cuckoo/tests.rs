//! Tests of the cuckoo filter commands and formats. The replies and dumps are those of Redis, unless a test
//! is about a limit.

use super::header::Header;
use crate::CUCKOO;
use crate::layers::BadHeader;
use crate::testing::{assert_equals_dump, assert_replies, checksum, copy_by_chunks, from_hex};
use capstan_node_datatype::resp::Resp;
use capstan_type_testkit::{LogEntry, Sandbox, conformance};

/// Returns a sandbox with a string at the key `s`.
fn sandbox() -> Sandbox {
    let mut sandbox = Sandbox::new(&CUCKOO, 1);
    sandbox.set_string(b"s");
    sandbox
}

#[test]
fn filters_keep_the_contract_of_a_data_type() {
    (1..=2).for_each(|seed| conformance::check(&CUCKOO, seed));
}

#[test]
fn displacement_and_growth_give_the_same_bytes_as_in_redis() {
    let mut sandbox = sandbox();
    assert_replies(
        &mut sandbox,
        "
        CF.RESERVE k 8 EXPANSION 2 MAXITERATIONS 5 => +OK
        CF.INSERT k ITEMS a b c d e f g h i j => *10 :1 :1 :1 :1 :1 :1 :1 :1 :1 :1
        CF.INSERTNX k ITEMS a k l m n o p q r s => *10 :0 :1 :1 :1 :1 :1 :1 :1 :1 :1
        CF.ADD k a => :1
        CF.ADDNX k a => :0
        CF.COUNT k a => :3
        CF.MEXISTS k s t => *2 :1 :0
        CF.DEBUG k => $77 bktsize:2 buckets:4 items:20 deletes:0 filters:2 max_iterations:5 expansion:2
        ",
    );
    assert_equals_dump(
        &sandbox,
        &CUCKOO,
        "07813016e5a2898214040202020402140200020202050202020405087d00bcc4cba9100602080510b60070c4bb001c00\
         8571cded711d4b1500",
    );
}

#[test]
fn deletions_compact_a_filter_as_in_redis() {
    let mut sandbox = sandbox();
    assert_replies(
        &mut sandbox,
        "
        CF.INSERT k CAPACITY 4 ITEMS a b c d e f g h i j k l => *12 :1 :1 :1 :1 :1 :1 :1 :1 :1 :1 :1 :1
        CF.DEL k a => :1
        CF.DEL k z => :0
        CF.DEBUG k => $78 bktsize:2 buckets:2 items:11 deletes:1 filters:3 max_iterations:20 expansion:1
        CF.DEL k b => :1
        CF.DEBUG k => $78 bktsize:2 buckets:2 items:10 deletes:0 filters:3 max_iterations:20 expansion:1
        CF.DEL k c => :1
        CF.DEL k d => :1
        CF.DEL k e => :1
        CF.DEL k f => :1
        CF.COMPACT k => +OK
        CF.DEBUG k => $77 bktsize:2 buckets:2 items:6 deletes:0 filters:2 max_iterations:20 expansion:1
        ",
    );
    assert_equals_dump(
        &sandbox,
        &CUCKOO,
        "07813016e5a2898214040202020202060200020202140201020205044b8515cd0202050400bb1c0000",
    );
}

#[test]
fn a_full_filter_is_reported_for_each_item() {
    let mut sandbox = sandbox();
    assert_replies(
        &mut sandbox,
        "
        CF.RESERVE k 4 EXPANSION 0 => +OK
        CF.INSERT k ITEMS a a a => *3 :1 :1 :-1
        CF.INSERTNX k ITEMS a b c => *3 :0 :-1 :1
        CF.ADD k a => -Filter is full
        ",
    );
}

#[test]
fn resp3_has_booleans_except_for_insertnx() {
    let mut sandbox = sandbox();
    sandbox.resp = Resp::Three;
    assert_replies(
        &mut sandbox,
        "
        CF.RESERVE k 4 EXPANSION 0 => +OK
        CF.INSERT k ITEMS a a a => *3 #t #t #f
        CF.INSERTNX k ITEMS a b c => *3 :0 :-1 :1
        CF.DEL k a => #t
        CF.EXISTS k a => #t
        CF.SCANDUMP k 5 => *2 :0 _
        ",
    );
}

#[test]
fn invalid_commands_are_refused() {
    let mut sandbox = sandbox();
    assert_replies(
        &mut sandbox,
        "
        CF.RESERVE k x => -Bad capacity
        CF.RESERVE k 3 => -Capacity must be at least (BucketSize * 2)
        CF.RESERVE k 10 BUCKETSIZE => -ERR wrong number of arguments for 'cf.reserve' command
        CF.RESERVE k 10 BUCKETSIZE x => -Couldn't parse BUCKETSIZE
        CF.RESERVE k 10 EXPANSION -1 => -EXPANSION: value must be an integer between 0 and 32768, inclusive.
        CF.INSERT k NOCREATE ITEMS a => -ERR not found
        CF.INSERT k WHAT ITEMS a => -Unknown argument received
        CF.DEL k a => -Not found
        CF.DEL s a => -Not found
        CF.COMPACT k => -Cuckoo filter was not found
        CF.COUNT s a => :0
        CF.ADD s a => -WRONGTYPE Operation against a key holding the wrong kind of value
        CF.LOADCHUNK k 1 x => -Invalid header
        CF.LOADCHUNK k 2 x => -ERR not found
        CF.RESERVE k 1024 => +OK
        CF.RESERVE k 10 => -ERR item exists
        CF.SCANDUMP k 0 => *2 :0 $-1
        CF.SCANDUMP k -1 => -Invalid position
        CF.LOADCHUNK k 1 x => -ERR item exists
        CF.LOADCHUNK k 2 xx => -Couldn't load chunk!
        ",
    );
}

#[test]
fn chunks_rebuild_a_filter() {
    let mut sandbox = sandbox();
    sandbox.run_line("CF.INSERT k CAPACITY 4 ITEMS a b c d e f");
    assert_eq!(copy_by_chunks(&mut sandbox, &CUCKOO), ["1", "5", "9"]);
    assert_eq!(sandbox.run_line("CF.LOADCHUNK k 6 xx"), "-Couldn't load chunk!");
}

#[test]
fn a_filter_with_32_layers_refuses_items_and_is_sent_whole() {
    let mut sandbox = sandbox();
    sandbox.run_line(&format!("CF.INSERT k CAPACITY 4 ITEMS {}", "a ".repeat(64)));
    let has_command =
        |(_, change): &&LogEntry| change.as_ref().unwrap().borrowed().commands(b"k", &mut |_| ()).is_ok();
    assert_eq!(sandbox.log().iter().take_while(has_command).count(), 1 + 62);
    assert_eq!(sandbox.run_line("CF.ADD k b"), "-Maximum expansions reached");
}

#[test]
fn a_compaction_in_several_steps_keeps_every_item() {
    let mut sandbox = sandbox();
    let items: String = (0..3000).map(|number| format!(" {number}")).collect();
    sandbox.run_line("CF.RESERVE k 8192 BUCKETSIZE 8");
    // The items go into the second layer, because the first is full until it is cleared.
    sandbox.run(&[b"CF.LOADCHUNK", b"k", b"8193", &[1; 8192]]);
    sandbox.run_line(&format!("CF.INSERT k ITEMS{items}"));
    sandbox.run(&[b"CF.LOADCHUNK", b"k", b"8193", &[0; 8192]]);
    sandbox.run_line("CF.COMPACT k");
    assert_eq!(sandbox.log().len(), 3 + 2, "three batches of moves, the dropped layer, and the end");
    assert!(sandbox.run_line("CF.DEBUG k").contains("items:3000 deletes:0 filters:1 "));
    assert_eq!(sandbox.run_line(&format!("CF.MEXISTS k{items}")), format!("*3000{}", " :1".repeat(3000)));
}

#[test]
fn an_allocation_beyond_maxmemory_is_refused() {
    let mut sandbox = sandbox();
    sandbox.memory_bytes_max = 1000;
    assert!(sandbox.run_line("CF.RESERVE k 1024").starts_with("-OOM"));
    assert!(sandbox.run_line("CF.ADD k a").starts_with("-OOM"));
    let header = Header::from_numbers([0, 512, 0, 1, 2, 20, 1]).unwrap().encode();
    assert!(sandbox.run(&[b"CF.LOADCHUNK", b"k", b"1", &header]).starts_with(b"-OOM"));
    sandbox.run_line("CF.RESERVE k 4 EXPANSION 256");
    let reply = sandbox.run_line("CF.INSERT k ITEMS a a a c");
    assert!(reply.starts_with("*4 :1 :1 -OOM") && reply.ends_with(" :1"), "{reply}");
}

#[test]
fn a_header_with_impossible_dimensions_is_refused() {
    let check = |buckets, layers, bucket_size, iterations, expansion| {
        Header::from_numbers([0, buckets, 0, layers, bucket_size, iterations, expansion]).err()
    };
    assert_eq!(check(4, 3, 2, 20, 2), None);
    for found in [
        check(3, 1, 2, 20, 1),
        check(4, 0, 2, 20, 1),
        check(4, 1, 256, 20, 1),
        check(4, 1, 2, 65536, 1),
        check(4, 2, 2, 20, 0),
        check(4, 1, 2, 20, 3),
    ] {
        assert_eq!(found, Some(BadHeader::Malformed));
    }
    for found in [
        check(1 << 30, 1, 2, 20, 1),
        check(1 << 63, 1, 2, 20, 1),
        check(4, 1101, 2, 20, 1),
        check(4, 40, 2, 20, 2),
    ] {
        assert_eq!(found, Some(BadHeader::TooLarge));
    }
}

#[test]
fn the_effect_and_the_checksum_of_an_addition_never_change() {
    let mut sandbox = sandbox();
    sandbox.run_line("CF.ADD k a");
    let effect = sandbox.log()[1].1.as_ref().unwrap();
    assert_eq!(
        (effect.op, &effect.bytes),
        (106, &from_hex("01000100000000000000000000000000000001000000000022020000c461"))
    );
    assert_eq!(checksum(&sandbox), 1_179_138_223_060_568_687);
}

mod fuzz {
    use super::super::change::Change;
    use super::{CUCKOO, Header, sandbox};
    use crate::testing::load_any_rdb;
    use capstan_type_testkit::OwnedChange;

    #[test]
    fn cuckoo_stored_forms() {
        bolero::check!().for_each(|bytes: &[u8]| {
            check_header(bytes);
            check_effect(bytes);
            load_any_rdb(&CUCKOO, bytes);
        });
    }

    fn check_header(bytes: &[u8]) {
        if let Ok(header) = Header::decode(bytes) {
            assert_eq!(header.encode(), bytes);
        }
    }

    fn check_effect(input: &[u8]) {
        let Some((op, bytes)) = input.split_first() else { return };
        let op = CUCKOO.ops.start() + op % 8;
        let Some(change) = Change::decode(op, bytes) else { return };
        let mut encoded = Vec::new();
        assert_eq!((change.encode(&mut encoded), &encoded[..]), (op, bytes));
        // A valid new layer can have gigabytes.
        if !matches!(change, Change::Create { .. }) {
            let mut sandbox = sandbox();
            sandbox.run_line("CF.ADD k a");
            OwnedChange { data_type: &CUCKOO, op, bytes: encoded }
                .apply_to(&mut sandbox.value(b"k").cloned());
        }
    }
}
