//! The messages on Sentinel's channels, as the difference between two states of a group. It does no I/O.
//!
//! The channels are separate from those of the client port, and clients cannot publish to them.

use super::group::{Group, Instance};

/// A channel and its message.
pub(crate) type Event = (&'static str, String);

/// Returns the events that lead from `before` to `after`, in the order in which Sentinel publishes them.
pub(crate) fn between(before: &Group, after: &Group) -> Vec<Event> {
    let (name, old, new) = (&after.name, &before.primary, &after.primary);
    let has_switched = !old.has_address_of(new);
    let mut events = Vec::new();
    if has_switched {
        events
            .push(("+switch-master", format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port)));
    }
    if new.is_down != (old.is_down && !has_switched) {
        let channels = if new.is_down { ["+sdown", "+odown"] } else { ["-sdown", "-odown"] };
        events.extend(channels.map(|channel| (channel, format!("master {name} {} {}", new.host, new.port))));
    }
    let describe = |kind: &str, id: String, instance: &Instance| {
        format!("{kind} {id} {} {} @ {name} {} {}", instance.host, instance.port, new.host, new.port)
    };
    let known_replicas = if has_switched { &[] } else { &before.replicas[..] };
    for replica in &after.replicas {
        let channels = changes("+slave", known_replicas, replica);
        events.extend(channels.map(|channel| (channel, describe("slave", replica.address(), replica))));
    }
    for sentinel in &after.other_sentinels {
        let channels = changes("+sentinel", &before.other_sentinels, sentinel);
        events.extend(
            channels.map(|channel| (channel, describe("sentinel", sentinel.node.to_string(), sentinel))),
        );
    }
    events
}

/// Returns the channels that report `instance`: `added` if it is not among `known`, and a change of its health.
fn changes(
    added: &'static str,
    known: &[Instance],
    instance: &Instance,
) -> impl Iterator<Item = &'static str> + use<> {
    let before = known.iter().find(|other| other.has_address_of(instance));
    let has_changed = instance.is_down != before.is_some_and(|before| before.is_down);
    let health = has_changed.then_some(if instance.is_down { "+sdown" } else { "-sdown" });
    before.is_none().then_some(added).into_iter().chain(health)
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::NodeId;

    fn instance(port: u16, is_down: bool) -> Instance {
        Instance { node: NodeId([1; 20]), host: "h".into(), port, is_down }
    }

    fn group(primary: Instance, replica: Instance) -> Group {
        let (name, replicas) = ("cache".to_owned(), vec![replica]);
        Group {
            name,
            epoch: 1,
            lease_ms: 1000,
            hold_limit_ms: 1000,
            primary,
            replicas,
            other_sentinels: Vec::new(),
        }
    }

    fn lines(before: &Group, after: &Group) -> Vec<String> {
        between(before, after).into_iter().map(|(channel, message)| format!("{channel} {message}")).collect()
    }

    #[test]
    fn crash_failover_and_return_are_each_published_once() {
        let steady = group(instance(1, false), instance(2, false));
        let crashed = group(instance(1, true), instance(2, false));
        let promoted = group(instance(2, false), instance(1, true));
        let returned = group(instance(2, false), instance(1, false));
        assert!(lines(&steady, &steady).is_empty());
        assert_eq!(lines(&steady, &crashed), ["+sdown master cache h 1", "+odown master cache h 1"]);
        assert_eq!(lines(&crashed, &steady), ["-sdown master cache h 1", "-odown master cache h 1"]);
        assert_eq!(
            lines(&crashed, &promoted),
            [
                "+switch-master cache h 1 h 2",
                "+slave slave h:1 h 1 @ cache h 2",
                "+sdown slave h:1 h 1 @ cache h 2"
            ]
        );
        assert_eq!(lines(&promoted, &returned), ["-sdown slave h:1 h 1 @ cache h 2"]);
    }

    #[test]
    fn new_address_of_the_same_primary_is_a_switch() {
        let [before, after] = [1, 9].map(|port| group(instance(port, false), instance(2, false)));
        assert_eq!(lines(&before, &after)[0], "+switch-master cache h 1 h 9");
    }
}
