//! Tests of the packed form.

use super::{SHAPES, Shape, exact, seeded, series};
use crate::samples::packed::{SAMPLES_MAX, decode, encode};
use crate::samples::{Sample, TIME_MAX};
use rand::RngExt;

fn encoded(samples: &[Sample]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(samples, &mut bytes);
    bytes
}

fn assert_round_trip(samples: &[Sample]) {
    assert_eq!(exact(&decode(&encoded(samples)).unwrap()), exact(samples));
}

#[test]
fn every_shape_comes_back_bit_for_bit() {
    let mut rng = seeded(1);
    for shape in SHAPES {
        for len in [0, 1, 2, 3, 9, 64, 65, 700, SAMPLES_MAX] {
            assert_round_trip(&series(shape, len, &mut rng));
        }
    }
}

#[test]
fn offsets_and_exceptions_of_every_width_come_back() {
    let mut rng = seeded(2);
    for shift in 0..64 {
        let base: u64 = rng.random();
        let sample = |time| {
            let offset = rng.random::<u64>() >> if time % 20 == 3 { shift / 2 } else { shift };
            Sample { time, value: f64::from_bits(base.wrapping_add(offset)) }
        };
        assert_round_trip(&Vec::from_iter((0..99).chain([TIME_MAX]).map(sample)));
    }
}

#[test]
fn stored_bytes_keep_their_meaning() {
    let stored: [(&[u8], [f64; 3]); 3] = [
        // Hundredths 150 + [0, 1, 3], and a correction of the third by one unit in the last place.
        (&[0, 2, 2, 0xac, 2, 0, 0b11_01_00, 0, 0, 1, 2, 2, 2], [1.5, 1.51, 1.53_f64.next_up()]),
        // The exponents 1023, 1024 and 1025, as deltas.
        (&[1, 52, 0x80, 0xfe, 0x0f, 2, 0], [1.0, 2.0, 4.0]),
        // The exponent 1024 with the signs [0, 1, 0].
        (&[2, 52, 1, 0xff, 0xdf, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1, 0, 0b010], [2.0, -2.0, 2.0]),
    ];
    for (bytes, values) in stored {
        let expected =
            Vec::from_iter([5, 15, 25].into_iter().zip(values).map(|(time, value)| Sample { time, value }));
        assert_eq!(decode(&[&[3], bytes, &[0x80, 10, 20, 0]].concat()), Some(expected));
    }
}

#[test]
fn invalid_timestamps_and_counts_are_refused() {
    for times in [[5, 5], [5, 4], [5, TIME_MAX + 1]] {
        assert_eq!(decode(&encoded(&times.map(|time| Sample { time, value: 1.0 }))), None);
    }
    let mut bytes = encoded(&series(Shape::Constant, SAMPLES_MAX, &mut seeded(3)));
    bytes[0] += 1;
    assert_eq!(decode(&bytes), None);
}

#[test]
fn damaged_bytes_are_refused_or_give_valid_samples() {
    let mut rng = seeded(4);
    for shape in SHAPES {
        let bytes = encoded(&series(shape, 60, &mut rng));
        assert!((0..bytes.len()).all(|len| decode(&bytes[..len]).is_none()));
        assert_eq!(decode(&[&bytes[..], &[0]].concat()), None);
        for index in 0..bytes.len().min(100) {
            let mut damaged = bytes.clone();
            damaged[index] = rng.random();
            decode(&damaged).inspect(|samples| assert_round_trip(samples));
        }
    }
}

mod fuzz {
    use super::{SAMPLES_MAX, Sample, assert_round_trip, decode};

    #[test]
    fn packed_samples() {
        bolero::check!().for_each(|bytes: &[u8]| {
            decode(bytes).inspect(|samples| assert_round_trip(samples));
            let values = bytes.as_chunks().0.iter().take(SAMPLES_MAX).map(|bits| f64::from_le_bytes(*bits));
            assert_round_trip(&Vec::from_iter((0..).zip(values).map(|(time, value)| Sample { time, value })));
        });
    }
}
