//! Tests of rule parsing: accepted rules round-trip through storage, and no input causes a panic.

use super::catalog::Catalog;
use super::file;
use super::selector::RuleFormat;
use super::table::Table;
use super::user::{PasswordHash, RuleParser, User};
use capstan_node_engine::config::Mode;
use capstan_proto::users::{RuleText, StoredUser, UserChange, Users};
use std::sync::{Arc, LazyLock};

static CATALOG: LazyLock<Catalog> =
    LazyLock::new(|| crate::commands::server::acl::catalog(crate::commands::table()));

fn reader() -> RuleParser<'static> {
    RuleParser { catalog: &CATALOG, all_channels: false, is_stored: false }
}

fn user(rules: &str) -> User {
    User::new("a", &reader()).with_rules(&reader(), rules.split(' ').map(str::as_bytes)).expect("valid rules")
}

fn assert_reads_back(user: &User) {
    let stored = StoredUser { rules: user.stored(), serial: 1 };
    let back = User::from_stored("a", &stored, &CATALOG).expect("what was stored can be read");
    assert_eq!(back.line(RuleFormat::Shown), user.line(RuleFormat::Shown));
    for (ours, theirs) in user.all_selectors().zip(back.all_selectors()) {
        let is_same = |id| ours.allows_command(id, Some(b"0")) == theirs.allows_command(id, Some(b"0"));
        assert!((0..CATALOG.size()).all(is_same), "{}", user.line(RuleFormat::Shown).escape_ascii());
    }
}

/// Bytes of 128 and above are replaced with rule fragments, so that random input gets past the first check.
#[test]
fn arbitrary_rules_are_refused_or_round_trip() {
    const PIECES: &str = "\n+ \n- \n~ \n%R~ \n%W~ \n& \n( ) \n> \n< \n# * |0 |get get config select @all @read @admin @slow \
                          \nreset \nresetkeys \nallkeys \nallchannels \nresetchannels \non \nnopass \nclearselectors \n(+get";
    let pieces = Vec::from_iter(PIECES.split(' ').map(str::as_bytes));
    bolero::check!().for_each(|bytes: &[u8]| {
        let piece = |byte: &u8| match byte.checked_sub(128) {
            Some(number) => pieces[usize::from(number) % pieces.len()].to_vec(),
            None => vec![*byte],
        };
        let text = Vec::from_iter(bytes.iter().flat_map(piece));
        let words = || text.split(|byte| *byte == b'\n');
        let mut user = User::new("a", &reader());
        user.clone().with_rules(&reader(), words()).iter().for_each(assert_reads_back);
        for word in words() {
            user = user.clone().with_rules(&reader(), [word].into_iter()).unwrap_or(user);
        }
        assert_reads_back(&user);
        let _ = file::read("file", &[b"user ", &text[..]].concat(), &reader());
        let _ = file::read_setting(&String::from_utf8_lossy(&text), "", &reader());
        let _ = User::from_stored("a", &StoredUser { rules: RuleText(text[..].into()), serial: 1 }, &CATALOG);
    });
}

#[test]
fn files_and_settings_give_back_the_same_users() {
    let user = user("on >secret %R~* %W~* ~é\"' &c +@all -config +config|get (+select|0 ~k)");
    assert_reads_back(&user);
    let users = [("a".to_owned(), Arc::new(user.clone()))].into();
    let from_file = file::read("file", &file::write(&users), &reader()).expect("readable");
    let from_setting = file::read_setting(&file::write_setting(&users), "", &reader()).expect("readable");
    assert_eq!([from_file["a"].stored(), from_setting["a"].stored()], [user.stored(), user.stored()]);
}

#[test]
fn roles_become_selectors_of_their_users() {
    let (rules, role) =
        ("on role=other role=app,other +ping clearselectors", "app ~a:* alldbs +get (~b:* +set)");
    let text = format!("user a {rules}\nuser b role=app resetroles\nrole {role}\nrole other &c +publish");
    let from_file = file::read("file", text.as_bytes(), &reader()).expect("readable");
    let from_setting =
        file::read_setting(&format!("a {rules}"), &format!("{role}\nother &c +publish"), &reader())
            .expect("readable");
    let expected = user("on +ping (~a:* +get) (~b:* +set) (&c +publish)").stored();
    assert_eq!([from_file["a"].stored(), from_setting["a"].stored()], [expected.clone(), expected]);
    assert_eq!((from_file.len(), from_file["b"].stored()), (2, user("off").stored()));
}

#[test]
fn invalid_roles_are_refused() {
    let text =
        b"role a >hunter2\nrole b on\nrole c role=d\nrole\nuser u role=none\nuser v role=\nrole d\nrole d";
    let error = file::read("file", text, &reader()).expect_err("invalid");
    let named = Vec::from_iter((1..=8).filter(|line| error.contains(&format!("file:{line}:"))));
    assert!(named == [1, 2, 3, 4, 5, 6, 8] && !error.contains("hunter2"), "{error}");
}

#[test]
fn an_error_in_a_file_names_the_line_and_no_password() {
    let text = b"user a on\nuser b hunter2\nuser c <hunter2\nuser d (+get >hunter2\nuser a\nuser e +nope";
    let error = file::read("file", text, &reader()).expect_err("invalid");
    assert!(
        (2..=6).all(|line| error.contains(&format!("file:{line}:"))) && !error.contains("hunter2"),
        "{error}"
    );
}

#[test]
fn a_stored_rule_for_a_command_of_a_newer_release_is_kept() {
    let stored = StoredUser { rules: RuleText(b"on\n-@all\n+future\n+get"[..].into()), serial: 1 };
    let user = User::from_stored("a", &stored, &CATALOG).expect("readable");
    assert!(user.line(RuleFormat::Shown).ends_with(b"-@all +future +get"));
}

#[test]
fn requirepass_stays_on_its_node_and_configured_users_yield_to_the_cluster() {
    let table = Table::new(Mode::Cluster, Arc::new("local".to_owned()), &CATALOG);
    let table =
        table.with_users(table.add_default_user([("a".to_owned(), Arc::new(user("on")))].into(), &CATALOG));
    let offered = table.change_to(&table.users, &CATALOG).expect("small");
    assert_eq!(
        (offered.is_first, Vec::from_iter(offered.edits.iter().map(|it| &*it.name))),
        (true, vec!["a"])
    );
    let mut cluster = Users::default();
    let change = UserChange {
        edits: vec![cluster.edit("b", Some(user("on").stored()))],
        is_first: true,
        password: None,
    };
    cluster.judge(&change, 1).expect("allowed").into_iter().for_each(|row| _ = cluster.change(row));
    let table = table.with_cluster(&cluster, &CATALOG);
    assert_eq!(Vec::from_iter(table.users.keys()), ["b", "default"]);
    assert!(!table.default.accepts(None) && table.default.accepts(Some(PasswordHash::of(b"local"))));
}
