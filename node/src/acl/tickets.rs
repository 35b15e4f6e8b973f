//! Short-lived passwords with which an admin subcommand logs in to this node's client port.
//!
//! An owner asks for one through the meta group. So the subcommand needs no client password, and works whatever the
//! ACL users are.

use super::user::PasswordHash;
use capstan_proto::env::BootInstant;
use std::collections::VecDeque;
use std::time::Duration;

/// How long a ticket can be used to log in. A connection that has logged in stays logged in.
const LIFETIME: Duration = Duration::from_secs(300);
/// The number of tickets that are kept. A further one replaces the oldest.
const TICKETS_MAX: usize = 256;

/// The hashes of the tickets that were issued, each with its end.
#[derive(Default)]
pub(crate) struct Tickets(VecDeque<(PasswordHash, BootInstant)>);

impl Tickets {
    pub(crate) fn issue(&mut self, password: &[u8], now: BootInstant) {
        self.0.drain(..(self.0.len() + 1).saturating_sub(TICKETS_MAX));
        self.0.push_back((PasswordHash::of(password), now.after(LIFETIME)));
    }

    pub(crate) fn accepts(&self, password: PasswordHash, now: BootInstant) -> bool {
        self.0.iter().any(|(hash, until)| *hash == password && now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_ends_with_its_lifetime_or_when_too_many_follow() {
        let (mut tickets, now, first) = (Tickets::default(), BootInstant(1), PasswordHash::of(b"first"));
        tickets.issue(b"first", now);
        assert!(tickets.accepts(first, now) && !tickets.accepts(PasswordHash::of(b"other"), now));
        assert!(!tickets.accepts(first, now.after(LIFETIME)));
        (0..TICKETS_MAX).for_each(|_| tickets.issue(b"other", now));
        assert!(!tickets.accepts(first, now));
    }
}
