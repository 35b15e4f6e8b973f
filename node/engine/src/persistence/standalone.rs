//! Checks whether a standalone server may serve the data in a directory.

use crate::log::wal::dir::WalDir;
use capstan_proto::env::Env;
use std::path::Path;

/// Returns `true` if `dir` is known not to hold a shard's WAL. Blocking.
pub fn has_no_shard_wal(env: &Env, dir: &Path) -> bool {
    let Some(wal_dir) = env.disk.files().map(|files| WalDir::within(files, dir)) else { return false };
    let manifest = wal_dir.list().and_then(|listing| wal_dir.manifest(&listing));
    manifest.is_ok_and(|manifest| manifest.is_none_or(|manifest| manifest.shard.is_none()))
}
