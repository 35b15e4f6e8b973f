//! Answers the question about one search index.

use crate::core::NodeCore;
use capstan_proto::rpc::v1;

/// Returns the size, the progress and the last error of the index on this node.
pub(super) fn report(core: &NodeCore, asked: &v1::IndexQuestion) -> Result<v1::IndexAnswer, String> {
    core.engine.indexes.details(&asked.name).ok_or_else(|| "it has not created this index".to_owned())
}
