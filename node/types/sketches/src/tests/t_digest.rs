//! Tests of t-digests.

use super::{OUT_OF_MEMORY, WRONG_TYPE, effects_of, expect, from_hex, load, sandbox, sent_to_follower};
use crate::T_DIGEST;
use capstan_node_datatype::resp::Resp;
use capstan_type_testkit::Sandbox;

/// The digest of [`one_to_thirty`].
pub(super) const DUMP: &str = "\
    07814c3212f9360f100004000000000000004004000000000000f03f040000000000003e4002160205020002020400000000\
    00003e4004000000000000000004000000000000f03f040000000000001840040000000000803340040000000000003d4004\
    0000000000003e4004000000000000f03f04000000000000224004000000000000324004000000000000f03f040000000000\
    00f03f00";
/// A digest whose only observation is 5.
const LONE_DUMP: &str = "\
    07814c3212f9360f100004000000000000594004000000000000144004000000000000144002426202000201020004000000\
    000000000004000000000000f03f00";

/// Returns a sandbox in which `g` has a compression of 2, and the observations 1 to 30.
fn one_to_thirty() -> Sandbox {
    let mut sandbox = sandbox(&T_DIGEST);
    sandbox.run_line("TDIGEST.CREATE g COMPRESSION 2");
    sandbox.run_line(&(1..=30).fold("TDIGEST.ADD g".to_owned(), |line, value| format!("{line} {value}")));
    sandbox
}

#[test]
fn empty_digest_has_no_estimates() {
    let sandbox = &mut one_to_thirty();
    sandbox.resp = Resp::Three;
    expect(
        sandbox,
        &[
            ("TDIGEST.RESET g", "+OK"),
            ("TDIGEST.MIN g", ",nan"),
            ("TDIGEST.MAX g", ",nan"),
            ("TDIGEST.QUANTILE g 0 0.5", "*2 ,nan ,nan"),
            ("TDIGEST.CDF g 1", "*1 ,nan"),
            ("TDIGEST.RANK g 1", "*1 :-2"),
            ("TDIGEST.BYREVRANK g 0", "*1 ,nan"),
            ("TDIGEST.TRIMMED_MEAN g 0 1", ",nan"),
        ],
    );
}

#[test]
fn few_observations_give_exact_answers() {
    expect(
        &mut sandbox(&T_DIGEST),
        &[
            ("TDIGEST.CREATE g", "+OK"),
            ("TDIGEST.ADD g 1 2 3 3 4.5", "+OK"),
            ("TDIGEST.MIN g", "$1 1"),
            ("TDIGEST.MAX g", "$3 4.5"),
            ("TDIGEST.QUANTILE g 0.9 0.1 0.5 0 1", "*5 $3 4.5 $1 1 $1 3 $1 1 $3 4.5"),
            ("TDIGEST.CDF g inf -inf 1 3 4.5 2.5", "*6 $1 1 $1 0 $3 0.1 $3 0.6 $3 0.9 $3 0.4"),
            ("TDIGEST.RANK g 0 1 2 3 3.5 4.5 inf", "*7 :-1 :0 :1 :3 :4 :4 :5"),
            ("TDIGEST.REVRANK g 0 1 2 3 3.5 4.5 inf", "*7 :5 :4 :3 :2 :1 :0 :-1"),
            ("TDIGEST.BYRANK g 0 1 2 3 4 5", "*6 $1 1 $1 2 $1 3 $1 3 $3 4.5 $3 inf"),
            ("TDIGEST.BYREVRANK g 0 1 2 3 4 5", "*6 $3 4.5 $1 3 $1 3 $1 2 $1 1 $4 -inf"),
            ("TDIGEST.TRIMMED_MEAN g 0.1 0.7", "$4 2.25"),
        ],
    );
}

#[test]
fn compressed_digest_interpolates_as_redis_does() {
    let sandbox = &mut one_to_thirty();
    expect(
        sandbox,
        &[
            ("TDIGEST.QUANTILE g 0.1 0.5 0.9", "*3 $18 3.2222222222222223 $4 15.5 $18 27.944444444444443"),
            ("TDIGEST.CDF g 2.5 15", "*2 $19 0.07833333333333334 $19 0.48333333333333334"),
            ("TDIGEST.RANK g 7 20", "*2 :6 :19"),
            ("TDIGEST.BYREVRANK g 3", "*1 $17 26.88888888888889"),
            ("TDIGEST.TRIMMED_MEAN g 0.2 0.9", "$18 16.928571428571427"),
        ],
    );
    // Redis reports this before the first estimate.
    let info = "*18 +Compression :2 +Capacity :22 +Merged nodes :5 +Unmerged nodes :9 +Merged weight :21 \
        +Unmerged weight :9 +Observations :30 +Total compressions :1 +Memory usage :360";
    expect(sandbox, &[("TDIGEST.INFO g", info)]);
}

