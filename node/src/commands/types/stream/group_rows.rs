//! Command table rows for the commands that consumers send.

use super::rows::{BLOCK, COUNT, IDS, MAX_COUNT, MAX_SIZE, REFERENCES, STREAMS};
use super::{BASE, claim, delete, pending, read, read_group};
use crate::commands::framework::table::{
    Advertised, Arg, ArgKind, Flags, Handler, KeyPositions, KeySpec, KeyUse, Keys, Spec,
};

const KEY: Arg = Arg::key("key");
const GROUP: Arg = Arg::string("group");
const CONSUMER: Arg = Arg::string("consumer");
const FORCE: Arg = Arg::word("force", "FORCE").optional();
const JUST_ID: Arg = Arg::word("justid", "JUSTID").optional();
const RETRY_COUNT: Arg = Arg::integer("count").with_token("RETRYCOUNT").optional();

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "xack",
        arity: -4,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::CHANGES,
        complexity: "O(log p) for each ID, p = pending entries",
        summary: "Acknowledges pending entries of a consumer group",
        args: &[KEY, GROUP, Arg::string("id").multiple()],
        run: Handler::Data(pending::xack),
        ..BASE
    },
    Spec {
        name: "xackdel",
        arity: -6,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::CHANGES_AND_DROPS)]),
        since: "8.2.0",
        complexity: "O(g log n) for each ID, g = groups, n = entries",
        summary: "Acknowledges pending entries, and deletes them from the stream",
        args: &[KEY, GROUP, REFERENCES, IDS],
        run: Handler::Data(delete::xackdel),
        ..BASE
    },
    Spec {
        name: "xautoclaim",
        arity: -6,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::DROPS,
        since: "6.2.0",
        complexity: "O(c log n), c = COUNT, n = entries",
        summary: "Scans for pending entries idle for a minimum time and assigns them to a consumer",
        args: &[KEY, GROUP, CONSUMER, Arg::string("min-idle-time"), Arg::string("start"), COUNT, JUST_ID],
        tips: &["nondeterministic_output"],
        history: &[("7.0.0", "the reply lists pending entries that were deleted")],
        work: Some(claim::work),
        run: Handler::Data(claim::xautoclaim),
        ..BASE
    },
    Spec {
        name: "xclaim",
        arity: -6,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::CHANGES,
        complexity: "O(log n) for each ID, n = entries",
        summary: "Reassigns pending entries to another consumer",
        args: &[
            KEY,
            GROUP,
            CONSUMER,
            Arg::string("min-idle-time"),
            Arg::string("id").multiple(),
            Arg::integer("ms").with_token("IDLE").optional(),
            Arg::new("unix-time-milliseconds", ArgKind::UnixTime).with_token("TIME").optional(),
            RETRY_COUNT,
            FORCE,
            JUST_ID,
            Arg::string("lastid").with_token("LASTID").optional(),
        ],
        tips: &["nondeterministic_output"],
        run: Handler::Data(claim::xclaim),
        ..BASE
    },
    Spec {
        name: "xnack",
        arity: -7,
        flags: Flags::WRITE.union(Flags::FAST),
        keys: Keys::CHANGES,
        since: "8.8.0",
        complexity: "O(log p) for each ID, p = pending entries",
        summary: "Releases pending entries, so that any consumer can claim them at once",
        args: &[
            KEY,
            GROUP,
            Arg::one_of(
                "mode",
                &[Arg::word("silent", "SILENT"), Arg::word("fail", "FAIL"), Arg::word("fatal", "FATAL")],
            ),
            IDS,
            RETRY_COUNT,
            FORCE,
        ],
        run: Handler::Data(pending::xnack),
        ..BASE
    },
    Spec {
        name: "xpending",
        arity: -3,
        flags: Flags::READONLY,
        keys: Keys::READS,
        complexity: "O(n), n = entries looked at, or consumers for the summary",
        summary: "Lists or summarizes the pending entries of a consumer group",
        args: &[
            KEY,
            GROUP,
            Arg::block(
                "filters",
                &[
                    Arg::integer("min-idle-time").with_token("IDLE").since("6.2.0").optional(),
                    Arg::string("start"),
                    Arg::string("end"),
                    Arg::integer("count"),
                    CONSUMER.optional(),
                ],
            )
            .optional(),
        ],
        tips: &["nondeterministic_output"],
        history: &[("6.2.0", "IDLE and exclusive bounds")],
        work: Some(pending::work),
        run: Handler::Data(pending::xpending),
        ..BASE
    },
    Spec {
        name: "xreadgroup",
        arity: -7,
        flags: Flags::WRITE.union(Flags::BLOCKING),
        keys: Keys::of(&[KeySpec::new(
            KeyPositions::Chosen { advertised: Advertised::FirstHalf("STREAMS", 4), find: read::keys },
            KeyUse::READS,
        )]),
        complexity: "O(m log n) for each stream, n = entries, m = entries returned",
        summary: "Reads new entries or a consumer's own pending ones, and can wait for new ones",
        args: &[
            Arg::block("group-block", &[GROUP, CONSUMER]).with_token("GROUP"),
            COUNT,
            MAX_COUNT,
            MAX_SIZE,
            BLOCK,
            Arg::integer("min-idle-time").with_token("CLAIM").since("8.4.0").optional(),
            Arg::word("noack", "NOACK").optional(),
            STREAMS,
        ],
        history: &[("8.4.0", "CLAIM"), ("8.10.0", "MAXCOUNT and MAXSIZE")],
        work: Some(read::work),
        run: Handler::Data(read_group::xreadgroup),
        ..BASE
    },
];
