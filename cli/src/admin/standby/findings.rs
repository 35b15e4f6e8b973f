//! The findings about the pair, and its lag, for `capstan check`, `status`, `top` and the console.

use super::ask;
use super::report::{Report, lag_text};
use super::side::{OtherCluster, Side};
use super::stop::STOPPED_ADVICE;
use crate::admin::client::Client;
use crate::admin::finding::{Finding, Kind, Severity, Subject};
use crate::admin::view::View;
use crate::output::counted;
use capstan_proto::pairing::{PairGeneration, PairRole};
use capstan_proto::rpc::v1;

/// A standby that lags by more than this is reported.
const LAG_MS_MAX: u64 = 30_000;
const LINK_ADVICE: &str = "check the other cluster, the network, and the `standby-*` settings";
const MEMORY_ADVICE: &str = "raise the standby's limit with `capstan settings set maxmemory BYTES`";

/// What the primaries have said about the pair. It describes only the generation and role in which they were asked.
#[derive(Debug, Clone, Default)]
pub(in crate::admin) struct Observation {
    asked_in: Option<(PairGeneration, PairRole)>,
    lag_ms: Option<u64>,
    other: Option<OtherCluster>,
    findings: Vec<Finding>,
}

impl Observation {
    /// Asks the primaries. It asks nothing if the cluster is unpaired.
    pub(in crate::admin) async fn fetch(client: &mut Client, view: &View, group: &v1::MembersReply) -> Self {
        if view.topology.pairing.is_none() {
            return Self::default();
        }
        Self::of(view, &ask::report(&client.inspector_of(group), view).await)
    }

    fn of(view: &View, report: &Report) -> Self {
        Self {
            asked_in: generation_and_role(view),
            lag_ms: report.lag_ms,
            other: report.other,
            findings: findings(view, report),
        }
    }

    fn describes(&self, view: &View) -> bool {
        self.asked_in == generation_and_role(view)
    }

    /// Returns the findings of this severity that apply to `view`.
    pub(in crate::admin) fn findings(&self, view: &View, severity: Severity) -> Vec<Finding> {
        let applies = |found: &&Finding| self.describes(view) && found.kind.severity() == severity;
        self.findings.iter().filter(applies).cloned().collect()
    }

    /// Describes the role and the lag in one line. Returns `None` if the cluster is unpaired.
    pub(in crate::admin) fn line(&self, view: &View) -> Option<String> {
        let side = Side::of(view)?;
        let lag = lag_text(self.lag_ms.filter(|_| self.describes(view)));
        let is_fenced = side.role == Some(PairRole::Fenced);
        let other = self.other.filter(|_| self.describes(view));
        let role = side.line_with(other);
        Some(if is_fenced || other.is_some() { role } else { format!("{role}; lag {lag}") })
    }
}

fn generation_and_role(view: &View) -> Option<(PairGeneration, PairRole)> {
    view.topology.pairing.as_ref().map(|pairing| (pairing.generation, pairing.role))
}

