//! Issues a ticket, with which an owner's subcommand logs in to the client port.

use crate::core::NodeCore;
use capstan_proto::rpc::v1;
use capstan_proto::users::TICKET_USER;

pub(super) fn issue_ticket(core: &NodeCore, author: &str) -> v1::LoginAnswer {
    let mut random = [0; 32];
    core.engine.env.random.fill(&mut random);
    let password = String::from_iter(random.map(|byte| format!("{byte:02x}")));
    core.acl.tickets.lock().issue(password.as_bytes(), core.now());
    tracing::info!(author, "an administrator has got a ticket for the client port");
    v1::LoginAnswer { user: TICKET_USER.to_owned(), password }
}
