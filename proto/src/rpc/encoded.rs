//! Converts rows to and from their protobuf bytes, which is how watch events carry them.

use super::convert::BadMessage;
use super::v1;
use crate::topology::Row;
use bytes::Bytes;
use prost::Message;

impl From<&Row> for Bytes {
    fn from(row: &Row) -> Self {
        v1::Row::from(row).encode_to_vec().into()
    }
}

impl TryFrom<Bytes> for Row {
    type Error = BadMessage;

    fn try_from(bytes: Bytes) -> Result<Self, BadMessage> {
        let garbled = |why: prost::DecodeError| BadMessage::Field { field: "row", why: why.to_string() };
        v1::Row::decode(bytes).map_err(garbled)?.try_into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;

    /// The rows of a watch event, as earlier releases declare them.
    #[derive(Message)]
    struct Earlier {
        #[prost(message, repeated, tag = "3")]
        rows: Vec<v1::Row>,
    }

    #[test]
    fn an_event_has_the_bytes_that_earlier_releases_write_and_read() {
        let rows = [Row::NodeGone(NodeId([1; 20])), Row::Setting { name: "a".into(), value: "b".into() }];
        let event = v1::WatchEvent { rows: rows.iter().map(Into::into).collect(), ..Default::default() };
        let earlier = Earlier { rows: rows.iter().map(Into::into).collect() };
        assert_eq!(event.encode_to_vec(), earlier.encode_to_vec());
        assert!(event.rows.into_iter().map(Row::try_from).eq(rows.map(Ok)));
    }
}
