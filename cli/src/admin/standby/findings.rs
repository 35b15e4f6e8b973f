//! The findings of `capstan check` about the pair.

use super::ask;
use super::report::{Report, STOPPED, STOPPED_ADVICE, lag_text};
use crate::admin::client::Client;
use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::view::View;
use crate::output::counted;
use capstan_proto::pairing::PairRole;
use capstan_proto::rpc::v1;

/// A standby that lags by more than this is reported.
const LAG_MS_MAX: u64 = 30_000;
const LINK_ADVICE: &str = "check the other cluster, the network, and the `standby-*` settings";

/// Asks the primaries, and returns the errors and warnings. It asks nothing if the cluster is unpaired.
pub(in crate::admin) async fn fetch(
    client: &mut Client,
    view: &View,
    group: &v1::MembersReply,
) -> Vec<Finding> {
    if view.topology.pairing.is_none() {
        return Vec::new();
    }
    findings(view, &ask::report(&client.inspector_of(group), view).await)
}

fn findings(view: &View, report: &Report) -> Vec<Finding> {
    let about_cluster = |kind, what: String| Finding::new(kind, Subject::Cluster, what);
    let is_standby = report.side.role == Some(PairRole::Standby);
    if report.side.role == Some(PairRole::Fenced) {
        let what = "writes are refused, and reads are outdated: the other cluster of the pair was promoted";
        let advice = "send clients to the other cluster; `capstan standby follow HOST:PORT` makes this one its standby";
        return vec![about_cluster(Kind::ClusterFenced, what.to_owned()).advise(advice)];
    }
    // The links are down as a consequence of either.
    if report.source_has_lost_data {
        return vec![about_cluster(Kind::StandbyStopped, STOPPED.to_owned()).advise(STOPPED_ADVICE)];
    }
    if report.side.is_switching_over {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for link in &report.links {
        let kind = if is_standby && !link.is_up { Kind::StandbyLinkDown } else { Kind::StandbyTrouble };
        let found = link.problem().map(|what| Finding::new(kind, Subject::node(view, link.id), what));
        findings.extend(found.map(|found| found.advise(LINK_ADVICE)));
    }
    for trouble in &report.trouble {
        let what = format!("the standby may fall behind: {}", trouble.sentence());
        findings.push(Finding::new(Kind::StandbyTrouble, Subject::node(view, trouble.id), what));
    }
    if let Some(what) = report.absence() {
        let advice = "run `capstan standby` on the standby; if that is gone for good, run `capstan standby detach` here";
        findings.push(about_cluster(Kind::StandbyAbsent, what).advise(advice));
    }
    if report.side.uncopied_slots > 0 {
        let slots = counted(report.side.uncopied_slots.into(), "slot");
        let what = format!("some keys answer LOADING: the standby has no copy of {slots} yet");
        findings.push(
            about_cluster(Kind::StandbyCopying, what).advise("wait; `capstan standby` shows the progress"),
        );
    } else if report.lag_ms.map_or(is_standby && findings.is_empty(), |lag_ms| lag_ms > LAG_MS_MAX) {
        let what =
            format!("a promotion may lose many writes: the standby's lag is {}", lag_text(report.lag_ms));
        findings.push(
            about_cluster(Kind::StandbyLag, what).advise("`capstan standby` shows the lag of each link"),
        );
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::standby::fixtures::{following, own, paired, peer, range, report, theirs};

    fn kinds(view: &View, answer: v1::StandbyAnswer) -> Vec<Kind> {
        findings(view, &report(view, answer)).into_iter().map(|found| found.kind).collect()
    }

    #[test]
    fn standby_reports_its_links_its_lag_and_its_copy() {
        let mut view = paired(PairRole::Standby);
        assert!(kinds(&view, following(LAG_MS_MAX)).is_empty());
        assert_eq!(kinds(&view, following(LAG_MS_MAX + 1)), [Kind::StandbyLag]);
        assert_eq!(kinds(&view, v1::StandbyAnswer::default()), [Kind::StandbyLag]);
        let mut answer = following(5);
        answer.links[0].trouble = "out of memory".to_owned();
        assert_eq!(kinds(&view, answer.clone()), [Kind::StandbyTrouble]);
        answer.links[0].is_up = false;
        assert_eq!(kinds(&view, answer), [Kind::StandbyLinkDown]);
        own(&mut view).uncopied = vec![range(0, 9)];
        assert_eq!(kinds(&view, following(5)), [Kind::StandbyCopying]);
    }

    #[test]
    fn source_reports_a_missing_link_and_a_fence() {
        assert!(kinds(&paired(PairRole::Active), following(5)).is_empty());
        assert_eq!(kinds(&paired(PairRole::Active), v1::StandbyAnswer::default()), [Kind::StandbyAbsent]);
        assert_eq!(kinds(&paired(PairRole::Fenced), v1::StandbyAnswer::default()), [Kind::ClusterFenced]);
    }

    #[test]
    fn loss_at_the_source_is_reported_on_both_sides_until_it_is_accepted() {
        let hearing = |theirs: v1::Pairing| v1::StandbyAnswer { peer_pairing: Some(theirs), ..following(5) };
        let (mut standby, mut source) = (paired(PairRole::Standby), peer(PairRole::Active, 1));
        theirs(&mut source).losses = 1;
        let answer = hearing(v1::Pairing::from(&*theirs(&mut source)));
        assert_eq!(kinds(&standby, answer.clone()), [Kind::StandbyStopped]);
        let mut active = paired(PairRole::Active);
        own(&mut active).losses = 1;
        assert_eq!(kinds(&active, hearing(v1::Pairing::from(&*own(&mut standby)))), [Kind::StandbyStopped]);
        own(&mut standby).accepted_losses = 1;
        assert!(kinds(&standby, answer).is_empty());
    }
}
