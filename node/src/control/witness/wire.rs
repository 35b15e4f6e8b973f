//! The frames of a witness link, which follow its opening message (`services/witness_link.rs`). This module
//! does no I/O.
//!
//! The primary sends a request, and waits for the answer before it sends the next. Both have a fixed length.
//! Numbers are little-endian, and a process is `node id [20] | incarnation counter u64 | token [16]`.
//!
//! * Request: `group id [16] | shard id [20] | epoch u64 | the primary's process | the witness's process`.
//! * Answer: `1 | generation u64 | index u64 | digest [32]` for a promise, with the version of the witness's
//!   cluster state and the digest of its ACL users. A refusal is all zeros.

use bytes::{Buf, BufMut};
use capstan_node_engine::view::lease::{PrimaryRole, UsersStamp};
use capstan_node_engine::view::witness::PromiseRequest;
use capstan_proto::ids::{GroupId, Incarnation, NodeId, ShardEpoch, ShardId, SpawnToken, Version};
use capstan_proto::in_sync::Member;

const MEMBER_BYTES: usize = 20 + 8 + 16;
pub(super) const REQUEST_BYTES: usize = 16 + 20 + 8 + 2 * MEMBER_BYTES;
pub(super) const ANSWER_BYTES: usize = 1 + 8 + 8 + 32;
/// The first byte of an answer that is a promise.
const PROMISED: u8 = 1;

pub(super) fn encode_request(request: &PromiseRequest) -> [u8; REQUEST_BYTES] {
    let mut frame = [0; REQUEST_BYTES];
    let mut out = &mut frame[..];
    out.put_slice(&request.group.0);
    out.put_slice(&request.primary_role.shard.0);
    out.put_u64_le(request.primary_role.epoch.0);
    for member in [request.primary, request.witness] {
        out.put_slice(&member.node.0);
        out.put_u64_le(member.incarnation.counter);
        out.put_slice(&member.incarnation.token.0);
    }
    frame
}

/// Decodes a request. Any bytes are a request, but arbitrary ones name no primary and are refused.
pub(super) fn decode_request(frame: &[u8; REQUEST_BYTES]) -> PromiseRequest {
    let input = &mut &frame[..];
    let group = GroupId(take(input));
    let primary_role = PrimaryRole { shard: ShardId(take(input)), epoch: ShardEpoch(input.get_u64_le()) };
    PromiseRequest { group, primary_role, primary: take_member(input), witness: take_member(input) }
}

/// Encodes a promise with the witness's ACL users, or a refusal for `None`.
pub(super) fn encode_answer(promise: Option<UsersStamp>) -> [u8; ANSWER_BYTES] {
    let mut frame = [0; ANSWER_BYTES];
    if let Some(UsersStamp { version, digest }) = promise {
        let mut out = &mut frame[..];
        out.put_u8(PROMISED);
        out.put_u64_le(version.generation);
        out.put_u64_le(version.index);
        out.put_slice(&digest);
    }
    frame
}

/// Decodes an answer. Anything but a promise is a refusal.
pub(super) fn decode_answer(frame: &[u8; ANSWER_BYTES]) -> Option<UsersStamp> {
    let input = &mut &frame[..];
    (input.get_u8() == PROMISED).then(|| UsersStamp {
        version: Version { generation: input.get_u64_le(), index: input.get_u64_le() },
        digest: take(input),
    })
}

fn take_member(input: &mut &[u8]) -> Member {
    let node = NodeId(take(input));
    Member { node, incarnation: Incarnation { counter: input.get_u64_le(), token: SpawnToken(take(input)) } }
}

fn take<const N: usize>(input: &mut &[u8]) -> [u8; N] {
    let mut bytes = [0; N];
    input.copy_to_slice(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_of_a_request_and_of_a_promise_survives_decoding() {
        let request: [u8; REQUEST_BYTES] = std::array::from_fn(|at| at as u8);
        assert_eq!(encode_request(&decode_request(&request)), request);
        assert_eq!(decode_request(&request).primary_role.shard.0[0], 16);
        let promise: [u8; ANSWER_BYTES] = std::array::from_fn(|at| PROMISED + at as u8);
        assert_eq!(encode_answer(decode_answer(&promise)), promise);
    }

    #[test]
    fn an_unknown_answer_is_a_refusal() {
        assert_eq!([encode_answer(None), [2; ANSWER_BYTES]].map(|frame| decode_answer(&frame)), [None; 2]);
    }
}
