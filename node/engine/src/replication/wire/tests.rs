//! Tests that messages decode however the byte stream is split, and that garbage is rejected without large
//! allocations.

use super::*;
use crate::log::ring::EPOCHS_MAX;
use capstan_node_store::frame::{FRAME_HEADER_BYTES, Frame, Kind};
use capstan_proto::ids::{BatchNumber, SpawnToken};
use proptest::prelude::*;

fn at(epoch: u64, batch: u64) -> Position {
    Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) }
}

fn hello(position: Option<Position>) -> Message {
    Message::Hello(Hello {
        group: GroupId([1; 16]),
        shard: ShardId([2; 20]),
        node: NodeId([3; 20]),
        incarnation: Incarnation { counter: 4, token: SpawnToken([5; 16]) },
        epoch: ShardEpoch(6),
        position,
        starts: (0..EPOCHS_MAX as u64).map(|n| (n, u64::MAX - n)).collect(),
        primary: position.map(|_| Incarnation { counter: 7, token: SpawnToken([8; 16]) }),
    })
}

fn piece(slots: u16, effects: Vec<u8>) -> Message {
    let begins = Slot::all().take(usize::from(slots)).collect();
    Message::Piece(Piece { copy: 7, number: 8, begins, effects: effects.into() })
}

/// Returns one message of each kind.
fn all() -> Vec<Message> {
    vec![
        hello(Some(at(1, 2))),
        hello(None),
        Message::Answer(Answer::Copy { copy: 1, from: at(2, 3), starts: vec![(1, 1); EPOCHS_MAX], keys: 4 }),
        piece(16384, vec![9; 1000]),
        Message::CopyEnd { copy: 1, pieces: 2 },
        Message::Ack(Ack { number: 1, clock_ms: 2, copied: 3 }),
        Message::Echo { clock_ms: 4 },
        Message::EchoEvery(25),
        Message::RequestAck,
        Message::RequestFsync,
    ]
}

fn side_of(message: &Message) -> Side {
    if Side::Primary.accepts(message.kind()) { Side::Primary } else { Side::Replica }
}

fn frame(number: u64, body: &[u8]) -> Frame {
    let mut room = BytesMut::zeroed(FRAME_HEADER_BYTES);
    room.extend_from_slice(body);
    Frame::seal(room, at(1, number), Kind::Effects, 1)
}

fn read_all(side: Side, bytes: &[u8], step: usize) -> Result<Vec<Received>, WireError> {
    let mut inbox = Inbox::new(side);
    let mut read = Vec::new();
    for chunk in bytes.chunks(step.max(1)) {
        inbox.buffer_mut().extend_from_slice(chunk);
        while let Some(received) = inbox.pop()? {
            read.push(received);
        }
    }
    Ok(read)
}

#[test]
fn messages_round_trip_and_are_refused_in_the_wrong_direction() {
    for message in all() {
        let bytes = message.to_bytes().expect("short enough");
        let side = side_of(&message);
        assert_eq!(read_all(side, &bytes, bytes.len()), Ok(vec![Received::Message(message.clone())]));
        let other = if side == Side::Primary { Side::Replica } else { Side::Primary };
        assert_eq!(read_all(other, &bytes, 8), Err(WireError::OutOfPlace(message.kind())));
    }
    let kinds: std::collections::BTreeSet<u16> = all().iter().map(Message::kind).collect();
    assert_eq!(kinds.len(), 9, "a kind has no example");
}

#[test]
fn frames_and_messages_are_separated_for_any_split_of_the_input() {
    let stream = [
        Received::Frame(frame(1, b"first")),
        Received::Message(piece(3, vec![1, 2, 3])),
        Received::Frame(frame(2, &[7; 70_000])),
        Received::Message(Message::Echo { clock_ms: 9 }),
    ];
    let bytes: Vec<u8> = stream
        .iter()
        .flat_map(|received| match received {
            Received::Frame(frame) => frame.bytes().to_vec(),
            Received::Message(message) => message.to_bytes().expect("short enough").to_vec(),
        })
        .collect();
    for step in [1, 7, 40, 1000, bytes.len()] {
        assert_eq!(read_all(Side::Replica, &bytes, step).as_deref(), Ok(&stream[..]), "step {step}");
    }
}

