//! The feature level in `capstan status`: the current level, and the processes that prevent raising it.
//!
//! [`Census`], which the meta leader uses too, decides which processes count. This module only formats the
//! result.

use super::view::{Levels, View};
use capstan_meta::maintenance::Census;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use serde::Serialize;

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct FeatureLevel {
    level: u32,
    /// Processes that do not support the newest level known to this binary.
    held_back_by: Vec<String>,
}

impl FeatureLevel {
    pub(super) fn of(view: &View, members: &v1::MembersReply) -> Self {
        let Levels { reports, listening } = &view.levels;
        let census = Census { topology: &view.topology, reports, listening: *listening };
        let level = view.topology.level;
        let behind =
            (level < Level::NEWEST && members.quorum).then(|| census.behind(Level::NEWEST, &members.members));
        Self { level: level.0, held_back_by: behind.unwrap_or_default() }
    }

    /// Returns `held_back_by` as a comma-separated list, or `None` if it is empty.
    pub(super) fn held_back(&self) -> Option<String> {
        (!self.held_back_by.is_empty()).then(|| self.held_back_by.join(", "))
    }

    pub(super) fn line(&self) -> String {
        match self.held_back_by.is_empty() {
            true if self.level >= Level::NEWEST.0 => format!("{} (feature level)", self.level),
            true => format!("{} (feature level; rises by itself once all servers support more)", self.level),
            false => format!("{} (feature level), held back by {}", self.level, self.held_back_by.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_cluster_is_distinguished_from_an_upgrading_one() {
        let heard = |level| {
            let last = Some(v1::HeartbeatRequest { level, ..Default::default() });
            Levels { reports: vec![v1::NodeReport { last, ..Default::default() }], ..Levels::default() }
        };
        let (new, old) = (heard(Level::NEWEST.0), heard(0));
        assert!(!new.is_upgrading(Level::FIRST) && !new.is_upgrading(Level::NEWEST));
        assert!(old.is_upgrading(Level::FIRST) && new.is_upgrading(Level::FIFTH));
    }
}
