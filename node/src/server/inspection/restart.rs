//! Predicts what a restart would do to this node's settings, for `capstan check` and `capstan rolling-restart`.

use crate::core::NodeCore;
use capstan_io::tls::Tls;
use capstan_node_engine::config::{Config, Key};
use capstan_node_engine::engine::offload::Offload;
use capstan_proto::env::RealNet;
use capstan_proto::rpc::v1;
use std::sync::Arc;

pub(super) async fn predict(core: &Arc<NodeCore>) -> Result<v1::RestartAnswer, String> {
    let shared = Arc::clone(core);
    let predicting = Offload::of(&core.engine.env).run(move || compare(&shared));
    // A node that another program embeds has no files to load.
    Ok(predicting.await.ok_or("it is shutting down")?.unwrap_or_default())
}

/// Blocking.
fn compare(core: &NodeCore) -> Option<v1::RestartAnswer> {
    let next = match core.config().load_again()?.and_then(|next| validate(core, &next).map(|()| next)) {
        Ok(next) => next,
        Err(error) => return Some(v1::RestartAnswer { error, ..Default::default() }),
    };
    let uses_own_password = core.acl.table().cluster.password().is_none();
    let mut changes = core.config().changes_at_start(&next, RealNet::descriptors());
    changes.retain(|change| uses_own_password || change.name != Key::Requirepass.row().name);
    let undoes_password = uses_own_password && core.config().would_undo_password(&next);
    Some(v1::RestartAnswer { error: String::new(), changes, undoes_password })
}

/// Makes the checks with which a start reads further files. Blocking.
fn validate(core: &NodeCore, next: &Config) -> Result<(), String> {
    crate::server::check_settings(next)?;
    next.tls_settings(&[]).as_ref().map(Tls::check).transpose().map_err(|why| why.to_string())?;
    core.acl.read_configured(next).map(drop)
}