#[test]
fn a_header_that_promises_four_gigabytes_reserves_at_most_one_megabyte() {
    let mut inbox = Inbox::new(Side::Replica);
    let header = [&[VERSION, MAGIC][..], &KIND_PIECE.to_le_bytes(), &u32::MAX.to_le_bytes()].concat();
    inbox.buffer_mut().extend_from_slice(&header);
    assert_eq!(inbox.pop(), Ok(None));
    assert!(inbox.buffer_mut().capacity() <= RESERVE_MAX + READ_BYTES, "{}", inbox.buffer_mut().capacity());
    // The accepting side rejects this message kind outright.
    let mut inbox = Inbox::new(Side::Primary);
    let header = [&[VERSION, MAGIC][..], &KIND_HELLO.to_le_bytes(), &u32::MAX.to_le_bytes()].concat();
    inbox.buffer_mut().extend_from_slice(&header);
    let length = u32::MAX as usize;
    assert_eq!(inbox.pop(), Err(WireError::TooLong { kind: KIND_HELLO, length }));
    assert!(inbox.buffer_mut().capacity() <= 4096);
}

#[test]
fn a_damaged_piece_is_refused() {
    let bytes = piece(2, b"effects".to_vec()).to_bytes().expect("short enough");
    for at in PREFIX + 16..bytes.len() {
        let mut damaged = bytes.to_vec();
        damaged[at] ^= 0x10;
        assert_eq!(read_all(Side::Replica, &damaged, bytes.len()), Err(WireError::Checksum), "byte {at}");
    }
}

#[test]
fn client_of_another_protocol_is_refused_at_its_first_bytes() {
    for side in [Side::Primary, Side::Replica] {
        assert_eq!(read_all(side, b"*1\r\n$4\r\nPING\r\n", 100), Err(WireError::Foreign));
    }
}

proptest! {
    #[test]
    fn garbage_causes_no_panic_and_no_large_allocation(
        mut bytes in proptest::collection::vec(any::<u8>(), 0..200),
        kind in 0u16..9, known in any::<bool>(), replica in any::<bool>(), step in 1usize..50,
    ) {
        if known && bytes.len() > 4 {
            bytes[..2].copy_from_slice(&[VERSION, MAGIC]);
            bytes[2..4].copy_from_slice(&kind.to_le_bytes());
        }
        let side = if replica { Side::Replica } else { Side::Primary };
        let mut inbox = Inbox::new(side);
        for chunk in bytes.chunks(step) {
            inbox.buffer_mut().extend_from_slice(chunk);
            let read = inbox.pop();
            prop_assert!(inbox.buffer_mut().capacity() <= RESERVE_MAX + 2 * READ_BYTES);
            if read.is_err() { break; }
        }
    }

    #[test]
    fn garbage_in_a_message_body_causes_no_panic(
        body in proptest::collection::vec(any::<u8>(), 0..100), kind in 0u16..9,
    ) {
        let _ = Message::read(kind, body.into());
    }
}

#[test]
fn frame_among_pieces_does_not_keep_them_in_memory() {
    let (mut inbox, marker) = (Inbox::new(Side::Replica), Frame::epoch_opened(at(1, 1)));
    let piece = piece(0, vec![0; 100_000]).to_bytes().expect("encodes");
    [marker.bytes(), &piece, marker.bytes()]
        .iter()
        .for_each(|bytes| inbox.buffer_mut().extend_from_slice(bytes));
    let buffer = inbox.buffer_mut().as_ptr_range();
    let is_in_buffer =
        std::iter::from_fn(|| inbox.pop().expect("valid")).filter_map(|received| match received {
            Received::Frame(frame) => Some(buffer.contains(&frame.bytes().as_ptr())),
            Received::Message(_) => None,
        });
    assert_eq!(Vec::from_iter(is_in_buffer), [true, false]);
}
