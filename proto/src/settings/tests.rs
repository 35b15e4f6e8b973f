//! Tests of the table of cluster-wide settings.

use super::*;

#[test]
fn every_row_is_in_order_and_its_default_is_a_value_in_canonical_form() {
    for pair in CLUSTER_SETTINGS.windows(2) {
        assert!(pair[0].name < pair[1].name, "{} stands before {}", pair[0].name, pair[1].name);
    }
    assert!(PROGRESS_MARKERS.iter().all(|row| row.since() >= Level::SIXTH), "earlier releases refuse them");
    for row in CLUSTER_SETTINGS.iter().chain(PROGRESS_MARKERS) {
        let same = Accepted { value: row.default.to_owned(), clamped: false };
        assert_eq!(row.check(row.default), Ok(same.clone()), "{}", row.name);
        assert_eq!(row.check(""), Ok(same), "{}", row.name);
        assert!(row.default.len() <= VALUE_MAX && !row.about.is_empty());
    }
}

#[test]
fn a_mistyped_name_gets_the_closest_one_and_a_foreign_name_gets_none() {
    for typed in ["cluster-node-timout", "CLUSTER_NODE_TIMEOUT", "node-timeout"] {
        assert_eq!(suggestion(typed), " (did you mean 'cluster-node-timeout'?)", "{typed}");
    }
    assert_eq!(["maxmemory", "", "x", MIGRATION_RATE].map(suggestion), [""; 4]);
}

#[test]
fn node_timeout_below_the_floor_is_reported_as_clamped() {
    let row = ClusterSetting::find("CLUSTER-NODE-TIMEOUT").expect("a setting");
    assert_eq!(row.check("100"), Ok(Accepted { value: "1000".into(), clamped: true }));
    let before = row.at_level(Level::SIXTH);
    assert_eq!(before.check("1000"), Ok(Accepted { value: "3000".into(), clamped: true }));
    assert_eq!(before.check(""), Ok(Accepted { value: "5000".into(), clamped: false }));
    assert_eq!(row.check("3000"), Ok(Accepted { value: "3000".into(), clamped: false }));
    assert!(row.check("3600001").is_err() && row.check("-1").is_err() && row.check("5s").is_err());
}

#[test]
fn sizes_are_read_as_in_redis() {
    let row = ClusterSetting::find("failover-max-loss").expect("a setting");
    for (text, bytes) in [("1k", "1000"), ("1KB", "1024"), ("16mb", "16777216"), ("7", "7")] {
        assert_eq!(row.check(text).map(|ok| ok.value), Ok(bytes.to_owned()), "{text}");
    }
    for text in ["mb", "1tb", "1 kb", "-1", "99999999999999999999gb"] {
        assert!(row.check(text).is_err(), "{text}");
    }
}

#[test]
fn unset_setting_has_its_default() {
    let topology = Topology::default();
    assert!(topology.setting_on(FULL_COVERAGE) && !topology.setting_on(READS_WHEN_DOWN));
    assert_eq!(topology.setting_number(NODE_TIMEOUT), topology.lease_ttl_ms());
    assert_eq!(topology.setting("maxmemory"), None);
}
