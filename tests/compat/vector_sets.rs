//! Tests that vector sets move between Capstan and Redis 8.8, with their elements and a working graph.

use crate::starts::copy;
use capstan_node_store::usage::SplitMix64;
use capstan_tests::newer::Newer;
use capstan_tests::process::{capstan_node, capstan_node_in, redis_server};
use capstan_tests::wire::{Value, Wire};

const ELEMENTS: u64 = 400;
/// The key, and the options of VADD before and after the vector.
const SETS: [(&str, &str, &str); 4] =
    [("plain", "", "NOQUANT"), ("bytes", "", "M 8"), ("bits", "", "BIN"), ("reduced", "REDUCE 23", "")];

#[track_caller]
fn call(wire: &mut Wire, line: &str) -> Value {
    let reply = wire.call(&Vec::from_iter(line.split_whitespace())).expect("a reply");
    assert_eq!(reply.error(), None, "{line}");
    reply
}

/// Some elements share a vector, and some are removed.
fn fill(wire: &mut Wire) {
    for (key, before, after) in SETS {
        for number in 0..ELEMENTS {
            let mut random = SplitMix64(if number % 50 == 0 { 0 } else { number });
            let vector: String = (0..128).map(|_| format!(" {}e-2", random.next_u64() as i16)).collect();
            call(
                wire,
                &format!("VADD {key} {before} VALUES 128 {vector} {number} {after} EF 40 SETATTR [{number}]"),
            );
        }
        (1..ELEMENTS).step_by(7).for_each(|number| _ = call(wire, &format!("VREM {key} {number}")));
    }
}

/// Returns the elements of all sets, after checking that walks find them.
fn content(wire: &mut Wire) -> Vec<Value> {
    let mut content = Vec::new();
    for (key, ..) in SETS {
        let (names, mut missed) = (call(wire, &format!("VRANGE {key} - +")), 0);
        for element in names.items().expect("an array") {
            let name = element.text().expect("a name");
            let raw = call(wire, &format!("VEMB {key} {name} RAW"));
            let (vector, numbers) = raw.items().expect("an array").split_at(2);
            // Redis does not always print the shortest digits of a double.
            let bits = |number: &Value| number.text()?.parse().ok().map(f64::to_bits);
            content.extend(
                numbers.iter().map(|number| Value::Integer(bits(number).expect("a double").cast_signed())),
            );
            content.extend_from_slice(vector);
            content.push(call(wire, &format!("VGETATTR {key} {name}")));
            missed += u64::from(
                !call(wire, &format!("VSIM {key} ELE {name} EF 20"))
                    .items()
                    .expect("an array")
                    .contains(element),
            );
        }
        assert!(missed < ELEMENTS / 5, "{key}: {missed} elements do not find themselves");
        content.push(names);
    }
    content
}

#[test]
#[ignore = "needs Redis"]
fn vector_sets_move_in_both_directions() {
    let program = Newer::Redis.program("server");
    let redis = redis_server(&program, &["--appendonly", "yes", "--appendfsync", "no"]).expect("it starts");
    let node = capstan_node(&[]).expect("it starts");
    let mut wires = [&redis, &node].map(|server| server.connect().expect("it accepts"));
    wires.iter_mut().for_each(fill);
    let expected = content(&mut wires[0]);
    call(&mut wires[0], "SAVE");
    for name in ["appendonlydir", "dump.rdb"] {
        let dir = tempfile::tempdir().expect("a directory");
        copy(&redis.dir().join(name), &dir.path().join(name));
        let importer = capstan_node_in(dir.path(), &[]).expect(name);
        assert!(content(&mut importer.connect().expect("it accepts")) == expected, "{name}");
    }
    for (key, ..) in SETS {
        let payloads = wires.each_mut().map(|wire| call(wire, &format!("DUMP {key}")));
        for (wire, payload) in wires.iter_mut().rev().zip(payloads) {
            let restore = [b"RESTORE", key.as_bytes(), b"0", payload.bytes().expect("a payload"), b"REPLACE"];
            assert_eq!(wire.call(&restore).expect("a reply").error(), None, "{key}");
        }
    }
    for wire in &mut wires {
        assert!(content(wire) == expected, "after RESTORE");
        fill(wire);
        assert!(content(wire) == expected, "after writes to the restored sets");
    }
}
