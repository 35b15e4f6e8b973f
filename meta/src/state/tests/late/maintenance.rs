//! Late duplicates of the meta leader's maintenance commands.

use super::{Case, Expected, next_incarnation};
use crate::state::tests::builders::{Fixture, node, register, shard};
use crate::state::tests::layouts::moves_a_range;
use crate::state::tests::pairing;
use crate::state::tests::replicas::migrates;
use crate::state::tests::restores::loses_its_group;
use crate::state::{
    Action, AutopilotChange, AutopilotStep, Done, Operation, PairingStep, WitnessChange, WitnessStep,
};
use capstan_proto::access::{AccessChange, Credential, Identity, Kind, Role};
use capstan_proto::level::Level;
use capstan_proto::library::{Library, LibraryChange, Policy};
use capstan_proto::rpc::v1::autopilot_change::Switch;
use capstan_proto::search_index::{IndexChange, IndexRow};
use capstan_proto::users::{RuleText, UserChange};

pub(super) fn cases() -> Vec<Case> {
    let case = |what, command, moves_on, then| Case { what, command, moves_on, then };
    vec![
        case(
            "a raised level, after more changes",
            |_| Operation::Raise { level: Level::SECOND, evidence: "3 meta servers".into() },
            |bench| next_incarnation(bench, 2),
            Expected::NoChange(Done::Updated),
        ),
        case(
            "an eviction, after the node has come back",
            |bench| Operation::Evict {
                node: node(5),
                incarnation: bench.incarnation(5),
                why: "silent".into(),
            },
            |bench| drop(bench.done(Operation::Register(register(5, 77, None)))),
            Expected::Refused("STALEINCARNATION"),
        ),
        case(
            "a setting from a node's configuration, after an operator has reset it",
            |bench| {
                bench.done(Operation::Raise { level: Level::SIXTH, evidence: String::new() });
                Operation::InitSetting { node: node(2), name: "hold-limit".into(), value: "7".into() }
            },
            |bench| {
                drop(bench.done(Operation::SetSetting { name: "hold-limit".into(), value: String::new() }))
            },
            Expected::NoChange(Done::Updated),
        ),
        library(),
        search_index(),
        configured_user(),
        revocation(),
        fence(),
        case(
            "a statement that a host is powered off, after its node has come back",
            |bench| Operation::PoweredOff { node: node(2), incarnation: bench.incarnation(2) },
            |bench| next_incarnation(bench, 2),
            Expected::Refused("STALEINCARNATION"),
        ),
        loss(),
        outage(),
        wanted_setting(),
        autopilot_change(),
        autopilot_step(),
        demotion(),
        case(
            "a migration of a replica, after it has its new copy",
            migrates,
            |bench| bench.mark_synced(3),
            Expected::Refused("REPLICASTAYS"),
        ),
        case(
            "a layout, after more changes",
            moves_a_range,
            |bench| next_incarnation(bench, 2),
            Expected::NoChange(Done::Updated),
        ),
        case(
            "a restore, after more changes",
            loses_its_group,
            |bench| next_incarnation(bench, 2),
            Expected::Refused("NOTRESTORED"),
        ),
    ]
}

fn demotion() -> Case {
    Case {
        what: "a demotion, after its switchover was aborted",
        command: |bench| {
            *bench = pairing::source();
            pairing::request(bench, PairingStep::Demote { attempt: 1 })
        },
        moves_on: |bench| pairing::take(bench, pairing::abort(1)),
        then: Expected::Refused("PAIRING"),
    }
}

fn library() -> Case {
    Case {
        what: "a library, after it was deleted",
        command: |bench| {
            bench.done(Operation::Raise { level: Level::SIXTH, evidence: String::new() });
            let library = Library { name: "a".into(), code: b"code".to_vec(), functions: Vec::new() };
            Operation::Libraries(LibraryChange::Load {
                libraries: vec![library.into()],
                policy: Policy::Append,
            })
        },
        moves_on: |bench| drop(bench.done(Operation::Libraries(LibraryChange::Delete { name: "a".into() }))),
        then: Expected::NewRequest,
    }
}

fn search_index() -> Case {
    fn row() -> IndexRow {
        IndexRow { name: "a".into(), ..IndexRow::default() }
    }
    Case {
        what: "a search index, after it was dropped",
        command: |bench| {
            bench.done(Operation::Raise { level: Level::NINTH, evidence: String::new() });
            Operation::SearchIndex(IndexChange::Create(row().into()))
        },
        moves_on: |bench| drop(bench.done(Operation::SearchIndex(IndexChange::Drop(row().into())))),
        then: Expected::NewRequest,
    }
}

