//! A pair after a switchover that was aborted.

use super::pair::{Pair, Side, Size};
use super::{reply, run_all};
use crate::cluster::ClusterAdmin;
use crate::wired::Links;
use capstan_proto::auth::Secret;
use capstan_proto::env::Env;
use capstan_proto::rpc::transport;
use capstan_proto::rpc::v1::{self, admin_client::AdminClient, pairing_change::Change, verb::Verb};
use capstan_proto::topology::Row;
use capstan_tests::wait::until;

/// Begins a switchover through the admin RPC, because the subcommand refuses while the source is unreachable.
fn begin_switchover(standby: &Side) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let channel = transport::channel(&Env::real(), &Secret::NONE, &standby.fleet.meta_admin().meta);
        let mut client = AdminClient::new(channel.expect("a channel"));
        let state = client.state(v1::StateRequest { linearizable: true }).await.expect("the state");
        let generation = state.into_inner().rows.into_iter().find_map(|row| match Row::try_from(row) {
            Ok(Row::Pairing(pairing)) => Some(pairing?.generation),
            _ => None,
        });
        let generation = generation.expect("the standby is paired");
        let change = v1::PairingChange {
            pair: generation.pair,
            generation: generation.number,
            change: Some(Change::BeginSwitchover(true)),
        };
        let request = v1::ProposeRequest {
            request_id: vec![1; 16].into(),
            author: "a test".into(),
            obeys: None,
            verb: Some(v1::Verb { verb: Some(Verb::Pairing(change)) }),
        };
        let outcome = client.propose(request).await.expect("a reply").into_inner();
        assert!(outcome.done, "{}", outcome.rejected_why);
    });
}

#[test]
#[ignore = "slow"]
fn definitions_are_mirrored_after_a_switchover_that_the_source_has_never_heard_of() {
    let size = Size::without_replicas(1);
    let mut pair = Pair::start(size, size, Links::Relayed, &[]);
    pair.follow();
    let has_event = |side: &Side, text: &str| side.history().iter().any(|event| event.what.contains(text));

    pair.cut_until_links_end();
    begin_switchover(&pair.standby);
    until("the standby gives up", || has_event(&pair.standby, "aborted switchover 1"));
    run_all(pair.source.ports[0], ["ACL SETUSER reader on >reading ~* +@read"]);
    pair.cuts.mend();
    until("the user is mirrored", || reply(pair.standby.ports[0], "ACL USERS").contains("reader"));

    pair.catch_up();
    pair.switch_over();
    assert!(has_event(&pair.source, "began switchover 2"));
}
