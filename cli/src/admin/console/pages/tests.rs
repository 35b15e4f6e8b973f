//! Tests that hold for all pages.

use super::*;
use crate::admin::console::page_url::{HistoryQuery, ListQuery, SearchQuery, StripQuery};
use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD, free, node};
use crate::admin::live::MetaReplies;
use crate::admin::live::nodes::tests::{plain_group, pods};
use crate::admin::live::tests::{healthy, picture};
use capstan_proto::access::Role;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use capstan_proto::topology::Row;
use std::collections::BTreeMap;
use std::sync::Arc;

const HOSTILE: &str = "<img src=x>\"\x1b[2J\r\u{202e}";

/// Renders every page of a cluster in which each text from outside is [`HOSTILE`].
fn hostile_pages(role: Role) -> Vec<String> {
    let (mut answers, text) = (healthy(), || HOSTILE.to_owned());
    let row = node(&mut answers.view, PRIMARY);
    (row.addresses.ip, row.addresses.hostname, row.software) = (text(), text() + "2", text());
    answers.view.reports.entry(PRIMARY).or_default().refused_why = text();
    answers.view.reports.entry(PRIMARY).or_default().lease_left_ms = 0;
    (answers.group.members[0].address, answers.group.members[0].software) = (text(), text());
    let event = v1::HistoryEvent {
        what: format!("promoted node {PRIMARY} to primary of shard 1 in epoch 1, {HOSTILE}"),
        subject: format!("shard {SHARD} node {PRIMARY}"),
        who: text(),
        why: text(),
        evidence: text(),
        ..Default::default()
    };
    let what = format!("node {PRIMARY} founded shard 1 {HOSTILE}");
    answers.events = vec![v1::HistoryEvent { what, ..event.clone() }, event].into();
    let slow = vec![v1::SlowCommand { args: vec![text().into()], client: text(), ..Default::default() }];
    all_pages(answers, v1::NodeUsage { slow, ..Default::default() }, role, HOSTILE)
}

fn text_of(page: Page) -> String {
    page.sections.into_iter().map(Html::into_string).collect()
}

/// Returns `answers` with the promotion of the primary as their only event.
fn with_promotion(answers: MetaReplies) -> MetaReplies {
    let what = format!("promoted node {PRIMARY} to primary of shard 1 in epoch 1");
    let event =
        v1::HistoryEvent { what, subject: format!("shard {SHARD} node {PRIMARY}"), ..Default::default() };
    MetaReplies { events: vec![event].into(), ..answers }
}

/// Renders every page. `report` is the detailed report of the primary, and `sought` the text of the search.
fn all_pages(answers: MetaReplies, report: v1::NodeUsage, role: Role, sought: &str) -> Vec<String> {
    let reports = BTreeMap::from([(PRIMARY, report)]);
    let (past, picture) = (answers.view.clone(), picture(answers));
    let context = Context { picture: &picture, user: &User { identity: None, role, has_session: true } };
    let pages = [
        overview::page(context, StripQuery::default(), &[], &[]),
        lists::shards(context, &ListQuery::default()),
        lists::nodes(context, &ListQuery::default()),
        details::shard(context, 1, &reports),
        details::node(context, PRIMARY, &reports),
        history::list(context, &HistoryQuery::default()),
        history::event(context, 0, Ok(past)),
        search::page(context, &SearchQuery { q: Some(sought.to_owned()), key: None }),
    ];
    pages.map(text_of).into()
}

#[test]
fn markup_and_control_characters_stay_text_on_every_page() {
    for page in hostile_pages(Role::Operator) {
        assert!(page.contains("&lt;img src=x&gt;&quot;\\u{1b}[2J\\r\\u{202e}"), "{page}");
        assert!(!page.contains("<img") && !page.contains(['\x1b', '\r', '\u{202e}']), "{page}");
    }
}

#[test]
fn only_operators_are_offered_actions() {
    let offers = |role| hostile_pages(role).iter().filter(|page| page.contains("/actions")).count();
    assert_eq!([Role::Viewer, Role::Operator].map(offers), [0, 4]);
}

