//! Answers queries for a past cluster state, selected by version, log index or time. It does no I/O.

use super::admin::event;
use crate::state::{NotKept, State};
use capstan_proto::ids::Version;
use capstan_proto::rpc::v1::{self, past_request::At};

pub(super) fn answer(state: &State, at: Option<At>) -> Result<v1::PastReply, NotKept> {
    let newest_first = || state.history().iter().rev();
    let version = match at {
        None => state.version(),
        Some(At::Version(v1::Version { generation, index })) => Version { generation, index },
        Some(At::Index(index)) => Version { index, ..state.version() },
        Some(At::TimeMs(time)) => {
            newest_first().find(|event| event.time.0 <= time).map(|event| event.version).unwrap_or_default()
        }
    };
    let topology = state.topology_at(version)?;
    Ok(v1::PastReply {
        version: Some((&topology.version).into()),
        rows: topology.rows().iter().map(Into::into).collect(),
        made_by: newest_first().find(|event| event.version == topology.version).map(event),
    })
}
