//! The replication section of INFO.

use super::facts::StandbyFacts;
use super::text::Text;
use capstan_node_engine::replication::facts::ReplicationFacts;
use capstan_node_engine::replication::status::CopyProgress;
use capstan_node_engine::view::role::Role;
use std::time::Duration;

/// Appends the section's fields to `text`.
pub(super) fn print(text: &mut Text, facts: &ReplicationFacts) {
    text.field("role", facts.role.legacy_name());
    if let Role::Replica { host, port } = &facts.role {
        link(text, facts, host, *port);
    }
    text.field("connected_slaves", facts.followers.len());
    for (n, follower) in facts.followers.iter().enumerate() {
        let state = if follower.copying { "send_bulk" } else { "online" };
        text.field(
            &format!("slave{n}"),
            format_args!(
                "ip={},port={},state={state},offset={},lag={}",
                follower.ip,
                follower.port,
                follower.offset,
                follower.since_ack.as_secs()
            ),
        );
    }
    text.field("master_failover_state", "no-failover");
    text.field("master_replid", &facts.id);
    text.field("master_replid2", "0".repeat(40));
    text.field("master_repl_offset", facts.offset);
    text.field("second_repl_offset", -1);
    text.field("repl_backlog_active", u8::from(facts.backlog.1 > 0));
    text.field("repl_backlog_size", facts.backlog_size);
    text.field("repl_backlog_first_byte_offset", facts.backlog.0);
    text.field("repl_backlog_histlen", facts.backlog.1);
    text.field("psync_replid", &facts.feed_id);
    text.field("psync_clients", facts.feeds.len());
    for (number, feed) in facts.feeds.iter().enumerate() {
        let (ip, port) = (feed.address.ip(), feed.address.port());
        let state = if feed.is_online { "online" } else { "send_bulk" };
        // The RDB file counts as a batch, so that a follower which is still loading never looks caught up.
        let batches = facts.offset.saturating_sub(feed.batch).max(u64::from(!feed.is_online));
        let bytes = feed.unacknowledged_bytes;
        let value = format_args!(
            "ip={ip},port={port},state={state},unsent_batches={batches},unacknowledged_bytes={bytes}"
        );
        text.field(&format!("psync_client{number}"), value);
    }
    text.field("write_safety", if facts.is_strict { "strict" } else { "async" });
    if let Some((replicas, offset)) = facts.in_sync {
        text.field("in_sync_replicas", replicas);
        text.field("in_sync_offset", offset);
    }
}

/// Appends the fields of a paired cluster. The lag is -1 if there is none to report.
pub(super) fn standby(text: &mut Text, facts: Option<StandbyFacts>) {
    let Some(facts) = facts else { return };
    text.field("standby_role", facts.role.name());
    text.field("standby_generation", facts.generation);
    text.field("standby_lag_ms", facts.lag.map_or(-1, |lag| lag.as_millis() as i64));
}

