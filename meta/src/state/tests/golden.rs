//! Golden files for snapshots and log entries. Whatever a release wrote must stay readable, and must be
//! written identically for as long as that release may be in the cluster.

use super::builders::{Fixture, addresses, node, register, request};
use crate::state::{BadSnapshot, Command, NodeUpdate, Operation, SNAPSHOT_FORMAT, State};
use capstan_proto::codec::{self, CodecError};
use capstan_proto::env::UnixMs;
use capstan_proto::level::Level;

/// The golden snapshots, each with the feature level at which it was written.
const SNAPSHOTS: [(&str, Level); 4] = [
    ("snapshot-v1.hex", Level::FIRST),
    ("snapshot-v2.hex", Level::SECOND),
    ("snapshot-v3.hex", Level::THIRD),
    ("snapshot-v4.hex", Level::FOURTH),
];
const COMMANDS: [(&str, Level); 2] = [("commands-v1.hex", Level::FIRST), ("commands-v2.hex", Level::SECOND)];

fn golden(name: &str) -> String {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/state/tests").join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|why| panic!("{}: {why}", path.display()))
}

fn hex(bytes: &[u8]) -> String {
    let lines = bytes.chunks(48).map(|chunk| chunk.iter().map(|b| format!("{b:02x}")).collect::<String>());
    lines.collect::<Vec<_>>().join("\n") + "\n"
}

fn at(level: Level) -> State {
    let mut bench = Fixture::cluster();
    if level > Level::FIRST {
        bench.done(Operation::Raise { level, evidence: "3 meta servers".into() });
    }
    if level >= Level::FOURTH {
        let migrates = super::replicas::migrates(&mut bench);
        // Use the Raft log form, so that the request's digest pins those bytes too.
        let written = bench.command(None, migrates).for_log(level).expect("it has a form");
        bench.done(written.operation);
    }
    if level >= Level::THIRD {
        super::moving::everything_moves(&mut bench);
    }
    bench.state
}

#[test]
fn snapshots_match_the_golden_files_and_decode() {
    for (name, level) in SNAPSHOTS {
        let state = at(level);
        let bytes = state.encode().expect("plain data");
        assert_eq!(
            hex(&bytes),
            golden(name),
            "the format of level {level} changed: a new field is skipped below its level"
        );
        assert_eq!(State::decode(&bytes), Ok(state));
    }
}

#[test]
fn commands_with_addresses_match_the_golden_files() {
    let mut bench = Fixture::cluster();
    let incarnation = bench.incarnation(1);
    let new = NodeUpdate::Addresses(addresses(7100));
    let operations = [
        (1_u64, Operation::Update { node: node(1), incarnation, what: new }),
        (2, Operation::Register(register(1, 9, Some(incarnation)))),
    ];
    for (name, level) in COMMANDS {
        let command = |(n, operation)| Command {
            request: request(1_000_000 + n),
            author: "node 1".into(),
            at: UnixMs(1_700_000_000_000),
            leader: None,
            operation,
        };
        let written =
            operations.clone().map(|operation| command(operation).for_log(level).expect("it has a form"));
        let bytes = codec::encode(1, &written).expect("plain data");
        assert_eq!(hex(&bytes), golden(name), "the log of level {level} changed");
        assert_eq!(codec::decode::<[Command; 2]>(1, &bytes), Ok(written.clone()));
        // Every encoding has the same effect.
        let mut state = bench.state.clone();
        for (command, (_, operation)) in written.iter().zip(&operations) {
            let plain = bench.command(None, operation.clone());
            let outcome = bench.apply(&plain).outcome;
            assert_eq!(state.apply(bench.index, super::builders::LEADER, command).outcome, outcome);
        }
        bench = Fixture::cluster();
    }
}

#[test]
#[ignore = "slow"]
fn a_damaged_snapshot_is_refused_and_never_a_panic() {
    for (_, level) in SNAPSHOTS {
        let state = at(level);
        let bytes = state.encode().expect("plain data");
        for len in 0..bytes.len() {
            // A message that is cut at a field boundary may still be valid.
            assert_ne!(State::decode(&bytes[..len]), Ok(state.clone()), "cut at {len}");
        }
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0xff;
            // Damage inside a string can leave a decodable state. That state must be well formed and
            // encodable.
            if let Ok(state) = State::decode(&damaged) {
                assert!(state.encode().is_ok());
            }
        }
    }
    let other = [SNAPSHOT_FORMAT + 1, 0];
    let version = CodecError::Version { found: SNAPSHOT_FORMAT + 1, known: SNAPSHOT_FORMAT };
    assert_eq!(State::decode(&other), Err(BadSnapshot::Codec(version)));
    assert!(State::decode(&codec::encode(1, &"text").expect("plain data")).is_err());
}