#[test]
fn merge_chooses_the_compression_and_keeps_the_destination_unless_overridden() {
    let sandbox = &mut one_to_thirty();
    expect(sandbox, &[("TDIGEST.CREATE h COMPRESSION 7", "+OK"), ("TDIGEST.ADD h -1 -2", "+OK")]);
    for (line, compression, observations) in [
        ("TDIGEST.MERGE m 2 g h", 7, 32),
        ("TDIGEST.MERGE m 1 g COMPRESSION 20", 20, 62),
        ("TDIGEST.MERGE m 2 m h", 20, 126),
        ("TDIGEST.MERGE m 1 g OVERRIDE", 2, 30),
    ] {
        expect(sandbox, &[(line, "+OK")]);
        assert_eq!(sent_to_follower(sandbox), None);
        let info = sandbox.run_line("TDIGEST.INFO m");
        assert!(info.contains(&format!("Compression :{compression} ")), "{line}: {info}");
        assert!(info.contains(&format!("Observations :{observations} ")), "{line}: {info}");
    }
}

#[test]
fn invalid_commands_are_refused() {
    let sandbox = &mut one_to_thirty();
    for (line, text) in [
        ("TDIGEST.CREATE g", "key already exists"),
        ("TDIGEST.CREATE n x 1", "wrong keyword"),
        ("TDIGEST.CREATE n COMPRESSION x", "error parsing compression parameter"),
        ("TDIGEST.CREATE n COMPRESSION 0", "compression parameter needs to be a positive integer"),
        ("TDIGEST.ADD n x", "key does not exist"),
        ("TDIGEST.ADD g 1 nan", "error parsing val parameter"),
        ("TDIGEST.ADD g 1 inf", "val parameter needs to be a finite number"),
        ("TDIGEST.QUANTILE g 0 1.1", "quantile should be in [0,1]"),
        ("TDIGEST.CDF g x", "error parsing cdf"),
        ("TDIGEST.RANK g x", "error parsing value"),
        ("TDIGEST.BYRANK g -1", "rank needs to be non negative"),
        ("TDIGEST.TRIMMED_MEAN g 0 2", "low_cut_percentile and high_cut_percentile should be in [0,1]"),
        ("TDIGEST.TRIMMED_MEAN g 0.5 0.5", "low_cut_percentile should be lower than high_cut_percentile"),
        ("TDIGEST.MERGE m x g", "error parsing numkeys"),
        ("TDIGEST.MERGE m 0 g", "numkeys needs to be a positive integer"),
        ("TDIGEST.MERGE m 1 n", "key does not exist"),
        ("TDIGEST.MERGE m 1 g x", "wrong keyword"),
        // This limit is Capstan's own.
        ("TDIGEST.CREATE n COMPRESSION 100001", "compression parameter needs to be at most 100000"),
    ] {
        expect(sandbox, &[(line, &format!("-ERR T-Digest: {text}"))]);
    }
    sandbox.memory_bytes_max = 1000;
    expect(
        sandbox,
        &[
            ("TDIGEST.MERGE m 2 g", "-ERR wrong number of arguments for 'tdigest.merge' command"),
            ("TDIGEST.MERGE string 1 g", WRONG_TYPE),
            ("TDIGEST.CREATE n", OUT_OF_MEMORY),
            ("TDIGEST.MERGE m 1 g COMPRESSION 100", OUT_OF_MEMORY),
        ],
    );
}

#[test]
fn extreme_values_and_weights_never_make_an_invalid_digest() {
    let sandbox = &mut one_to_thirty();
    for _ in 0..20 {
        expect(sandbox, &[("TDIGEST.ADD g 1.7e308 -1.7e308 5e-324", "+OK")]);
    }
    let replies: Vec<_> = (0..60).map(|_| sandbox.run_line("TDIGEST.MERGE g 1 g")).collect();
    assert_eq!([&replies[0], &replies[59]], ["+OK", "-ERR T-Digest: overflow detected"]);
    expect(sandbox, &[("TDIGEST.CDF g -inf inf", "*2 $1 0 $1 1")]);
}

#[test]
fn dump_equals_that_of_redis() {
    assert_eq!(one_to_thirty().value(b"g").unwrap().to_rdb(), from_hex(DUMP));
}

/// Redis itself answers `nan` here.
#[test]
fn lone_observation_is_recovered_from_a_dump_of_redis() {
    let sandbox = &mut sandbox(&T_DIGEST);
    sandbox.set_value(b"g", Some(load(&T_DIGEST, LONE_DUMP)));
    expect(sandbox, &[("TDIGEST.QUANTILE g 0.5", "*1 $1 5"), ("TDIGEST.CDF g 5", "*1 $3 0.5")]);
}

#[test]
fn effects_and_checksum_never_change() {
    let lines = ["TDIGEST.CREATE g", "TDIGEST.ADD g 2", "TDIGEST.MERGE m 1 g", "TDIGEST.RESET g"];
    assert_eq!(
        effects_of(&T_DIGEST, &lines),
        [
            "128 4064",
            "130 0000000000000040",
            "131 406400000000000000000040000000000000004000000000000000400100000000000000",
            "129 "
        ]
    );
    assert_eq!(one_to_thirty().value(b"g").unwrap().checksum(), 10_569_194_781_631_968_591);
}