fn link(text: &mut Text, facts: &ReplicationFacts, host: &str, port: u16) {
    text.field("master_host", host);
    text.field("master_port", port);
    text.field("master_link_status", if facts.link_up { "up" } else { "down" });
    let seconds = |since: Option<Duration>| since.map_or(-1, |since| since.as_secs() as i64);
    text.field("master_last_io_seconds_ago", seconds(facts.since_last_io));
    text.field("master_sync_in_progress", u8::from(facts.copying.is_some()));
    text.field("slave_read_repl_offset", facts.offset);
    text.field("slave_repl_offset", facts.offset);
    if let Some(CopyProgress { keys, keys_expected, bytes }) = facts.copying {
        // The total size is unknown, so progress is reported as the fraction of keys received.
        text.field("master_sync_total_bytes", -1);
        text.field("master_sync_read_bytes", bytes);
        text.field("master_sync_left_bytes", -1);
        let share = keys.min(keys_expected) as f64 * 100.0 / keys_expected.max(1) as f64;
        text.field("master_sync_perc", format_args!("{share:.2}"));
        text.field("master_sync_last_io_seconds_ago", seconds(facts.since_last_io));
    }
    if let Some(down) = facts.down {
        text.field("master_link_down_since_seconds", down.as_secs());
    }
    text.fields(&[("slave_priority", 100), ("slave_read_only", 1), ("replica_announced", 1)]);
    text.field("replica_lag_ms", facts.lag.map_or(-1, |lag| lag.as_millis() as i64));
    text.field("replica_too_stale", u8::from(facts.is_too_stale));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::server::info::facts::Facts;
    use crate::commands::server::info::{Section, text};
    use capstan_node_engine::replication::facts::FollowerFacts;

    fn printed(replication: ReplicationFacts) -> String {
        text::print(&Facts { replication, ..Facts::default() }, &[Section::Replication])
    }

    #[test]
    fn a_primary_lists_its_replicas_as_exporters_read_them() {
        let follower = FollowerFacts {
            ip: "10.0.0.2".into(),
            port: 7001,
            copying: false,
            offset: 41,
            since_ack: Duration::from_millis(1900),
        };
        let text = printed(ReplicationFacts {
            offset: 42,
            followers: vec![follower.clone(), FollowerFacts { copying: true, ..follower }],
            ..ReplicationFacts::default()
        });
        assert!(text.contains("role:master\r\nconnected_slaves:2\r\n"), "{text}");
        assert!(text.contains("slave0:ip=10.0.0.2,port=7001,state=online,offset=41,lag=1\r\n"), "{text}");
        assert!(text.contains("slave1:ip=10.0.0.2,port=7001,state=send_bulk,offset=41,lag=1\r\n"), "{text}");
        assert!(text.contains("master_repl_offset:42\r\n"), "{text}");
    }

    #[test]
    fn only_a_paired_cluster_has_the_standby_fields() {
        assert!(!printed(ReplicationFacts::default()).contains("standby_"));
        for (lag, shown) in [(Some(Duration::from_millis(85)), 85), (None, -1)] {
            let standby =
                Some(StandbyFacts { role: capstan_proto::pairing::PairRole::Standby, generation: 2, lag });
            let text = text::print(&Facts { standby, ..Facts::default() }, &[Section::Replication]);
            let expected =
                format!("standby_role:standby\r\nstandby_generation:2\r\nstandby_lag_ms:{shown}\r\n");
            assert!(text.contains(&expected), "{text}");
        }
    }

    #[test]
    fn replica_reports_the_state_of_its_link() {
        let role = Role::Replica { host: "10.0.0.1".into(), port: 7000 };
        let down = ReplicationFacts {
            role: role.clone(),
            down: Some(Duration::from_secs(3)),
            ..ReplicationFacts::default()
        };
        assert_eq!(down.link_state(), "connect");
        let text = printed(down);
        assert!(text.contains("master_link_status:down\r\nmaster_last_io_seconds_ago:-1\r\n"), "{text}");
        assert!(text.contains("master_link_down_since_seconds:3\r\n"), "{text}");
        let up = ReplicationFacts { role: role.clone(), link_up: true, offset: 9, ..Default::default() };
        assert_eq!(up.link_state(), "connected");
        let text = printed(up);
        assert!(text.contains("role:slave\r\nmaster_host:10.0.0.1\r\nmaster_port:7000\r\n"), "{text}");
        assert!(
            text.contains("master_link_status:up\r\n") && text.contains("slave_repl_offset:9\r\n"),
            "{text}"
        );
        let copying = Some(CopyProgress { keys: 1, keys_expected: 4, bytes: 100 });
        let text = printed(ReplicationFacts { role, copying, ..Default::default() });
        assert!(
            text.contains("master_sync_in_progress:1\r\n") && text.contains("master_sync_perc:25.00\r\n")
        );
    }
}
