//! The messages in which nodes ask each other for the rows of a query by labels, and the two ends of that exchange.

use super::{LabelQuery, refused};
use crate::distributed_search::Search;
use crate::distributed_search::link::{LABELS_FORMAT, encode};
use crate::distributed_search::scheduler::{Job, Origin};
use crate::gathering;
use bytes::BytesMut;
use capstan_node_datatype::command::Args;
use capstan_node_datatype::command::selection::{ROWS_BYTES_MAX, Row};
use capstan_node_live_indexes::{Failure, Pace, Query, Role};
use capstan_node_resp::key::Span;
use capstan_node_store::Lanes;
use capstan_node_store::registered::TYPES;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::codec;
use capstan_proto::ids::NodeId;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The memory of a byte string beyond its contents.
const STRING_OVERHEAD_BYTES: usize = 40;

const _: () = assert!(ROWS_BYTES_MAX < codec::DECODE_LIMIT);

#[derive(Serialize, Deserialize)]
struct Question {
    /// The command with its name.
    args: Vec<Vec<u8>>,
    db: u8,
    slots: SlotSet,
    role: Role,
    timeout_us: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Answer {
    /// The slots that the answer covers.
    pub(super) slots: SlotSet,
    #[serde(with = "whole_rows")]
    pub(super) rows: Vec<Row>,
    /// For [`Role::Source`], the keys that have labels, whether they are selected or not.
    pub(super) counted_keys: Vec<Vec<u8>>,
}

/// Returns the memory of `key`.
pub(super) const fn key_bytes(key: &[u8]) -> usize {
    key.len() + STRING_OVERHEAD_BYTES
}

/// Returns the memory of `row`.
pub(super) fn row_bytes(row: &Row) -> usize {
    key_bytes(&row.key) + row.bytes.len() + STRING_OVERHEAD_BYTES
}

impl Answer {
    pub(super) fn bytes(&self) -> usize {
        self.rows.iter().map(row_bytes).chain(self.counted_keys.iter().map(|key| key_bytes(key))).sum()
    }
}

impl gathering::Answer for Answer {
    fn slots(&self) -> &SlotSet {
        &self.slots
    }

    fn take_counted_keys(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.counted_keys)
    }
}

/// Encodes rows as byte strings. Serde would handle a `Vec<u8>` byte by byte.
mod whole_rows {
    use super::Row;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    struct Whole<'a>(&'a [u8]);

    impl Serialize for Whole<'_> {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.serialize_bytes(self.0)
        }
    }

    struct Owned(Vec<u8>);

    impl<'de> Deserialize<'de> for Owned {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            deserializer.deserialize_byte_buf(OwnedVisitor)
        }
    }

    struct OwnedVisitor;

    impl serde::de::Visitor<'_> for OwnedVisitor {
        type Value = Owned;

        fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            formatter.write_str("a byte string")
        }

        fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Owned, E> {
            Ok(Owned(bytes.to_vec()))
        }

        fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Owned, E> {
            Ok(Owned(bytes))
        }
    }

    pub(super) fn serialize<S: Serializer>(rows: &[Row], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(rows.iter().map(|row| (Whole(&row.key), Whole(&row.bytes))))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Row>, D::Error> {
        let pairs = Vec::<(Owned, Owned)>::deserialize(deserializer)?;
        Ok(pairs.into_iter().map(|(key, bytes)| Row { key: key.0, bytes: bytes.0 }).collect())
    }
}

/// Parses the command of another node's client.
fn parse(lanes: &Lanes, words: &[Vec<u8>], db: u8) -> Result<LabelQuery, Failure> {
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    for word in words {
        spans.push(Span { at: bytes.len() as u32, len: word.len() as u32 });
        bytes.extend_from_slice(word);
    }
    let args = Args::new(&bytes, &spans, &[]);
    let mut commands = TYPES.iter().flat_map(|data_type| data_type.commands);
    let parse = commands.find(|command| args.is(0, command.name)).and_then(|command| command.select);
    let parse =
        parse.ok_or_else(|| Failure::Refused("ERR A node does not know this query by labels".into()))?;
    LabelQuery::parse(lanes, parse, args, db).map_err(refused)
}

impl Search {
    /// Asks `node` for the rows of `slots`. The caller limits the wait.
    pub(super) async fn ask_peer_by_labels(
        &self,
        node: NodeId,
        query: &LabelQuery,
        slots: SlotSet,
        role: Role,
        job: &Arc<Job>,
    ) -> io::Result<Result<Answer, Failure>> {
        let counted_keys = if let Role::Target { counted_keys } = &role { &counted_keys[..] } else { &[] };
        let bytes = query.args.size() + counted_keys.iter().map(|key| key_bytes(key)).sum::<usize>();
        let (args, db) = (query.args.args().from(0).map(Vec::from).collect(), query.db);
        let question = |timeout_us| Question { args, db, slots, role, timeout_us };
        self.ask_in_format(node, LABELS_FORMAT, bytes, job, question).await
    }

    /// Returns the response to another node's question.
    pub(in crate::distributed_search) async fn respond_by_labels(
        self: &Arc<Self>,
        message: BytesMut,
    ) -> Result<Vec<u8>, Failure> {
        let began = self.engine.now();
        let Question { args, db, slots, role, timeout_us } =
            self.decode_question(LABELS_FORMAT, message).await?;
        let deadline = began.after(Duration::from_micros(timeout_us).min(Query::TIMEOUT_MAX));
        let (query, slots, role) = (&Arc::new(parse(&self.engine.lanes, &args, db)?), &slots, &role);
        let attempt = |job| async move {
            let answer = self.answer_by_labels(query, slots.clone(), role.clone(), &job).await?;
            let bytes = answer.bytes();
            let encode = move |pace: &Pace<'_>| {
                pace.count_bytes(bytes)?;
                pace.hold(bytes)?;
                encode(&Ok::<_, Failure>(&answer))
            };
            self.work_for(&job, Box::new(encode)).await
        };
        self.scheduler.run(Origin::Peer, deadline, attempt).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_survives_its_encoding_and_a_truncated_one_is_refused() {
        let rows =
            vec![Row { key: b"key".to_vec(), bytes: vec![7; 300] }, Row { key: vec![], bytes: vec![] }];
        let answer = Answer { slots: SlotSet::all(), rows, counted_keys: vec![b"other".to_vec()] };
        let bytes = codec::encode(LABELS_FORMAT, &answer).unwrap();
        let decoded: Answer = codec::decode(LABELS_FORMAT, &bytes).unwrap();
        assert_eq!((decoded.slots, decoded.rows), (answer.slots, answer.rows));
        assert_eq!(decoded.counted_keys, answer.counted_keys);
        assert!((0..bytes.len()).all(|len| codec::decode::<Answer>(LABELS_FORMAT, &bytes[..len]).is_err()));
    }
}
