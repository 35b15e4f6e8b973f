//! `capstan migrations`: lists slot migrations with their progress, or cancels one.

use crate::admin::change::{Change, print_dry_run, propose};
use crate::admin::client::connect;
use crate::admin::migration::MigrationProgress;
use crate::admin::view::View;
use crate::admin::{names, stale};
use crate::args::scaling::MigrationsArgs;
use crate::output::{self, Ended};
use capstan_proto::ids::AttemptId;
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1::verb::Verb;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(args: MigrationsArgs) -> Result<Ended, Ended> {
    if let Some(text) = &args.cancel {
        let mut client = connect(&args.options)?;
        let view = View::fetch(&mut client).await?;
        let id = named(&view, text).map_err(Ended::refused)?;
        let said = format!("migration {text} is cancelled: its slots stay on the source");
        if args.step.dry_run {
            return Ok(print_dry_run(&said, args.options.json));
        }
        let verb = Verb::CancelMigration((&id).into());
        return propose(
            &mut client,
            Change { verb, request_id: None, description: said, json: args.options.json },
        )
        .await;
    }
    let mut client = stale::connect(&args.options)?;
    loop {
        let view = stale::view(&mut client).await?;
        let seen: Vec<MigrationProgress> =
            view.topology.migrations.values().map(|it| MigrationProgress::of(&view, it)).collect();
        show(&seen, view.stale, args.options.json);
        if !args.watch || seen.is_empty() {
            return Ok(Ended::Success);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Resolves `SHARD.ATTEMPT` to a migration in progress.
fn named(view: &View, text: &str) -> Result<MigrationId, String> {
    let bad = || format!("'{text}' is not a SHARD.ATTEMPT: see the first column of `capstan migrations`");
    let (shard, attempt) = text.split_once('.').ok_or_else(bad)?;
    let attempt = AttemptId(attempt.parse().map_err(|_| bad())?);
    let id = MigrationId { source: names::shard(view, shard)?, attempt };
    match view.topology.migrations.contains_key(&id) {
        true => Ok(id),
        false => Err(format!("no migration {text} is in progress: see `capstan migrations`")),
    }
}

fn show(seen: &[MigrationProgress], stale: Option<stale::Stale>, json: bool) {
    if json {
        stale::json_rows(seen, stale);
    } else if seen.is_empty() {
        output::line("no migration is in progress");
    } else {
        output::table(
            &["MIGRATION", "FROM", "TO", "SLOTS", "PROGRESS"],
            seen.iter().map(MigrationProgress::row),
        );
    }
}
