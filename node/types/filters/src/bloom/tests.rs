//! Tests of the Bloom filter commands and formats. The replies and dumps are those of Redis, unless a test is
//! about a limit.

use super::header::{self, Header};
use super::shape::{Settings, Shape};
use crate::BLOOM;
use crate::layers::BadHeader;
use crate::testing::{assert_equals_dump, assert_replies, checksum, copy_by_chunks, from_hex};
use capstan_node_datatype::resp::Resp;
use capstan_type_testkit::{Sandbox, conformance};

/// Returns a sandbox with a string at the key `s`.
fn sandbox() -> Sandbox {
    let mut sandbox = Sandbox::new(&BLOOM, 1);
    sandbox.set_string(b"s");
    sandbox
}

#[test]
fn filters_keep_the_contract_of_a_data_type() {
    (1..=2).for_each(|seed| conformance::check(&BLOOM, seed));
}

#[test]
fn a_filter_grows_to_the_same_bytes_as_in_redis() {
    let mut sandbox = sandbox();
    assert_replies(
        &mut sandbox,
        "
        BF.RESERVE k 0.001 2 EXPANSION 3 => +OK
        BF.ADD k apple => :1
        BF.ADD k apple => :0
        BF.MADD k a-longer-item b c => *3 :1 :1 :1
        BF.MEXISTS k apple c d => *3 :1 :1 :1
        BF.CARD k => :4
        BF.INFO k CAPACITY => *1 :8
        BF.INFO k SIZE => *1 :184
        BF.INFO k FILTERS => *1 :2
        ",
    );
    assert_equals_dump(
        &sandbox,
        &BLOOM,
        "07813016e5a289bef8040204020202050203020204fca9f1d24d62403f020b042e92f414fca32f400240400200050850\
         51c848404460620202020604fca9f1d24d62303f020c044701cd80524331400240800200051094108002004001002800\
         208510e20821020200",
    );
}

#[test]
fn an_early_filter_keeps_its_narrow_hash_and_rounded_layers() {
    let mut sandbox = sandbox();
    let header = from_hex(
        "00000000000000000100000000000000020000000800000000000000400000000000000000000000\
         000000007b14ae47e17a843f88168ac58c2b234007000000010000000000000006",
    );
    assert_eq!(sandbox.run(&[b"BF.LOADCHUNK", b"k", b"1", &header]), b"+OK\r\n");
    assert_replies(
        &mut sandbox,
        "
        BF.MADD k apple b c d => *4 :1 :1 :1 :1
        BF.INFO k CAPACITY => *1 :8
        ",
    );
    assert_equals_dump(
        &sandbox,
        &BLOOM,
        "07813016e5a289bef80402040203020002020201047b14ae47e17a843f02070488168ac58c2b23400240400206050800\
         0040050000a00a02010202047b14ae47e17a743f020804e9862fb2350e264002404002050508a55d5288000000000202\
         0205047b14ae47e17a643f0209044af7d49edef028400240400206050800fe030000000000020100",
    );
}

#[test]
fn a_full_filter_ends_the_reply_at_the_first_new_item() {
    let mut sandbox = sandbox();
    assert_replies(
        &mut sandbox,
        "
        BF.INSERT k CAPACITY 2 NONSCALING ITEMS a b a c a => *4 :1 :1 :0 -ERR non scaling filter is full
        BF.ADD k c => -ERR non scaling filter is full
        BF.ADD k a => :0
        BF.INFO k EXPANSION => *1 $-1
        ",
    );
}

#[test]
fn debug_formats_error_rates_as_c_does() {
    let mut sandbox = sandbox();
    assert_replies(
        &mut sandbox,
        "
        BF.RESERVE k 0.000246913578 1 => +OK
        BF.DEBUG k => *2 $6 size:0 $74 bytes:8 bits:64 hashes:13 hashwidth:64 capacity:1 size:0 \
            ratio:0.000123457
        BF.RESERVE l 1e-5 1 NONSCALING => +OK
        BF.DEBUG l => *2 $6 size:0 $68 bytes:8 bits:64 hashes:17 hashwidth:64 capacity:1 size:0 ratio:1e-05
        BF.RESERVE m 0.9999999 1 NONSCALING => +OK
        BF.DEBUG m => *2 $6 size:0 $63 bytes:8 bits:64 hashes:1 hashwidth:64 capacity:1 size:0 ratio:1
        ",
    );
}

#[test]
fn resp3_has_booleans_and_maps() {
    let mut sandbox = sandbox();
    sandbox.resp = Resp::Three;
    assert_replies(
        &mut sandbox,
        "
        BF.ADD k a => #t
        BF.MADD k a b => *2 #f #t
        BF.EXISTS k c => #f
        BF.INFO k ITEMS => %1 +Number of items inserted :2
        ",
    );
}

#[test]
fn invalid_commands_are_refused() {
    let mut sandbox = sandbox();
    assert_replies(
        &mut sandbox,
        "
        BF.RESERVE k x 10 => -ERR bad error rate
        BF.RESERVE k 1 10 => -ERR (0 < error rate range < 1)
        BF.RESERVE k 0.1 0 => -ERR (capacity should be larger than 0)
        BF.RESERVE k 0.1 10 EXPANSION => -ERR no expansion
        BF.RESERVE k 0.1 10 EXPANSION 0 => -ERR expansion should be greater or equal to 1
        BF.RESERVE k 0.1 10 EXPANSION 2 NONSCALING => -Nonscaling filters cannot expand
        BF.INSERT k NOCREATE ITEMS a => -ERR not found
        BF.INSERT k NOCREATE ITEMS => -ERR wrong number of arguments for 'bf.insert' command
        BF.INSERT k ERROR 1 ITEMS a => -Bad argument received
        BF.INSERT k CAPACITY x ITEMS a => -Bad capacity
        BF.INSERT k WHAT ITEMS a => -Unknown argument received
        BF.INFO k => -ERR not found
        BF.CARD k => :0
        BF.EXISTS s a => :0
        BF.CARD s => -WRONGTYPE Operation against a key holding the wrong kind of value
        BF.LOADCHUNK k 1 x => -ERR received bad data
        BF.LOADCHUNK k 2 x => -ERR not found
        BF.ADD k a => :1
        BF.RESERVE k 0.1 10 => -ERR item exists
        BF.INFO k x => -Invalid information value
        BF.SCANDUMP k x => -Second argument must be numeric
        BF.LOADCHUNK k 0 x => -ERR received bad data
        BF.LOADCHUNK k 146 x => -ERR invalid offset - no link found
        BF.LOADCHUNK k 146 xx => -ERR invalid chunk - Too big for current filter
        ",
    );
}

