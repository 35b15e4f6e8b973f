//! Tests of what the pages of keys, commands and settings show, and to whom.

use super::*;
use crate::admin::console::measurements::{Finished, Status};
use crate::admin::console::page_url::{SettingsQuery, SlowLogQuery};
use crate::admin::console::session::User;
use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::fixtures::{PRIMARY, REPLICA};
use crate::admin::inspect::big_keys::{BigKey, BigKeys, Group, MissedSlots, Options, Progress};
use crate::admin::inspect::commands::{Commands, SlowCommand};
use crate::admin::inspect::hot_keys::{HotKey, HotKeys, KeyOnNode};
use crate::admin::inspect::text::escaped;
use crate::admin::live::tests::{healthy, picture};
use crate::admin::maintenance::settings::survey::{self, Setting, Survey};
use crate::admin::stale::Stale;
use crate::args::monitoring::HotKeyOrder;
use capstan_proto::access::Role;
use capstan_proto::rpc::v1;
use std::sync::Arc;

const HOSTILE: &[u8] = b"<script>private\x1b[2J\r\xe2\x80\xae\xff";
const HOSTILE_SHOWN: &str = r"&lt;script&gt;private\x1b[2J\x0d\xe2\x80\xae\xff";

fn key(name: &[u8]) -> KeyName {
    KeyName { key: escaped(name), key_length: name.len() as u64, shortened: false, database: 0, slot: 7 }
}

fn named(id: NodeId) -> NodeName {
    NodeName { node: id.to_string(), address: String::new(), shard: Some(1) }
}

fn missed() -> Vec<MissedNode> {
    vec![MissedNode { node: named(REPLICA), why: "it is down".to_owned() }]
}

fn finished<O, R>(options: O, found: R) -> Status<O, R> {
    Status { activity: Activity::Idle, last: Some(Arc::new(Finished { options, ended: UnixMs(0), found })) }
}

fn scan() -> Status<Options, BigKeys> {
    let group = |name: &[u8]| Group { name: escaped(name), keys: 1, bytes: 900, percent: 100.0 };
    let largest = BigKey {
        name: key(HOSTILE),
        type_name: "hash".to_owned(),
        bytes: 900,
        elements: None,
        shard: Some(1),
    };
    let why = "it is down".to_owned();
    let found = BigKeys {
        keys: 1,
        bytes: 900,
        expired_keys: 0,
        compression_saving_bytes: None,
        largest: vec![largest],
        prefixes: vec![group(HOSTILE)],
        other_prefixes: group(b""),
        prefixes_exact: true,
        types: vec![group(b"hash")],
        missed: vec![MissedSlots { shard: Some(1), address: None, slot_count: 1, slots: vec![[9, 9]], why }],
    };
    finished(Options { limit: 1, delimiter: ":".to_owned(), depth: 1 }, found)
}

fn text_of(page: Page) -> String {
    page.sections.into_iter().map(Html::into_string).collect()
}

/// Renders the pages of big keys, hot keys and slow commands from results that an operator has fetched.
fn pages_with_keys(picture: &Picture, role: Role) -> [String; 3] {
    let context = Context { picture, user: &User { identity: None, role, has_session: true } };
    let hottest = HotKey {
        name: key(HOSTILE),
        commands_per_second: 5,
        time_ns_per_second: 5,
        traffic_bytes_per_second: 5,
        nodes: vec![KeyOnNode { node: named(PRIMARY), commands_per_second: 5, percent: 100.0 }],
    };
    let hot = HotKeys { other: Vec::new(), commands_per_second: 5, keys: vec![hottest], missed: missed() };
    let (args, client) = (vec!["eval".to_owned(), escaped(HOSTILE)], Some("private:1".to_owned()));
    let slow = vec![SlowCommand { time_ms: 0, duration_us: 5, args, client, node: named(PRIMARY) }];
    let commands =
        Commands { slow, commands: Vec::new(), uptime_min_ms: 0, uptime_max_ms: 0, missed: missed() };
    let report = Report { asked: UnixMs(0), outcome: Ok(commands) };
    [
        big_keys::page(context, &scan()),
        hot_keys::page(context, &finished(HotKeyOrder::Commands, hot)),
        slow_log::page(context, SlowLogQuery::default(), Some(&report)),
    ]
    .map(text_of)
}

#[test]
fn keys_stay_text_and_results_name_their_age_and_what_they_lack() {
    let mut picture = picture(healthy());
    picture.now = UnixMs(42_500);
    for page in pages_with_keys(&picture, Role::Operator) {
        for part in [HOSTILE_SHOWN, "42 s ago", "is incomplete", "it is down", "href=\"/shards/1\""] {
            assert!(page.contains(part), "{part} in {page}");
        }
        assert!(!page.contains("<script") && !page.contains(['\x1b', '\r', '\u{202e}']), "{page}");
    }
}

