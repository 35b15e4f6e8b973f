//! Feeds arbitrary bytes to the parser of filters, and damaged ones to the decoders.

use crate::VECTOR_SET;
use crate::filter::Filter;
use capstan_type_testkit::{OwnedChange, OwnedValue, Sandbox, conformance};

/// Reads `edits` as triples of an offset and a new byte.
fn damage(bytes: &mut [u8], edits: &[u8]) {
    for [low, high, new] in edits.as_chunks().0.iter().take(3) {
        let offset = usize::from(u16::from_le_bytes([*low, *high])) % bytes.len().max(1);
        bytes.get_mut(offset).into_iter().for_each(|byte| *byte = *new);
    }
}

fn sample() -> Vec<u8> {
    conformance::with_samples(&VECTOR_SET, 4).value(b"key").unwrap().to_rdb()
}

fn check_usable(value: OwnedValue) {
    if !value.borrowed().is_empty() {
        assert_eq!(OwnedValue::from_rdb(&VECTOR_SET, &value.to_rdb()).unwrap().checksum(), value.checksum());
        let mut sandbox = Sandbox::new(&VECTOR_SET, 1);
        sandbox.set_value(b"key", Some(value));
        VECTOR_SET.commands.iter().for_each(|command| _ = sandbox.run_sample(command.examples[0], "key", 1));
    }
}

#[test]
fn vector_set_payloads() {
    let sample = sample();
    bolero::check!().for_each(|edits: &[u8]| {
        let mut bytes = sample.clone();
        damage(&mut bytes, edits);
        OwnedValue::from_rdb(&VECTOR_SET, &bytes).into_iter().for_each(check_usable);
    });
}

#[test]
fn vector_set_effects() {
    let sample = sample();
    bolero::check!().for_each(|edits: &[u8]| {
        let (mut copy, mut edits) = (None, edits.chunks(3));
        OwnedValue::from_rdb(&VECTOR_SET, &sample).unwrap().borrowed().describe(
            0..u64::MAX,
            usize::MAX,
            &mut |change| {
                let mut change = OwnedChange::checked(change);
                damage(&mut change.bytes, edits.next().filter(|edit| edit[0] < 128).unwrap_or_default());
                change.apply_to(&mut copy);
            },
        );
        copy.into_iter().for_each(check_usable);
    });
}

#[test]
fn vector_set_filters() {
    let tokens = Vec::from_iter(r#".a .b 1 -2e ( ) [ ] , ' \ ! == < in or ** % null é"#.split(' '));
    bolero::check!().for_each(|bytes: &[u8]| {
        let text: String = bytes
            .iter()
            .take(bytes.len() % 12)
            .map(|byte| tokens[usize::from(*byte) % tokens.len()])
            .collect();
        let _ = Filter::parse(bytes);
        if let Ok(filter) = Filter::parse(text.as_bytes()) {
            let negated = Filter::parse(format!("!({text})").as_bytes()).unwrap();
            assert!(
                [bytes, br#"{"a":[1],"b":"x"}"#]
                    .iter()
                    .all(|json| !(filter.matches(json) && negated.matches(json))),
                "{text}"
            );
        }
    });
}
