//! Formats a client's line for CLIENT LIST and CLIENT INFO, with the fields of Redis 7.2 in their order.

use super::Client;
use capstan_proto::env::BootInstant;
use std::sync::atomic::Ordering::Relaxed;

/// Returns the line for `client`, without a line break. `command` maps a command id to its full name.
#[must_use]
pub(crate) fn of(client: &Client, now: BootInstant, command: impl Fn(usize) -> Option<String>) -> String {
    let names = client.names();
    let seconds = |since: BootInstant| now.since(since).as_secs();
    let (query, free, waiting) =
        (client.query.load(Relaxed), client.query_free.load(Relaxed), client.waiting());
    let queued = client.queued.load(Relaxed);
    let multi = client.multi.load(Relaxed);
    let [channels, patterns, shard_channels] = client.subscriptions();
    let flags = flags(client);
    format!(
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={flags} db={} sub={channels} psub={patterns} \
         ssub={shard_channels} multi={multi} \
         qbuf={query} qbuf-free={free} argv-mem=0 multi-mem={queued} rbs={free} rbp={free} obl={waiting} oll=0 omem={waiting} \
         tot-mem={} events={} cmd={} user={} redir={} resp={} lib-name={} lib-ver={}",
        client.id,
        client.shown_address(),
        client.shown_local_address(),
        client.descriptor,
        names.name,
        seconds(client.since),
        seconds(client.last_used()),
        client.db.load(Relaxed),
        query
            + free
            + queued
            + waiting
            + client.subscription_bytes()
            + client.fieldset_bytes.load(Relaxed)
            + size_of::<Client>(),
        if waiting > 0 { "rw" } else { "r" },
        command(client.command.load(Relaxed)).unwrap_or_else(|| "NULL".into()),
        names.user,
        client.tracking.redirect(),
        client.resp.load(Relaxed),
        names.library,
        names.library_version,
    )
}

/// Returns the letters of the field `flags`.
#[must_use]
pub(crate) fn flags(client: &Client) -> String {
    let mut flags = String::new();
    for (set, letter) in [
        (client.monitor.load(Relaxed), 'O'),
        (client.has_feed(), 'S'),
        (client.is_subscriber(), 'P'),
        (client.killed.load(Relaxed), 'A'),
        (client.unix_socket.is_some(), 'U'),
        (client.readonly.load(Relaxed), 'r'),
        (client.multi.load(Relaxed) >= 0, 'x'),
        (client.no_evict.load(Relaxed), 'e'),
        (client.blocked.load(Relaxed), 'b'),
        (client.tracking.redirect() >= 0, 't'),
        (client.tracking.is_broken(), 'R'),
        (client.tracking.is_broadcast(), 'B'),
        (client.no_touch.load(Relaxed), 'T'),
    ] {
        if set {
            flags.push(letter);
        }
    }
    if flags.is_empty() {
        flags.push('N');
    }
    flags
}

/// Returns whether `name` may appear in a line of CLIENT LIST: printable ASCII without spaces.
#[must_use]
pub(crate) fn is_valid_name(name: &[u8]) -> bool {
    name.iter().all(|b| (b'!'..=b'~').contains(b))
}

#[cfg(test)]
mod tests {
    use super::super::tests::enter;
    use super::super::{Activity, Clients};
    use super::*;
    use std::sync::Arc;

    #[test]
    fn the_line_has_the_fields_of_redis_in_their_order() {
        let clients = Arc::new(Clients::default());
        let place = enter(&clients, 9, BootInstant(0)).expect("room");
        let client = place.client();
        client.rename(|names| names.name = "me".into());
        let at = BootInstant(7_000_000_000);
        client.note(&Activity {
            at,
            command: Some(3),
            db: 1,
            resp: 3,
            multi: 2,
            query: (5, 11),
            ..Activity::default()
        });
        let line = of(client, BootInstant(9_000_000_000), |id| Some(format!("command{id}")));
        assert!(line.starts_with(
            "id=1 addr=127.0.0.1:5000 laddr=127.0.0.1:6379 fd=8 name=me age=9 idle=2 flags=x db=1 "
        ));
        let names: Vec<&str> = line.split(' ').filter_map(|field| field.split('=').next()).collect();
        let wanted = "id addr laddr fd name age idle flags db sub psub ssub multi qbuf qbuf-free argv-mem multi-mem rbs \
                      rbp obl oll omem tot-mem events cmd user redir resp lib-name lib-ver";
        assert_eq!(names.join(" "), wanted);
        assert!(line.contains(" cmd=command3 user=default redir=-1 resp=3 "));
    }

    #[test]
    fn names_with_blanks_or_control_characters_are_refused() {
        assert!(is_valid_name(b"lettuce#ClusterTopologyRefresh") && is_valid_name(b""));
        assert!(!is_valid_name(b"a b") && !is_valid_name(b"a\n") && !is_valid_name("ä".as_bytes()));
    }
}