#[test]
fn result_of_an_operator_is_hidden_from_viewers_and_without_a_current_state() {
    let mut stale = healthy();
    stale.view = stale.view.marked(Stale::of(&v1::MembersReply::default()));
    for (replies, role, why) in
        [(healthy(), Role::Viewer, "need the role operator"), (stale, Role::Owner, "a current cluster state")]
    {
        let pages = pages_with_keys(&picture(replies), role);
        for page in &pages {
            assert!(page.contains(why) && !page.contains("private") && !page.contains("<form"), "{page}");
        }
        assert!(pages[2].contains(">eval<"), "{}", pages[2]);
    }
}

#[test]
fn running_scan_shows_its_progress_above_the_last_result() {
    let (picture, user) =
        (picture(healthy()), User { identity: None, role: Role::Operator, has_session: true });
    let activity = Activity::Running { began: UnixMs(0), progress: Some(Progress { slots: 77, keys: 1234 }) };
    let page =
        text_of(big_keys::page(Context { picture: &picture, user: &user }, &Status { activity, ..scan() }));
    for part in ["value=\"77\"", "1,234 keys", "/big-keys/interrupt", "Largest keys"] {
        assert!(page.contains(part), "{part} in {page}");
    }
    assert!(!page.contains("/big-keys/start"), "{page}");
}

#[test]
fn key_is_a_link_only_if_the_search_gets_its_exact_name() {
    assert!(key_link(&key(b"a&b =")).into_string().contains("href=\"/search?key=a%26b+%3D\""));
    for name in [key(b"a\xff"), key(b""), KeyName { shortened: true, ..key(b"a") }] {
        assert!(!key_link(&name).into_string().contains("href"), "{name}");
    }
}

fn settings_page(query: &SettingsQuery) -> String {
    let setting = |name: &str, values: &[&str], set| {
        let group = |(value, port): (&&str, u16)| survey::Group {
            value: (*value).to_owned(),
            nodes: vec![format!("127.0.0.1:{port}")],
        };
        let values = values.iter().zip([7001, 7002]).map(group).collect();
        let per_node = name == "port";
        Setting {
            name: name.to_owned(),
            value: None,
            default: None,
            unit: "",
            set,
            per_node,
            about: "",
            values,
        }
    };
    let settings = vec![
        setting("appendfsync", &["always"], true),
        setting("databases", &["16"], false),
        setting("later", &["<b>\x1b", "2"], true),
        setting("maxmemory-policy", &["noeviction", "allkeys-lru"], true),
        setting("port", &["7001", "7002"], true),
    ];
    let report = Report { asked: UnixMs(0), outcome: Ok(Survey { nodes: 2, settings, missed: Vec::new() }) };
    let (mut picture, user) =
        (picture(healthy()), User { identity: None, role: Role::Viewer, has_session: true });
    let subject = Subject::Setting("maxmemory-policy".to_owned());
    picture.findings.push((Health::Warning, Finding::new(Kind::SettingDiffers, subject, "it differs")));
    text_of(settings::page(Context { picture: &picture, user: &user }, query, Some(&report)))
}

#[test]
fn settings_begin_with_findings_and_differences_and_can_be_filtered() {
    let names = |q: Option<&str>, all| {
        let page = settings_page(&SettingsQuery { q: q.map(str::to_owned), all });
        let cells = page.split("<p class=\"name\">").skip(1);
        Vec::from_iter(cells.map(|cell| cell.split('<').next().unwrap())).join(" ")
    };
    assert_eq!(names(None, None), "maxmemory-policy later appendfsync");
    assert_eq!(names(None, Some(true)), "maxmemory-policy later appendfsync databases port");
    assert_eq!(names(Some(" PO"), None), "maxmemory-policy port");
}

#[test]
fn setting_has_its_mark_its_nodes_and_only_a_command_that_works() {
    let page = settings_page(&SettingsQuery { q: None, all: Some(true) });
    let on_replica = format!("allkeys-lru</code> on <a href=\"/nodes/{REPLICA}\">");
    for part in [on_replica.as_str(), "capstan settings set maxmemory-policy VALUE", r"&lt;b&gt;\u{1b}"] {
        assert!(page.contains(part), "{part} in {page}");
    }
    assert_eq!(page.matches("needs attention").count(), 1);
    assert!(!page.contains("settings set port") && !page.contains("method=\"post\""), "{page}");
}

#[test]
fn findings_link_to_the_page_that_shows_their_cause() {
    let picture = picture(healthy());
    for (kind, path) in [
        (Kind::OutOfMemory, "/big-keys"),
        (Kind::HotSlot, "/hot-keys"),
        (Kind::Busy, "/slow-log"),
        (Kind::SettingDiffers, "/settings"),
    ] {
        let found = [(Health::Warning, Finding::new(kind, Subject::Cluster, "something"))];
        let text = parts::findings(&picture, found.iter(), &PageUrl::Shard(1)).into_string();
        assert!(text.contains(&format!("href=\"{path}\"")), "{text}");
    }
}