fn configured_user() -> Case {
    Case {
        what: "a user from a node's configuration, after it was deleted",
        command: |bench| {
            bench.done(Operation::Raise { level: Level::SIXTH, evidence: String::new() });
            let edit = bench.state.topology().users.edit("a", Some(RuleText(b"on"[..].into())));
            Operation::Users(UserChange { edits: vec![edit], is_first: true, password: None })
        },
        moves_on: |bench| {
            let edits = vec![bench.state.topology().users.edit("a", None)];
            bench.done(Operation::Users(UserChange { edits, is_first: false, password: None }));
        },
        then: Expected::Refused("USERCHANGED"),
    }
}

fn fence() -> Case {
    Case {
        what: "a fence, after it was lifted",
        command: |bench| {
            bench.raise_level();
            bench.take(bench.members(&[2]));
            let row = &bench.state.topology().shards[&shard(1)];
            Operation::Witnesses(WitnessChange::of(row, WitnessStep::Fence, "silent".into()))
        },
        moves_on: |bench| bench.take(WitnessStep::Lift),
        then: Expected::Refused("STALESET"),
    }
}

fn revocation() -> Case {
    Case {
        what: "a revocation, after more changes",
        command: |bench| {
            bench.done(Operation::Raise { level: Level::SIXTH, evidence: String::new() });
            let ada = Identity::new(Kind::Certificate, "ada").expect("a name");
            bench.done(Operation::Access(AccessChange::Grant(Credential::asked(
                ada.clone(),
                Role::Owner,
                None,
            ))));
            Operation::Access(AccessChange::Revoke(ada))
        },
        moves_on: |bench| next_incarnation(bench, 2),
        then: Expected::Refused("NOCREDENTIAL"),
    }
}

fn loss() -> Case {
    Case {
        what: "a declaration of a loss, after its node has come back",
        command: |bench| Operation::Lost {
            node: node(2),
            incarnation: bench.incarnation(2),
            powered_off: true,
        },
        moves_on: |bench| next_incarnation(bench, 2),
        then: Expected::Refused("STALEINCARNATION"),
    }
}

fn turn_autopilot_on(bench: &mut Fixture) -> Operation {
    bench.done(Operation::Raise { level: Level::EIGHTH, evidence: String::new() });
    let (switch, shards, meta_servers) = (Switch::TurnOn, Some(2), Some(3));
    Operation::Autopilot(AutopilotChange { switch, shards, meta_servers, ..AutopilotChange::default() })
}

fn autopilot_change() -> Case {
    Case {
        what: "turning autopilot on, after it has been paused",
        command: turn_autopilot_on,
        moves_on: |bench| {
            _ = bench
                .done(Operation::Autopilot(AutopilotChange { switch: Switch::Pause, ..Default::default() }))
        },
        then: Expected::NoChange(Done::Updated),
    }
}

fn autopilot_step() -> Case {
    Case {
        what: "a step of autopilot, after it has been paused",
        command: |bench| {
            let turn_on = turn_autopilot_on(bench);
            bench.done(turn_on);
            let action = Action::AddReplica { node: node(5), shard: shard(2) };
            Operation::AutopilotStep(AutopilotStep { revision: 1, action, why: String::new() })
        },
        moves_on: autopilot_change().moves_on,
        then: Expected::Refused("AUTOPILOT"),
    }
}

fn outage() -> Case {
    Case {
        what: "the record of an outage, after more changes",
        command: |bench| {
            bench.done(Operation::Raise { level: Level::EIGHTH, evidence: String::new() });
            Operation::Outage(crate::state::Outage {
                from: Default::default(),
                until: Default::default(),
                is_start_known: true,
            })
        },
        moves_on: |bench| next_incarnation(bench, 2),
        then: Expected::NoChange(Done::Noted),
    }
}

fn wanted_setting() -> Case {
    Case {
        what: "a wanted setting, after more changes",
        command: |bench| {
            bench.done(Operation::Raise { level: Level::ELEVENTH, evidence: String::new() });
            crate::state::tests::wanted::wants(None, "timeout", Some("5"))
        },
        moves_on: |bench| next_incarnation(bench, 2),
        then: Expected::NoChange(Done::Updated),
    }
}