fn findings(view: &View, report: &Report) -> Vec<Finding> {
    let about_cluster = |kind, what: String| Finding::new(kind, Subject::Cluster, what);
    let is_standby = report.side.role == Some(PairRole::Standby);
    if report.side.role == Some(PairRole::Fenced) {
        let what = "writes are refused, and reads are outdated: the other cluster of the pair was promoted";
        let advice = "send clients to the other cluster; `capstan standby follow HOST:PORT` makes this one its standby";
        return vec![about_cluster(Kind::ClusterFenced, what.to_owned()).advise(advice)];
    }
    // A loss or a switchover takes the links down, so they are not reported separately.
    if let Some(stop) = report.stop {
        return vec![about_cluster(Kind::StandbyStopped, stop.sentence().to_owned()).advise(STOPPED_ADVICE)];
    }
    if report.side.is_switching_over {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for link in &report.links {
        let kind = if is_standby && !link.is_up { Kind::StandbyLinkDown } else { Kind::StandbyTrouble };
        let found = link.problem().map(|what| Finding::new(kind, Subject::node(view, link.id), what));
        let advice = if link.trouble.contains("maxmemory") { MEMORY_ADVICE } else { LINK_ADVICE };
        findings.extend(found.map(|found| found.advise(advice)));
    }
    for &id in &report.primaries_without_link {
        let what = format!("node {} has no link to the source", view.address(id));
        findings.push(Finding::new(Kind::StandbyLinkDown, Subject::node(view, id), what).advise(LINK_ADVICE));
    }
    for trouble in &report.trouble {
        let what = format!("the standby may fall behind: {}", trouble.sentence());
        findings.push(Finding::new(Kind::StandbyTrouble, Subject::node(view, trouble.id), what));
    }
    if let Some(what) = report.absence() {
        let advice = "run `capstan standby` on the standby; if that is gone for good, run `capstan standby detach` here";
        findings.push(
            about_cluster(Kind::StandbyAbsent, what)
                .advise(report.other.map_or(advice, OtherCluster::advice)),
        );
    }
    if report.side.uncopied_slots > 0 {
        let slots = counted(report.side.uncopied_slots.into(), "slot");
        let what = format!("some keys answer LOADING: the standby has no copy of {slots} yet");
        findings.push(
            about_cluster(Kind::StandbyCopying, what).advise("wait; `capstan standby` shows the progress. If there is none, run `capstan check` on the source: an open slot is not copied"),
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
    use crate::admin::live::tests::{healthy, picture};
    use crate::admin::live::{Health, MetaReplies, Picture};
    use crate::admin::standby::fixtures::{following, own, paired, peer, range, report, theirs};

    /// Returns the picture of a healthy cluster in `role`, whose primary gave `answer` in the role `asked_in`.
    fn live(role: PairRole, asked_in: PairRole, answer: v1::StandbyAnswer) -> Picture {
        let (mut replies, before) = (healthy(), paired(asked_in));
        replies.view.topology.pairing = paired(role).topology.pairing;
        picture(MetaReplies { pair: Observation::of(&before, &report(&before, answer)), ..replies })
    }

    #[test]
    fn live_picture_has_the_role_the_lag_and_the_findings() {
        assert_eq!(picture(healthy()).pair, None);
        let well = live(PairRole::Standby, PairRole::Standby, following(5));
        let line = format!("standby: follows east:7000, and refuses writes; lag {}", lag_text(Some(5)));
        assert_eq!((well.pair, well.verdict.0), (Some(line), Health::Good));
        let mut answer = following(5);
        answer.links[0].is_up = false;
        let cut_off = live(PairRole::Standby, PairRole::Standby, answer);
        assert_eq!((cut_off.findings[0].0, cut_off.findings[0].1.kind), (Health::Bad, Kind::StandbyLinkDown));
    }

    #[test]
    fn answers_from_before_a_change_of_role_are_not_shown() {
        let promoted = live(PairRole::Active, PairRole::Standby, following(LAG_MS_MAX + 1));
        assert!(promoted.findings.is_empty());
        assert!(
            promoted.pair.is_some_and(|line| line.starts_with("source") && line.ends_with("lag unknown"))
        );
    }

    #[test]
    fn verdict_names_the_errors_that_clients_get() {
        let fenced = live(PairRole::Fenced, PairRole::Fenced, following(5));
        assert!(fenced.verdict.0 == Health::Bad && fenced.verdict.1.contains("READONLY"));
        let mut replies = healthy();
        replies.view.topology.pairing = paired(PairRole::Standby).topology.pairing;
        own(&mut replies.view).uncopied = vec![range(0, 9)];
        assert_eq!(
            picture(replies).verdict.1,
            "10 of 16,384 slots are not copied from the source yet (LOADING)."
        );
    }

    fn kinds(view: &View, answer: v1::StandbyAnswer) -> Vec<Kind> {
        findings(view, &report(view, answer)).into_iter().map(|found| found.kind).collect()
    }

    #[test]
    fn standby_reports_its_links_its_lag_and_its_copy() {
        let mut view = paired(PairRole::Standby);
        assert!(kinds(&view, following(LAG_MS_MAX)).is_empty());
        assert_eq!(kinds(&view, following(LAG_MS_MAX + 1)), [Kind::StandbyLag]);
        assert_eq!(kinds(&view, v1::StandbyAnswer::default()), [Kind::StandbyLinkDown]);
        assert_eq!(kinds(&view, v1::StandbyAnswer { slots: Vec::new(), ..following(5) }), [Kind::StandbyLag]);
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

    #[test]
    fn promoted_cluster_says_whether_the_old_source_is_fenced() {
        let mut view = paired(PairRole::Active);
        own(&mut view).generation.number = 2;
        let line = |role, generation| {
            let peer_pairing = Some(v1::Pairing::from(&*theirs(&mut peer(role, generation))));
            let answer = v1::StandbyAnswer { peer_pairing, ..Default::default() };
            Observation::of(&view, &report(&view, answer)).line(&view).expect("paired")
        };
        assert!(line(PairRole::Active, 1).ends_with("has not been reached"));
        assert!(line(PairRole::Fenced, 2).ends_with("is fenced"));
        assert!(line(PairRole::Standby, 2).contains("has a standby"));
    }
}
