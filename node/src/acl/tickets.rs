//! Short-lived passwords with which an admin subcommand logs in to this node's client port.
//!
//! An owner asks for one through the meta group. So the subcommand needs no client password, and works whatever the
//! ACL users are.

use super::user::PasswordHash;
use capstan_proto::env::BootInstant;
use capstan_proto::users::TICKET_LIFETIME;
use std::collections::VecDeque;

/// The number of tickets that are kept. A further one replaces the oldest.
const TICKETS_MAX: usize = 256;

/// The hashes of the tickets that were issued, each with its end.
#[derive(Default)]
pub(crate) struct Tickets(VecDeque<(PasswordHash, BootInstant)>);

impl Tickets {
    pub(crate) fn issue(&mut self, password: &[u8], now: BootInstant) {
        self.0.drain(..(self.0.len() + 1).saturating_sub(TICKETS_MAX));
        self.0.push_back((PasswordHash::of(password), now.after(TICKET_LIFETIME)));
    }

    /// Returns the end of the ticket with this `password`, if it is still valid.
    pub(crate) fn valid_until(&self, password: PasswordHash, now: BootInstant) -> Option<BootInstant> {
        self.0.iter().find(|(hash, until)| *hash == password && now < *until).map(|(_, until)| *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_ends_with_its_lifetime_or_when_too_many_follow() {
        let (mut tickets, now, first) = (Tickets::default(), BootInstant(1), PasswordHash::of(b"first"));
        tickets.issue(b"first", now);
        assert_eq!(tickets.valid_until(first, now), Some(now.after(TICKET_LIFETIME)));
        assert_eq!(tickets.valid_until(PasswordHash::of(b"other"), now), None);
        assert_eq!(tickets.valid_until(first, now.after(TICKET_LIFETIME)), None);
        (0..TICKETS_MAX).for_each(|_| tickets.issue(b"other", now));
        assert_eq!(tickets.valid_until(first, now), None);
    }
}
