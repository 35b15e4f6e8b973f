//! Writes the cluster state's record of backups, which `check` and the metrics read
//! (`capstan_proto::backups`). A backup succeeds without it.

use crate::admin::change::{self, Change};
use crate::admin::client::{Client, connect};
use crate::admin::view::View;
use crate::args::options::{AdminOptions, DryRunOptions};
use crate::logging;
use crate::output::{self, Ended};
use capstan_proto::backups::{BACKUP_INTERVAL, LAST_BACKUP};
use capstan_proto::env::UnixMs;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use std::time::Duration;

fn request(name: &str, value: u64) -> Verb {
    Verb::SetSetting(v1::Setting { name: name.to_owned(), value: value.to_string() })
}

/// Records that a backup with keys was taken at `taken`.
pub(super) async fn backup(client: &mut Client, taken: UnixMs) {
    store_or_warn(client, LAST_BACKUP, taken.0, "the time of the backup").await;
}

/// Records that a backup is expected at every `interval`.
pub(super) async fn schedule(client: &mut Client, interval: Duration) {
    let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
    store_or_warn(client, BACKUP_INTERVAL, interval_ms, "the schedule").await;
}

async fn store_or_warn(client: &mut Client, name: &str, value: u64, what: &str) {
    let stored = async {
        let topology = View::fetch(client).await?.topology;
        if topology.level >= Level::BACKUP_RECORDS && topology.setting_number(name) != value {
            change::ask(client, None, request(name, value)).await?;
        }
        Ok::<(), Ended>(())
    };
    if let Err(ended) = stored.await {
        logging::error(&format!("warning: {what} was not recorded for `capstan check`: {}", ended.why()));
    }
}

/// Runs `capstan backup unschedule`.
pub(super) async fn unschedule(step: DryRunOptions, options: &AdminOptions) -> Result<(), Ended> {
    let mut client = connect(options)?;
    let said = "scheduled backups are no longer expected".to_owned();
    if View::fetch(&mut client).await?.topology.backups().interval_ms.is_none() {
        let said = "nothing to do: no scheduled backups are expected";
        match options.json {
            true => output::json(&serde_json::json!({ "done": !step.dry_run, "said": said })),
            false => output::line(said),
        }
    } else if step.dry_run {
        change::print_dry_run(&said, options.json);
    } else {
        let verb = request(BACKUP_INTERVAL, 0);
        change::propose(
            &mut client,
            Change { verb, request_id: None, description: said, json: options.json },
        )
        .await?;
    }
    Ok(())
}
