//! Command table rows for the pub/sub commands.

use super::subscribe::{subscribe, unsubscribe};
use super::{channels, numpat, numsub, publish, spublish};
use crate::commands::framework::help;
use crate::commands::framework::table::{ArgKind, Categories, KeySpec, KeyUse};
use crate::commands::{Arg, Flags, Group, Handler, Keys, Spec};
use crate::pubsub::Kind;

const ANYTIME: Flags = Flags::LOADING.union(Flags::STALE);
const BASE: Spec =
    Spec { group: Group::Pubsub, since: "2.0.0", flags: ANYTIME.union(Flags::PUBSUB), ..Spec::DEFAULT };
const SUBSCRIBING: Spec =
    Spec { arity: -2, flags: BASE.flags.union(Flags::NOSCRIPT), complexity: "O(n), n = names given", ..BASE };
const UNSUBSCRIBING: Spec = Spec { arity: -1, complexity: "O(n), n = subscriptions ended", ..SUBSCRIBING };
const PUBLISHING: Spec = Spec { arity: 3, flags: BASE.flags.union(Flags::FAST), ..BASE };
const INSPECTING: Spec = Spec { container: "pubsub", arity: -2, since: "2.8.0", ..BASE };

const PATTERN: Arg = Arg::new("pattern", ArgKind::Pattern);
const SHARD_CHANNEL: Keys = Keys::channels(&[KeySpec::at(1, KeyUse::CHANNEL)]);
const SHARD_CHANNELS: Keys = Keys::channels(&[KeySpec::from(1, KeyUse::CHANNEL)]);

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "psubscribe",
        summary: "Subscribes to all channels that match patterns",
        args: &[PATTERN.multiple()],
        run: Handler::Node(|ctx, args| subscribe(ctx, args, Kind::Pattern)),
        ..SUBSCRIBING
    },
    Spec {
        name: "publish",
        complexity: "O(n + m), n = receivers, m = patterns with a subscriber",
        summary: "Sends a message to the subscribers of a channel on all nodes",
        args: &[Arg::string("channel"), Arg::string("message")],
        run: Handler::Node(publish),
        ..PUBLISHING
    },
    Spec {
        name: "pubsub",
        arity: -2,
        since: "2.8.0",
        group: Group::Pubsub,
        complexity: "That of the subcommand",
        summary: "Shows the subscriptions of this node",
        subcommands: SUBCOMMANDS,
        ..Spec::DEFAULT
    },
    Spec {
        name: "punsubscribe",
        summary: "Unsubscribes from the given patterns, or from all",
        args: &[PATTERN.optional().multiple()],
        run: Handler::Node(|ctx, args| unsubscribe(ctx, args, Kind::Pattern)),
        ..UNSUBSCRIBING
    },
    Spec {
        name: "spublish",
        since: "7.0.0",
        keys: SHARD_CHANNEL,
        complexity: "O(n), n = receivers",
        summary: "Sends a message to the subscribers of a shard channel",
        args: &[Arg::string("shardchannel"), Arg::string("message")],
        run: Handler::Node(spublish),
        ..PUBLISHING
    },
    Spec {
        name: "ssubscribe",
        since: "7.0.0",
        keys: SHARD_CHANNELS,
        summary: "Subscribes to shard channels",
        args: &[Arg::string("shardchannel").multiple()],
        run: Handler::Node(|ctx, args| subscribe(ctx, args, Kind::Shard)),
        ..SUBSCRIBING
    },
    Spec {
        name: "subscribe",
        summary: "Subscribes to channels",
        args: &[Arg::string("channel").multiple()],
        run: Handler::Node(|ctx, args| subscribe(ctx, args, Kind::Channel)),
        ..SUBSCRIBING
    },
    Spec {
        name: "sunsubscribe",
        since: "7.0.0",
        keys: SHARD_CHANNELS,
        summary: "Unsubscribes from the given shard channels, or from all",
        args: &[Arg::string("shardchannel").optional().multiple()],
        run: Handler::Node(|ctx, args| unsubscribe(ctx, args, Kind::Shard)),
        ..UNSUBSCRIBING
    },
    Spec {
        name: "unsubscribe",
        summary: "Unsubscribes from the given channels, or from all",
        args: &[Arg::string("channel").optional().multiple()],
        run: Handler::Node(|ctx, args| unsubscribe(ctx, args, Kind::Channel)),
        ..UNSUBSCRIBING
    },
];

const SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "channels",
        complexity: "O(n), n = channels with a subscriber",
        summary: "Lists the channels that have a subscriber on this node",
        args: &[PATTERN.optional()],
        run: Handler::Node(|ctx, args| channels(ctx, args, Kind::Channel)),
        ..INSPECTING
    },
    Spec {
        name: "help",
        arity: 2,
        flags: ANYTIME,
        categories: Some(Categories::empty()),
        since: "6.2.0",
        summary: "Lists the subcommands",
        run: Handler::Data(help::show),
        ..INSPECTING
    },
    Spec {
        name: "numpat",
        arity: 2,
        summary: "Counts the patterns that have a subscriber on this node",
        run: Handler::Node(numpat),
        ..INSPECTING
    },
    Spec {
        name: "numsub",
        complexity: "O(n), n = channels given",
        summary: "Counts the subscribers of channels on this node",
        args: &[Arg::string("channel").optional().multiple()],
        run: Handler::Node(|ctx, args| numsub(ctx, args, Kind::Channel)),
        ..INSPECTING
    },
    Spec {
        name: "shardchannels",
        since: "7.0.0",
        complexity: "O(n), n = shard channels with a subscriber",
        summary: "Lists the shard channels that have a subscriber on this node",
        args: &[PATTERN.optional()],
        run: Handler::Node(|ctx, args| channels(ctx, args, Kind::Shard)),
        ..INSPECTING
    },
    Spec {
        name: "shardnumsub",
        since: "7.0.0",
        complexity: "O(n), n = channels given",
        summary: "Counts the subscribers of shard channels on this node",
        args: &[Arg::string("shardchannel").optional().multiple()],
        run: Handler::Node(|ctx, args| numsub(ctx, args, Kind::Shard)),
        ..INSPECTING
    },
];
