//! `capstan standby promote`: makes a standby or a fenced cluster the source, without the other cluster.

use super::concerns::Concerns;
use super::report::Report;
use super::{UNPAIRED, ask, commit, print_nothing_to_do, side};
use crate::admin::client::Client;
use crate::admin::prompt;
use crate::admin::view::View;
use crate::args::standby::{PromoteArgs, StandbyArgs};
use crate::output::{self, Ended};
use crate::progress::StatusLines;
use capstan_proto::pairing::{PairRole, Pairing};
use capstan_proto::rpc::v1::pairing_change::Change;
use std::time::Duration;

/// How long to wait for the source, and for this cluster's replicas. A node that is gone must not delay the promotion much.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(2);
const NEEDS_FORCE: &str = "nothing was changed: a promotion loses the writes that have not reached this cluster, \
    and cannot stop a source that it cannot reach. If the source runs, use `capstan standby switchover`, which \
    loses nothing. If it is gone, cut off its clients, and add --force";
const STATEMENT: &str = "The old source accepts writes until it hears of the promotion, and those writes will \
    be missing here. Are all its clients cut off?";

pub(super) async fn run(mut client: Client, flags: &PromoteArgs, args: &StandbyArgs) -> Result<Ended, Ended> {
    let (steps, json) = (args.confirm_options(), args.options.json);
    let view = View::fetch(&mut client).await?;
    let own = view.topology.pairing.as_deref().ok_or_else(|| Ended::refused(UNPAIRED))?;
    // In a later generation, this may be a repeat of a promotion that has succeeded.
    if own.role == PairRole::Active && own.generation.number > 1 {
        return Ok(print_nothing_to_do("this cluster is already the source", json));
    }
    check(own, flags).map_err(Ended::refused)?;
    let inspector = client.inspector().await?;
    let called = tokio::time::timeout(SOURCE_TIMEOUT, ask::call(&inspector, &view, "", None)).await;
    let is_source_reachable = matches!(called, Ok(Ok(Ok(peer)))
        if peer.side_of(own).is_some_and(|theirs| theirs.role.is_source()));
    let mut report = ask::report(&inspector, &view).await;
    if !json && !report.ranges.is_empty() {
        report.print_ranges();
    }
    let mut lines = StatusLines::new(json);
    lines.print(&format!("the promotion loses {}", loss(&report)));
    if is_source_reachable && own.role == PairRole::Standby && report.stop.is_none() {
        lines.print("warning: the source is reachable. A switchover loses nothing: see whether `capstan standby switchover --dry-run` allows one");
    }
    let Concerns { refusals, warnings } = ask::own_concerns(&inspector, &view, SOURCE_TIMEOUT).await;
    refusals.iter().chain(&warnings).for_each(|concern| lines.warn(concern));
    if !steps.dry_run && !steps.yes {
        prompt::confirm(steps, STATEMENT).await?;
        // A failover may have lost a copy while the question was open.
        let view = View::fetch(&mut client).await?;
        view.topology.pairing.iter().try_for_each(|own| check(own, flags)).map_err(Ended::refused)?;
        report = ask::report(&inspector, &view).await;
    }
    if !steps.dry_run {
        super::unfinished::inherit_restore_marker(&mut client, &view, SOURCE_TIMEOUT).await?;
        commit(&mut client, Some(own.generation), Change::Promote(true)).await?;
    }
    let generation = own.generation.number.saturating_add(1);
    let said =
        format!("this cluster is the source in generation {generation}, and has lost {}", loss(&report));
    if json {
        output::json(&serde_json::json!({
            "done": !steps.dry_run,
            "said": said,
            "generation": generation,
            "is_source_reachable": is_source_reachable,
            "lag_ms": report.lag_ms,
            "complete_before_ms": report.complete_before_ms,
            "complete_before": report.complete_before_ms.map(output::time),
            "uncopied_slots": report.side.uncopied_slots,
            "ranges": report.ranges,
        }));
    } else if steps.dry_run {
        output::line(prompt::DRY_RUN_END);
    } else {
        output::line(format!("{said}. When the old source returns, run `capstan standby follow` there"));
    }
    Ok(Ended::Success)
}

/// Fails unless `flags` consent to everything that a promotion of this cluster loses.
fn check(own: &Pairing, flags: &PromoteArgs) -> Result<(), String> {
    if own.role.is_source() {
        return Err(
            "nothing was changed: this cluster is the source; run the command on the standby".to_owned()
        );
    }
    if !flags.force {
        return Err(NEEDS_FORCE.to_owned());
    }
    match side::uncopied_slots(own) {
        slots @ 1.. if !flags.allow_missing_slots => Err(format!(
            "nothing was changed: {slots} of the slots have no copy, and would be empty or have outdated keys. To \
             accept that, add --allow-missing-slots"
        )),
        _ => Ok(()),
    }
}

fn loss(report: &Report) -> String {
    if report.side.role == Some(PairRole::Fenced) {
        return "every write that the other cluster has accepted since its own promotion".to_owned();
    }
    report.loss()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::standby::fixtures::{own, paired, range};

    #[test]
    fn each_kind_of_loss_needs_its_own_consent() {
        let flags = |force, allow_missing_slots| PromoteArgs { force, allow_missing_slots };
        let mut pairing = own(&mut paired(PairRole::Standby)).clone();
        assert!(check(&pairing, &flags(false, false)).is_err_and(|why| why.contains("--force")));
        assert_eq!(check(&pairing, &flags(true, false)), Ok(()));
        pairing.uncopied = vec![range(0, 9)];
        assert!(check(&pairing, &flags(true, false)).is_err_and(|why| why.contains("10 of the slots")));
        assert_eq!(check(&pairing, &flags(true, true)), Ok(()));
        for role in [PairRole::Active, PairRole::Demoting] {
            pairing.role = role;
            assert!(check(&pairing, &flags(true, true)).is_err_and(|why| why.contains("on the standby")));
        }
    }
}