#[test]
fn every_page_names_a_pod_by_its_name() {
    for page in all_pages(with_promotion(pods()), v1::NodeUsage::default(), Role::Operator, "shop-data-0") {
        assert!(
            page.contains("shop-data-0") && !page.contains("node 10.42.") && !page.contains(">10.42."),
            "{page}"
        );
    }
}

#[test]
fn memory_is_shown_against_its_limit_only_if_there_is_one() {
    let pages_with_gauge = |memory_max_bytes| {
        let current = Some(v1::UsageSample { memory_bytes: 983 << 10, ..Default::default() });
        let report = v1::NodeUsage { current, memory_max_bytes, ..Default::default() };
        let answers = MetaReplies { usage: Arc::new([(PRIMARY, report.clone())].into()), ..healthy() };
        let pages = all_pages(answers, report, Role::Viewer, "key");
        pages.iter().filter(|page| page.contains("class=\"gauge\"") && page.contains("196%")).count()
    };
    assert_eq!([500 << 10, 0].map(pages_with_gauge), [5, 0]);
}

#[test]
fn plain_group_is_shown_with_its_sentinels_and_without_slots() {
    let mut pages = all_pages(with_promotion(plain_group()), v1::NodeUsage::default(), Role::Operator, "key");
    // The page of the group takes the place of the list of shards.
    pages.remove(1);
    for text in ["Plain group", "mymaster", "shop-data-1.shop-data.default.svc:26379", "Fail over"] {
        assert!(pages[0].contains(text), "{text}");
    }
    for page in pages.iter().map(|page| page.to_lowercase()) {
        // The verdict is not this module's.
        let page = page.replace("every slot is served", "");
        assert!(!page.contains("slot") && !page.contains("rebalance"), "{page}");
    }
}

#[test]
fn index_card_shows_size_and_progress_and_escapes_names() {
    let mut answers = healthy();
    assert_eq!(indexes::card(&picture(answers.clone())).into_string(), "");
    let row = capstan_proto::search_index::IndexRow { name: "<b>".into(), ..Default::default() };
    let indexes = vec![v1::IndexUsage {
        name: row.name.clone(),
        keys: 950,
        bytes: 700,
        indexed_percent: 40,
        failures: 90,
    }];
    answers.view.topology.search_indexes.put(row.into());
    answers.usage = Arc::new([(PRIMARY, v1::NodeUsage { indexes, ..Default::default() })].into());
    let card = indexes::card(&picture(answers)).into_string();
    assert!([">&lt;b&gt;<", ">950<", ">700 B<", ">40%<"].iter().all(|cell| card.contains(cell)), "{card}");
    assert!(card.contains("href=\"/index?name=%3Cb%3E\">90</a>"), "{card}");
}

#[test]
fn overview_of_a_thousand_nodes_begins_with_the_backup_the_troubled_nodes_and_the_events() {
    let mut answers = healthy();
    node(&mut answers.view, REPLICA).dead = true;
    for port in 1000_u16..2000 {
        let mut id = NodeId([0; 20]);
        id.0[..2].copy_from_slice(&port.to_be_bytes());
        answers.view.topology.set(Row::Node(free(id, "127.0.0.2", port)));
        answers.view.reports.insert(id, Default::default());
    }
    let (picture, user) = (picture(answers), User { identity: None, role: Role::Viewer, has_session: true });
    let samples = [crate::admin::console::trend::AgedSample { age_ms: 0, sample: Default::default() }];
    let context = Context { picture: &picture, user: &user };
    let page = text_of(overview::page(context, StripQuery::default(), &samples, &[]));
    let places = ["none recorded", "<h2>Nodes<", "<h2>Latest events<", "class=\"charts\""]
        .map(|text| page.find(text).expect(text));
    assert!(places.is_sorted(), "{places:?}");
    let rows = Vec::from_iter(page[places[1]..places[2]].split("<tr><td>").skip(1));
    assert!(rows.len() == 9 && rows[0].contains("127.0.0.1:7002"), "{rows:?}");
}

#[test]
fn memory_well_above_its_limit_has_the_symbol_of_a_problem() {
    let is_alarming = |percent| parts::gauge(percent).into_string().contains("symbol bad");
    assert_eq!([60, 101, 145].map(is_alarming), [false, false, true]);
}