#[test]
fn chunks_rebuild_a_filter() {
    let mut sandbox = sandbox();
    sandbox.run_line("BF.INSERT k CAPACITY 4 ITEMS a b c d e f");
    assert_eq!(copy_by_chunks(&mut sandbox, &BLOOM), ["1", "9", "25"]);
}

#[test]
fn an_allocation_beyond_maxmemory_is_refused() {
    let mut sandbox = sandbox();
    sandbox.memory_bytes_max = 1000;
    assert!(sandbox.run_line("BF.RESERVE k 0.01 1000").starts_with("-OOM"));
    assert!(sandbox.run_line("BF.INSERT k CAPACITY 1000 ITEMS a").starts_with("-OOM"));
    let settings = Settings::scaling(2);
    let header = header::encode(settings, [settings.first_layer(1000, 0.01).unwrap()].iter());
    assert!(sandbox.run(&[b"BF.LOADCHUNK", b"k", b"1", &header]).starts_with(b"-OOM"));
    assert!(sandbox.run_line("BF.INSERT k CAPACITY 1 EXPANSION 1000 ITEMS a b c").starts_with("*2 :1 -OOM"));
    let before = checksum(&sandbox);
    assert!(sandbox.run_line("BF.ADD k b").starts_with("-OOM"));
    assert_eq!(checksum(&sandbox), before);
}

#[test]
fn a_size_beyond_the_limits_is_refused() {
    let mut sandbox = sandbox();
    sandbox.memory_bytes_max = usize::MAX;
    sandbox.run_line("BF.INSERT k CAPACITY 1 EXPANSION 4294967295 ITEMS a");
    for line in ["BF.RESERVE l 0.01 2000000000", "BF.RESERVE l 0.01 9223372036854775807", "BF.ADD k b"] {
        assert!(
            sandbox.run_line(line).starts_with("-ERR Insufficient memory to create filter: the limits"),
            "{line}"
        );
    }
}

#[test]
fn a_header_with_impossible_dimensions_is_refused() {
    let settings = Settings::scaling(2);
    let valid = settings.first_layer(100, 0.01).unwrap();
    let decode = |shapes: &[Shape]| Header::decode(&header::encode(settings, shapes.iter())).map(drop);
    assert_eq!(decode(&[valid]), Ok(()));
    for shape in [
        Shape { hashes: 0, ..valid },
        Shape { hashes: 1101, ..valid },
        Shape { bits: 0, ..valid },
        Shape { bits: 1153, ..valid },
        Shape { log2_bits: 11, ..valid },
        Shape { capacity: 0, ..valid },
        Shape { error_rate: f64::NAN, ..valid },
    ] {
        assert_eq!(decode(&[shape]), Err(BadHeader::Malformed), "{shape:?}");
    }
    assert_eq!(decode(&[]), Err(BadHeader::Malformed));
    assert_eq!(decode(&vec![valid; 1101]), Err(BadHeader::TooLarge));
    assert_eq!(decode(&[Shape { bits: 1 << 34, ..valid }]), Err(BadHeader::TooLarge));
}

#[test]
fn the_effect_and_the_checksum_of_an_addition_never_change() {
    let mut sandbox = sandbox();
    sandbox.run_line("BF.ADD k a");
    let effect = sandbox.log()[1].1.as_ref().unwrap();
    assert_eq!((effect.op, &effect.bytes), (99, &from_hex("0000010000000000000061")));
    assert_eq!(checksum(&sandbox), 9_318_870_966_976_244_981);
}

mod fuzz {
    use super::super::change::Change;
    use super::{BLOOM, Header, sandbox};
    use crate::testing::load_any_rdb;
    use capstan_type_testkit::OwnedChange;

    #[test]
    fn bloom_stored_forms() {
        bolero::check!().for_each(|bytes: &[u8]| {
            check_header(bytes);
            check_effect(bytes);
            load_any_rdb(&BLOOM, bytes);
        });
    }

    fn check_header(bytes: &[u8]) {
        if let Ok(header) = Header::decode(bytes) {
            assert_eq!(super::header::encode(header.settings, header.shapes.iter()), bytes);
        }
    }

    fn check_effect(input: &[u8]) {
        let Some((op, bytes)) = input.split_first() else { return };
        let op = BLOOM.ops.start() + op % 8;
        let Some(change) = Change::decode(op, bytes) else { return };
        let mut encoded = Vec::new();
        assert_eq!((change.encode(&mut encoded), &encoded[..]), (op, bytes));
        // A valid new layer can have gigabytes.
        if !matches!(change, Change::Create { .. } | Change::Grow { .. }) {
            let mut sandbox = sandbox();
            sandbox.run_line("BF.ADD k a");
            OwnedChange { data_type: &BLOOM, op, bytes: encoded }.apply_to(&mut sandbox.value(b"k").cloned());
        }
    }
}
