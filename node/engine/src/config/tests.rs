//! Tests of validating and applying changes to settings.

use super::*;

fn plan(config: &Config, pairs: &[(&str, &str)]) -> Result<Vec<Change>, String> {
    let pairs: Vec<_> = pairs.iter().map(|(n, v)| (n.as_bytes(), v.as_bytes())).collect();
    config.plan(&pairs).map_err(|error| error.to_string())
}

fn set(config: &Config, pairs: &[(&str, &str)]) {
    config.apply(plan(config, pairs).expect("allowed"));
}

#[test]
fn all_pairs_are_set_or_none() {
    let config = Config::default();
    set(&config, &[("MaxMemory", "1gb"), ("timeout", "30")]);
    assert_eq!((config.size(Key::Maxmemory), config.number(Key::Timeout)), (1 << 30, 30));
    let error = plan(&config, &[("maxmemory", "2gb"), ("timeout", "x")]).expect_err("not a number");
    assert_eq!(
        error,
        "ERR CONFIG SET failed (possibly related to argument 'timeout') - argument couldn't be parsed into an integer"
    );
    assert_eq!(config.shown(Key::Maxmemory), "1073741824");
}

#[test]
fn invalid_changes_get_redis_error_messages() {
    let config = Config::default();
    let error = |pairs: &[(&str, &str)]| plan(&config, pairs).expect_err("refused");
    assert_eq!(error(&[("foo", "1")]), "ERR Unknown option or number of arguments for CONFIG SET - 'foo'");
    assert!(error(&[("port", "1")]).ends_with("'port') - can't set immutable config"));
    assert!(error(&[("timeout", "1"), ("TIMEOUT", "2")]).ends_with("'TIMEOUT') - duplicate parameter"));
    assert!(error(&[("appendonly", "yes")]).ends_with("start it with --dir"));
    assert!(error(&[("maxmemory-policy", "volatile")]).contains("must be one of the following"));
    assert!(error(&[("list-compress-depth", "1")]).ends_with("lists are not compressed"));
    assert!(error(&[("latency-tracking-info-percentiles", "101")]).ends_with("between [0.0,100.0]"));
    assert!(error(&[("hold-limit", "1")]).ends_with("only a cluster obeys this setting"));
    assert!(plan(&config, &[("save", ""), ("appendonly", "no"), ("slave-read-only", "yes")]).is_ok());
}

#[test]
fn get_takes_patterns_and_shows_old_names_beside_new_ones() {
    let config = Config::default();
    let get = |patterns: &[&str]| config.matching(patterns.iter().map(|p| p.as_bytes()));
    let both = vec![("maxmemory", "0".into()), ("maxmemory-policy", "noeviction".into())];
    assert_eq!(get(&["MAXMEM*cy", "maxmemory"]), both);
    assert_eq!(get(&["*-read-only"]).len(), 2);
    assert!(get(&["nothing-like-it"]).is_empty());
    assert!(get(&["*"]).len() > ROWS.len());
}

#[test]
fn node_timeout_below_the_minimum_is_raised() {
    let config = Config::default();
    set(&config, &[("cluster-node-timeout", "100")]);
    assert_eq!(config.shown(Key::ClusterNodeTimeout), "1000");
}

#[test]
fn password_cannot_be_cleared_on_an_exposed_node() {
    let config = Config::default();
    config.store(Key::Bind, Value::Text("10.0.0.1 -::1".into()));
    set(&config, &[("requirepass", "hunter2")]);
    assert!(plan(&config, &[("requirepass", "")]).expect_err("open").contains("needs a password"));
    assert!(!format!("{config:?}").contains("hunter2"));
}

#[test]
fn the_clusters_settings_are_followed_and_fall_back_to_their_defaults() {
    let config = Config::default();
    let mut settings = BTreeMap::from([("cluster-node-timeout".into(), "9000".into())]);
    config.follow_cluster(&settings, Level::NEWEST);
    assert_eq!(config.number(Key::ClusterNodeTimeout), 9000);
    settings.insert("cluster-node-timeout".into(), "strange".into());
    config.follow_cluster(&settings, Level::NEWEST);
    assert_eq!(config.number(Key::ClusterNodeTimeout), 9000);
    config.follow_cluster(&BTreeMap::new(), Level::SIXTH);
    assert_eq!(config.number(Key::ClusterNodeTimeout), 5000);
    config.follow_cluster(&BTreeMap::new(), Level::SEVENTH);
    assert_eq!(config.size(Key::ClusterNodeTimeout), capstan_proto::timing::LEASE_TTL_DEFAULT_MS);
}

#[test]
fn loopback_addresses_are_recognized() {
    for (address, loopback) in [
        ("127.0.0.1", true),
        ("127.9.9.9", true),
        ("::1", true),
        ("localhost", true),
        ("0.0.0.0", false),
        ("*", false),
        ("::", false),
        ("example.org", false),
    ] {
        assert_eq!(is_loopback(address), loopback, "{address}");
    }
}

fn loaded(file: &str) -> Config {
    load::load(Some(file), |_| None, []).expect("valid")
}

#[test]
fn settings_without_effect_are_reported() {
    let unused = |file| Vec::from_iter(loaded(file).unused().into_iter().map(|(name, _)| name));
    assert_eq!(unused("hold-limit = 5\nmin-replicas-to-write = 1\ndatabases = 2"), ["hold-limit"]);
    let file = "meta = 'a:1'\nhold-limit = 5\ndatabases = 2\nmin-in-sync = 2\nstrict-reads = 'lease'";
    assert_eq!(unused(file), ["databases"], "a default asks for nothing");
    assert_eq!(unused("write-safety = 'strict'"), ["write-safety"], "a standalone node has no strict mode");
}

#[test]
fn a_rewrite_brings_the_files_cluster_wide_settings_up_to_date() {
    let config = loaded("meta = 'a:1'\nhold-limit = 5");
    config.follow_cluster(
        &BTreeMap::from([("hold-limit".into(), "7".into()), ("restart-wait".into(), "1".into())]),
        Level::NEWEST,
    );
    let unsaved = config.unsaved();
    assert_eq!(
        Vec::from_iter(unsaved.iter().map(|(row, value)| (row.name, &**value))),
        [("hold-limit", "7")]
    );
    config.mark_saved(&unsaved);
    assert_eq!(config.cluster_wide(), [("hold-limit", "7".to_owned())]);
    assert!(config.unsaved().is_empty());
}
