//! STANDBY, with which the nodes of one cluster of a pair reach those of the other. Its arguments and replies are
//! the messages of `standby.proto`.

use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::framework::{acl_check, help};
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use crate::control::standby::calls;
use capstan_node_engine::config::Mode;
use capstan_node_resp::{Error, Reply, Resp};
use capstan_proto::rpc::v1;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use std::sync::Arc;

/// The largest argument. A call has a summary with the addresses of all nodes of its cluster.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// The most strings and nested messages in an argument. An empty one takes 2 bytes there, but about 100 in memory.
/// A call has up to five lists of slot ranges, and a few parts for each node and shard.
const MESSAGE_PARTS_MAX: usize = 100_000;
/// No message of `standby.proto` is nested more deeply.
const MESSAGE_DEPTH_MAX: usize = 8;

const BASE: Spec = Spec {
    container: "standby",
    arity: 3,
    flags: Flags::ADMIN
        .union(Flags::NOSCRIPT)
        .union(Flags::NO_MULTI)
        .union(Flags::STALE)
        .union(Flags::SKIP_MONITOR)
        .union(Flags::SKIP_SLOWLOG)
        .union(Flags::SYSTEM),
    group: Group::Server,
    ..Spec::DEFAULT
};

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "standby",
    container: "",
    arity: -2,
    flags: Flags::empty(),
    complexity: "That of the subcommand",
    summary: "Connects a cluster and its standby; sent only by Capstan's nodes",
    subcommands: SUBCOMMANDS,
    ..BASE
}];

static SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "call",
        complexity: "O(n), n = nodes",
        summary: "Exchanges summaries with the other cluster, and carries out its request",
        args: &[Arg::string("message")],
        run: Handler::Node(call),
        ..BASE
    },
    Spec {
        name: "help",
        arity: 2,
        flags: Flags::LOADING.union(Flags::STALE),
        summary: "Lists the subcommands",
        run: Handler::Data(help::show),
        ..BASE
    },
    Spec {
        name: "link",
        complexity: "O(n), n = keys to copy",
        summary: "Sends a standby a copy of its slots, and then every change",
        args: &[Arg::string("message")],
        run: Handler::Node(link),
        ..BASE
    },
];

/// Returns the command's message, or an error if this node or the connection's user cannot take part in a pair.
fn read_message<M: Message + Default>(ctx: &Ctx<'_>, args: Args<'_>) -> Result<M, Error> {
    if ctx.core.engine.mode != Mode::Cluster {
        return Err(Error::err(
            "this node is standalone, and only a cluster or a plain group can have a standby: \
             `capstan import` copies from a standalone node",
        ));
    }
    if acl_check::is_limited_to_some_keys(ctx.session) {
        let refusal = "NOPERM STANDBY reads all keys, but this user is limited to some: grant %R~*, or remove its key patterns";
        return Err(Error::Custom(refusal.into()));
    }
    if args.at(2).len() > MESSAGE_BYTES_MAX {
        return Err(Error::err(format!("the message of STANDBY is larger than {MESSAGE_BYTES_MAX} bytes")));
    }
    if count_parts(args.at(2), MESSAGE_DEPTH_MAX) > MESSAGE_PARTS_MAX {
        return Err(Error::err(format!("the message of STANDBY has more than {MESSAGE_PARTS_MAX} parts")));
    }
    M::decode(args.at(2))
        .map_err(|_| Error::err("the message of STANDBY cannot be read: use `capstan standby` instead"))
}

/// Counts the length-delimited fields in `message`, and in those that may be messages themselves, down to `depth`.
fn count_parts(mut message: &[u8], depth: usize) -> usize {
    let mut count = 0;
    while count <= MESSAGE_PARTS_MAX
        && let Ok((tag, wire_type)) = decode_key(&mut message)
    {
        let mut field = message;
        if skip_field(wire_type, tag, &mut message, DecodeContext::default()).is_err() {
            break;
        }
        if wire_type == WireType::LengthDelimited && depth > 0 {
            let len = prost::decode_length_delimiter(&mut field).unwrap_or(0);
            count += 1 + count_parts(field.get(..len).unwrap_or_default(), depth - 1);
        }
    }
    count
}

fn call(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let call: v1::PeerCall = read_message(ctx, args)?;
    let is_tls = ctx.session.client.as_ref().is_some_and(|client| client.is_tls());
    let control = Arc::clone(&ctx.core.control);
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, async move {
        let reply = calls::answer(control, call, is_tls).await;
        let mut out = Reply::over(Vec::new(), Resp::Two);
        out.bulk(&reply.encode_to_vec());
        Answer::without_data(Ok(Some(out.into_bytes())))
    }));
    Ok(())
}

fn link(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let request: v1::LinkRequest = read_message(ctx, args)?;
    ctx.session.standby_link = Some(Box::new(request));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::test_harness::TestNode;
    use capstan_proto::level::Level;

    #[test]
    fn nested_parts_count_against_the_limit() {
        let parts = |shard_count, run_count| {
            let slots = vec![v1::SlotRun { first: 1, last: 2, owner: None }; run_count];
            let shards = vec![v1::ShardSummary { slots, ..Default::default() }; shard_count];
            let caller = Some(v1::ClusterSummary { shards, ..Default::default() });
            count_parts(&v1::PeerCall { caller, ..Default::default() }.encode_to_vec(), MESSAGE_DEPTH_MAX)
        };
        assert_eq!(parts(1000, 16), 1 + 1000 * 17);
        assert!(
            parts(MESSAGE_PARTS_MAX, 0) > MESSAGE_PARTS_MAX
                && parts(1, MESSAGE_PARTS_MAX) > MESSAGE_PARTS_MAX
        );
    }

    #[test]
    fn only_a_readable_message_takes_the_connection_over() {
        let mut node = TestNode::at_level(Level::NEWEST);
        for line in ["standby link ~", "standby call ~"] {
            assert!(node.run_line(line).starts_with("-ERR the message of STANDBY cannot be read"), "{line}");
            assert!(!node.session.answers_later());
        }
        assert_eq!(node.run_line("standby link ''"), "");
        assert!(node.session.is_taken_over());
    }
}
