//! The errors that stop the control path.

use super::client::BadList;
use super::register::RegisterError;
use capstan_node_engine::persistence::identity::DataDirError;
use capstan_proto::ids::{Incarnation, NodeId};
use std::io;

/// An error that stops the control path, and with it the node.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Dir(#[from] DataDirError),
    /// The data on disk cannot be loaded.
    #[error(transparent)]
    Disk(#[from] capstan_node_engine::log::wal::error::DiskError),
    /// The list of meta servers is invalid.
    #[error(transparent)]
    Meta(#[from] BadList),
    /// Registration failed.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// Another process took over this node id.
    #[error(
        "node {node} has registered again as incarnation {theirs}: this process (incarnation {ours}) stops serving and exits"
    )]
    Replaced {
        node: NodeId,
        /// The incarnation of this process.
        ours: Incarnation,
        /// The incarnation that has replaced it.
        theirs: Incarnation,
    },
    /// This incarnation was declared lost while it was unreachable.
    #[error("node {node} was declared lost in incarnation {ours}: it exits, and restarts as a replica")]
    DeclaredLost {
        node: NodeId,
        /// The incarnation of this process.
        ours: Incarnation,
    },
    /// The meta group that adopted this node does not know this incarnation, because it had registered only
    /// with the previous group.
    #[error(
        "the meta group that adopted this node does not know its incarnation {0}: it exits, and registers again after the restart"
    )]
    Unknown(Incarnation),
    /// The meta group removed this node from the cluster state while it was unreachable.
    #[error(
        "the meta group has forgotten this node, which had no shard and was unreachable: it exits, and registers again after the restart"
    )]
    Forgotten,
    /// A task of the control path stopped unexpectedly.
    #[error("an internal task of the control path has stopped: {0}")]
    TaskStopped(&'static str),
    /// The control thread or its runtime could not be created.
    #[error("the control path cannot start: {0}")]
    Start(#[from] io::Error),
}
