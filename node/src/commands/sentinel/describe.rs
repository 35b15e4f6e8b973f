//! The maps with which SENTINEL describes a primary, a replica and another Sentinel.
//!
//! They have all fields of Redis in its order, because clients require some and read others by position. A
//! field about Sentinel's own polling, which does not exist here, has the value of a fresh and healthy link.

use super::group::{Group, Instance};
use capstan_node_resp::Reply;

pub(super) fn primary(out: &mut Reply, group: &Group) {
    let counts = [group.replicas.len(), group.other_sentinels.len()].map(|count| count.to_string());
    let fields = [
        ("info-refresh", "0"),
        ("role-reported", "master"),
        ("role-reported-time", "0"),
        ("config-epoch", &group.epoch.to_string()),
        ("num-slaves", &counts[0]),
        ("num-other-sentinels", &counts[1]),
        // The meta group decides, so no Sentinel port has to agree with another.
        ("quorum", "1"),
        ("failover-timeout", &group.hold_limit_ms.to_string()),
        ("parallel-syncs", &counts[0]),
    ];
    write(out, group, &group.primary, &group.name, "master", &fields);
}

pub(super) fn replica(out: &mut Reply, group: &Group, replica: &Instance) {
    let is_linked = !replica.is_down && !group.primary.is_down;
    let fields = [
        ("info-refresh", "0"),
        ("role-reported", "slave"),
        ("role-reported-time", "0"),
        ("master-link-down-time", "0"),
        ("master-link-status", if is_linked { "ok" } else { "err" }),
        ("master-host", &group.primary.host),
        ("master-port", &group.primary.port.to_string()),
        ("slave-priority", "100"),
        ("slave-repl-offset", "0"),
        ("replica-announced", "1"),
    ];
    write(out, group, replica, &replica.address(), "slave", &fields);
}

pub(super) fn sentinel(out: &mut Reply, group: &Group, sentinel: &Instance) {
    let fields = [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
    write(out, group, sentinel, &sentinel.node.to_string(), "sentinel", &fields);
}

/// Writes the fields that every instance has, and then `own_fields`.
fn write(
    out: &mut Reply,
    group: &Group,
    instance: &Instance,
    name: &str,
    role: &str,
    own_fields: &[(&str, &str)],
) {
    // Some clients recognize an instance that is down by these fields, and not by its flags.
    let (flags, down_times): (String, &[(&str, &str)]) = match (instance.is_down, role) {
        (false, _) => (role.to_owned(), &[]),
        (true, "master") => {
            ("s_down,o_down,master,disconnected".to_owned(), &[("s-down-time", "0"), ("o-down-time", "0")])
        }
        (true, _) => (format!("s_down,{role},disconnected"), &[("s-down-time", "0")]),
    };
    let common = [
        ("name", name),
        ("ip", &instance.host),
        ("port", &instance.port.to_string()),
        ("runid", &instance.node.to_string()),
        ("flags", &flags),
        ("link-pending-commands", "0"),
        ("link-refcount", "1"),
        ("last-ping-sent", "0"),
        ("last-ok-ping-reply", "0"),
        ("last-ping-reply", "0"),
    ];
    let lease_ms = group.lease_ms.to_string();
    let fields = [&common, down_times, &[("down-after-milliseconds", &lease_ms)], own_fields].concat();
    out.map(fields.len());
    for (field, value) in fields {
        out.bulk(field.as_bytes());
        out.bulk(value.as_bytes());
    }
}
