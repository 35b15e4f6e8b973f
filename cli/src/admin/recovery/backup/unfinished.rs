//! The marker for a restore that has begun to replace keys and has not finished.
//!
//! It is committed before the first key changes and cleared after the last, so it persists however the
//! subcommand exits. `check` and `status` report it until a restore completes, or an operator accepts the
//! mixed data with `capstan backup accept-partial`.

use super::manifest::Manifest;
use crate::admin::change::{self, Change};
use crate::admin::client::{Client, connect};
use crate::admin::health::{UNKNOWN_BACKUP_TIME_MS, unfinished_restore};
use crate::admin::prompt;
use crate::admin::standby::side::require_writable;
use crate::admin::view::View;
use crate::args::options::{AdminOptions, ConfirmOptions};
use crate::output::{self, Ended};
use crate::time;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::settings::UNFINISHED_RESTORE;

/// Builds the request that sets the `unfinished-restore` marker to `taken_ms`, the time of the backup being
/// restored. 0 clears the marker.
fn request(taken_ms: u64) -> Verb {
    Verb::SetSetting(v1::Setting { name: UNFINISHED_RESTORE.to_owned(), value: taken_ms.to_string() })
}

/// Records in the cluster state that a restore is about to replace keys. Does nothing if the cluster's
/// feature level is too low to store that. Fails if the cluster has become a standby meanwhile.
pub(super) async fn begin(client: &mut Client, manifest: &Manifest) -> Result<(), Ended> {
    let view = View::fetch(client).await?;
    require_writable(&view)?;
    if view.topology.level >= Level::UNFINISHED_MARKS {
        let taken_ms = time::parse(&manifest.taken).map_or(0, |taken| taken.0);
        change::ask(client, None, request(taken_ms.max(UNKNOWN_BACKUP_TIME_MS))).await?;
    }
    Ok(())
}

/// Clears the cluster state's record of an unfinished restore, if there is one.
pub(super) async fn end(client: &mut Client) -> Result<(), Ended> {
    if unfinished_restore(&View::fetch(client).await?).is_some() {
        change::ask(client, None, request(0)).await?;
    }
    Ok(())
}

/// Runs `capstan backup accept-partial`.
pub(super) async fn accept(steps: ConfirmOptions, options: &AdminOptions) -> Result<(), Ended> {
    let mut client = connect(options)?;
    let view = View::fetch(&mut client).await?;
    let Some(found) = unfinished_restore(&view) else {
        let said = "nothing to do: no restore is unfinished";
        match options.json {
            true => output::json(&serde_json::json!({ "done": !steps.dry_run, "said": said })),
            false => output::line(said),
        }
        return Ok(());
    };
    let said = "the partly restored data is accepted as it is".to_owned();
    if steps.dry_run {
        change::print_dry_run(&said, options.json);
        return Ok(());
    }
    prompt::confirm_on(&mut client, &view, steps, &format!("{}. Keep the data as it is?", found.what))
        .await?;
    let change = Change { verb: request(0), request_id: None, description: said, json: options.json };
    change::propose(&mut client, change).await.map(drop)
}
