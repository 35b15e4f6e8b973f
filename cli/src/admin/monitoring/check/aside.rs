//! The findings of `capstan check` about data that nodes have set aside (rule `set-aside-only-copy`). It does
//! no I/O.

use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::view::View;
use crate::output;
use capstan_node::persistence::aside::entries::Reason;
use capstan_proto::rpc::v1;

/// Returns each node that reports set-aside data, with its report.
fn reports(view: &View) -> impl Iterator<Item = (Subject, &v1::SetAside)> {
    view.topology
        .nodes
        .keys()
        .filter_map(|id| Some((Subject::node(view, *id), view.reports.get(id)?.set_aside.as_ref()?)))
}

/// Returns an error for each node that cannot set its keys aside, and waits for an operator.
pub(super) fn errors(view: &View) -> Vec<Finding> {
    reports(view).filter_map(|(at, aside)| blocked(&at, aside)).collect()
}

/// Returns warnings for the set-aside entries of all nodes.
pub(super) fn warnings(view: &View) -> Vec<Finding> {
    reports(view).flat_map(|(at, aside)| entries(&at, aside)).collect()
}

fn blocked(at: &Subject, aside: &v1::SetAside) -> Option<Finding> {
    let what = format!("node {at} waits for an operator: {}", aside.blocked);
    let advice = format!(
        "free space on its host (`capstan aside list {}`), or send it `CONFIG SET set-aside-limit BYTES`; \
         `CONFIG SET set-aside no` lets it erase these keys",
        capstan_proto::shell::word(&aside.directory)
    );
    (!aside.blocked.is_empty()).then(|| Finding::new(Kind::SetAsideBlocked, at.clone(), what).advise(advice))
}

fn entries(at: &Subject, aside: &v1::SetAside) -> Vec<Finding> {
    let (dir, mut findings, mut kind) =
        (capstan_proto::shell::word(&aside.directory), Vec::new(), Kind::SetAsideTail);
    for v1::AsideEntry { name, bytes, why, .. } in &aside.entries {
        let export = format!("on its host: `capstan aside export {dir} {name} FILE`");
        let advice;
        (kind, advice) = match Reason::of(name) == Some(Reason::Tail) {
            true => (Kind::SetAsideTail, format!("it is deleted after set-aside-tail-age; {export}")),
            false => (Kind::SetAside, format!("{export}, or `capstan aside delete {dir} {name}`")),
        };
        let what = format!("node {at} has set aside {why}: {name}, {}", output::bytes(*bytes));
        findings.push(Finding::new(kind, at.clone(), what).advise(advice));
    }
    // A node lists only some of its entries, with tails last. If the last listed entry is a tail, the
    // unlisted ones are tails too, so its `kind` is reused for the finding about them.
    if aside.count as usize > aside.entries.len() {
        let what =
            format!("node {at} has set aside {} entries in all, {}", aside.count, output::bytes(aside.bytes));
        findings.push(
            Finding::new(kind, at.clone(), what).advise(format!("on its host: `capstan aside list {dir}`")),
        );
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_warnings_and_only_a_blocked_node_is_an_error() {
        let entry = |name: &str| v1::AsideEntry { name: name.into(), bytes: 5, ..v1::AsideEntry::default() };
        let told = vec![entry("7-left-000000ab.rdb"), entry("7-tail-000000ab.rdb")];
        let mut aside =
            v1::SetAside { entries: told, count: 3, directory: "/n".into(), ..v1::SetAside::default() };
        let node = Subject::Node { id: crate::admin::fixtures::PRIMARY, address: "a:1".to_owned() };
        let found = entries(&node, &aside);
        assert_eq!(
            Vec::from_iter(found.iter().map(|found| found.kind)),
            [Kind::SetAside, Kind::SetAsideTail, Kind::SetAsideTail]
        );
        assert!(found[0].advice.contains("capstan aside delete /n 7-left-000000ab.rdb"), "{found:?}");
        assert!(blocked(&node, &aside).is_none());
        aside.blocked = "no room".into();
        assert!(blocked(&node, &aside).is_some_and(|found| found.what.contains("no room")));
    }
}
