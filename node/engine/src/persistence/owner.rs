//! Prevents a cluster node from starting if its directory has a shard's data but no `identity` file.
//!
//! With a new identity the node would belong to no shard, and the shard would wait forever for the member
//! that has its data.

use super::{Persistence, identity};
use crate::config::Key;
use crate::log::wal::dir::WalDir;
use capstan_proto::ids::ShardId;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The error about a missing `identity` file is logged once per this many polls, which is once a minute.
const POLLS_PER_LOG: u64 = 240;

/// Returns the shard whose data is in the directory, if the identity file is missing. Read errors give
/// `None`, because startup reports them later. Blocking.
fn ownerless(core: &Persistence) -> Option<ShardId> {
    let (wal_dir, dir) =
        (WalDir::of(&core.engine.env, &core.engine.config)?, core.engine.config.text(Key::Dir));
    let identity = identity::DataDir::unlocked(&core.engine.env, Path::new(&*dir)).load_identity().ok()?;
    identity.is_none().then(|| wal_dir.manifest(&wal_dir.list().ok()?).ok()??.shard)?
}

/// Waits while the data directory has a shard's data but no `identity` file. Meanwhile the node changes no
/// file, does not register, and answers clients with LOADING.
pub async fn until_owned(core: &Arc<Persistence>) {
    for poll in 0u64.. {
        let of = Arc::clone(core);
        let Ok(Some(shard)) = core.engine.env.on_disk(move |_| Ok(ownerless(&of))).await else { return };
        if poll.is_multiple_of(POLLS_PER_LOG) {
            let dir = core.engine.config.text(Key::Dir);
            core.begin_loading(0);
            tracing::error!(
                "the start is refused: {dir}/data holds data of shard {shard}, but {dir}/identity is missing. Nothing was \
                 changed. Put the file back, and the start goes on. If it is lost and the shard has another copy, move \
                 {dir}/data away: the start goes on as a new node. If this is the only copy, start the node without --meta \
                 and with --appendonly yes, adding --databases 1 unless it was in a plain group: it serves \
                 these keys, and `redis-cli --rdb FILE` saves them for an import (docs/troubleshoot/data.md)"
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
