//! Removes users' data from the answers that a viewer gets. It does no I/O.

use capstan_proto::access::Role;
use capstan_proto::rpc::v1::{self, answer::About};

/// Removes the names of keys, the arguments of commands and the addresses of clients, unless `role` may see
/// them.
pub(super) fn for_role(answer: &mut v1::Answer, role: Role) {
    if role > Role::Viewer {
        return;
    }
    match &mut answer.about {
        Some(About::Commands(commands)) => {
            commands.slow.iter_mut().for_each(crate::usage::redact_slow_command)
        }
        Some(About::Index(index)) => {
            index.last_error.clear();
            index.last_error_key.clear();
        }
        // A viewer cannot ask for these.
        Some(
            About::BigKeys(_)
            | About::HotKeys(_)
            | About::SettingChange(_)
            | About::Peer(_)
            | About::Login(_),
        ) => answer.about = None,
        // An error can quote the name or the rules of an ACL user.
        Some(About::Restart(restart)) if !restart.error.is_empty() => {
            "its configuration is invalid; the role operator can see why".clone_into(&mut restart.error);
        }
        Some(
            About::Settings(_)
            | About::Restart(_)
            | About::SlotLoad(_)
            | About::Standby(_)
            | About::Refused(_),
        )
        | None => {}
    }
}
