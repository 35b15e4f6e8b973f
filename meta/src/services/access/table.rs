//! The table of the roles required for each gRPC route and each admin command. It does no I/O. A route that
//! is not listed requires the cluster secret.

use capstan_proto::access::Role::{self, Operator, Owner, Viewer};
use capstan_proto::migration::{Migration, MigrationKind};
use capstan_proto::rpc::v1::{
    self, asked::Ask, autopilot_change::Switch, change_members_request::Change, verb::Verb,
};
use capstan_proto::settings;

/// The minimum authorization that a caller must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Requirement {
    Nothing,
    Role(Role),
    /// The cluster secret, for calls between servers. Such calls could be used to forge any state, so no
    /// token or certificate is sufficient.
    Secret,
}

const ROUTES: &[(&str, Requirement)] = &[
    ("/grpc.health.v1.Health/Check", Requirement::Nothing),
    ("/grpc.health.v1.Health/Watch", Requirement::Nothing),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Requirement::Nothing),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Requirement::Nothing),
    ("/capstan.v1.Admin/WhoAmI", Requirement::Role(Viewer)),
    ("/capstan.v1.Admin/State", Requirement::Role(Viewer)),
    ("/capstan.v1.Admin/History", Requirement::Role(Viewer)),
    ("/capstan.v1.Admin/Past", Requirement::Role(Viewer)),
    ("/capstan.v1.Admin/Members", Requirement::Role(Viewer)),
    ("/capstan.v1.Admin/Outcome", Requirement::Role(Viewer)),
    ("/capstan.v1.Admin/Usage", Requirement::Role(Viewer)),
    ("/capstan.v1.Admin/PreviewAutopilot", Requirement::Role(Viewer)),
    ("/capstan.v1.Watch/Watch", Requirement::Role(Viewer)),
    // Each kind of question has its own role: see `capstan_proto::inspection`.
    ("/capstan.v1.Inspection/Inspect", Requirement::Role(Viewer)),
    // Individual requests on these routes may require a higher role: see `ChangeRequest`.
    ("/capstan.v1.Admin/Propose", Requirement::Role(Operator)),
    ("/capstan.v1.Admin/ChangeMembers", Requirement::Role(Operator)),
    ("/capstan.v1.Admin/Renew", Requirement::Role(Operator)),
    ("/capstan.v1.Admin/Credentials", Requirement::Role(Owner)),
    ("/capstan.v1.Nodes/Register", Requirement::Secret),
    ("/capstan.v1.Nodes/Heartbeat", Requirement::Secret),
    ("/capstan.v1.Nodes/Dead", Requirement::Secret),
    ("/capstan.v1.Nodes/ReportUsage", Requirement::Secret),
    ("/capstan.v1.Inspection/Questions", Requirement::Secret),
    ("/capstan.v1.Inspection/Reply", Requirement::Secret),
    ("/capstan.v1.Raft/Call", Requirement::Secret),
];

/// The settings that the `Operator` role may change. The others need the `Owner` role, because they control
/// how much data a failure can lose, or how long history and logs are kept.
const OPERATOR_SETTINGS: [&str; 6] = [
    settings::HOLD_LIMIT,
    settings::MIGRATION_BARRIER,
    settings::MIGRATION_RATE,
    settings::MIGRATIONS_PER_NODE,
    settings::REPLICA_MIGRATION,
    settings::UNFINISHED_CREATE,
];

/// Returns the authorization that the gRPC route `path` requires, and the route's name for error messages. An
/// unknown path requires the cluster secret, and is not repeated in the name.
pub(super) fn route(path: &str) -> (Requirement, &'static str) {
    let found = ROUTES.iter().find(|(route, _)| *route == path);
    found.map_or((Requirement::Secret, "an unknown route"), |(route, need)| {
        (*need, route.trim_start_matches('/'))
    })
}

/// An admin request that changes something. Its required role can depend on its contents, and it has an
/// author.
pub(in crate::services) trait ChangeRequest {
    /// Returns the minimum role for this request, and a description of the operation.
    fn required_role(&self) -> (Role, &'static str);
    /// Returns the request's author field.
    fn author(&mut self) -> &mut String;
}

impl ChangeRequest for v1::ProposeRequest {
    fn required_role(&self) -> (Role, &'static str) {
        self.verb
            .as_ref()
            .and_then(|verb| verb.verb.as_ref())
            .map_or((Owner, "an unknown operation"), command_role)
    }

    fn author(&mut self) -> &mut String {
        &mut self.author
    }
}

fn command_role(verb: &Verb) -> (Role, &'static str) {
    let keeps_keys = |asked: &v1::Migration| {
        Migration::try_from(asked.clone())
            .is_ok_and(|it| it.way == MigrationKind::Copied && it.target.is_some())
    };
    let switch_only = |switch: Switch| v1::AutopilotChange { switch: switch.into(), ..Default::default() };
    let is_balance_only = |change: &v1::AutopilotChange| {
        change.balance.is_some()
            && v1::AutopilotChange { balance: None, ..change.clone() } == v1::AutopilotChange::default()
    };
    match verb {
        Verb::Failover(v1::FailoverVerb { kind: 0, .. }) | Verb::EndAttempt(_) => {
            (Operator, "a planned failover")
        }
        Verb::Failover(_) => (Owner, "a forced failover"),
        Verb::Drain(_) => (Operator, "a drain"),
        Verb::Join(_) | Verb::Replicate(_) | Verb::AddSlots(_) => (Operator, "adding a node or slots"),
        Verb::Evict(_) | Verb::Asked(v1::Asked { ask: Some(Ask::Forget(_)), .. }) => {
            (Operator, "removing a node")
        }
        Verb::Asked(_) => (Owner, "opening a slot or changing its owner directly"),
        Verb::BeginMigration(asked) if keeps_keys(asked) => (Operator, "moving slots"),
        Verb::BeginMigration(_) => (Owner, "moving slots without their keys"),
        Verb::CancelMigration(_) => (Operator, "cancelling a migration"),
        Verb::SetSetting(setting) if OPERATOR_SETTINGS.contains(&&*setting.name) => {
            (Operator, "changing this setting")
        }
        Verb::SetSetting(_) | Verb::Want(_) => (Owner, "changing this setting"),
        Verb::Autopilot(change) if [Switch::Pause, Switch::Resume].map(switch_only).contains(change) => {
            (Operator, "pausing or resuming autopilot")
        }
        Verb::Autopilot(change) if is_balance_only(change) => (Operator, "choosing the balance of the slots"),
        Verb::Autopilot(_) => (Owner, "changing what autopilot aims at"),
        Verb::Lost(_) => (Owner, "declaring a node lost"),
        Verb::Stopped(_) => (Owner, "stating that a shard's processes are gone"),
        Verb::Layout(_) => (Owner, "declaring a layout"),
        Verb::Restore(_) => (Owner, "restoring a cluster state"),
        Verb::Libraries(_) => (Owner, "changing function libraries"),
        Verb::SearchIndex(_) => (Owner, "changing search indexes"),
        Verb::Users(_) => (Owner, "changing ACL users"),
        Verb::Pairing(_) => (Owner, "changing the pairing with another cluster"),
        Verb::Access(_) => (Owner, "granting or revoking access"),
    }
}

impl ChangeRequest for v1::ChangeMembersRequest {
    fn required_role(&self) -> (Role, &'static str) {
        match self.change {
            Some(Change::Lead(_)) => (Operator, "transferring the meta leadership"),
            Some(Change::Add(_) | Change::Remove(_) | Change::Replace(_) | Change::Moved(_)) | None => {
                (Owner, "changing the meta servers")
            }
        }
    }

    fn author(&mut self) -> &mut String {
        &mut self.author
    }
}

impl ChangeRequest for v1::RenewRequest {
    fn required_role(&self) -> (Role, &'static str) {
        (Operator, "a rolling restart")
    }

    fn author(&mut self) -> &mut String {
        &mut self.author
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use std::collections::BTreeSet;

    #[test]
    fn the_table_names_exactly_the_routes_of_the_proto_file() {
        let (mut service, mut declared) = ("", BTreeSet::new());
        let files = [
            include_str!("../../../../proto/capstan/v1/meta.proto"),
            include_str!("../../../../proto/capstan/v1/inspection.proto"),
        ];
        for line in files.into_iter().flat_map(str::lines) {
            match Vec::from_iter(line.trim().split([' ', '(']))[..] {
                ["service", name, ..] => service = name,
                ["rpc", name, ..] => _ = declared.insert(format!("/capstan.v1.{service}/{name}")),
                _ => {}
            }
        }
        let named = ROUTES.iter().map(|(route, _)| route.to_string()).filter(|it| it.starts_with("/capstan"));
        assert_eq!(BTreeSet::from_iter(named), declared);
        assert!(declared.iter().all(|path| route(path).0 != Requirement::Nothing));
        assert_eq!(route("/capstan.v1.Admin/State/").0, Requirement::Secret);
    }

    #[test]
    fn operator_may_use_only_commands_that_lose_no_data() {
        // An empty message under each field number yields every kind of admin command, plus an unknown one.
        let empty = |field: u32| {
            let mut bytes = Vec::new();
            prost::encoding::bytes::encode(field, &Vec::<u8>::new(), &mut bytes);
            v1::ProposeRequest { verb: v1::Verb::decode(&bytes[..]).ok(), ..Default::default() }
        };
        let allowed = Vec::from_iter((1..100).filter(|field| empty(*field).required_role().0 < Owner));
        assert_eq!(allowed, [1, 2, 3, 5, 6, 8, 11, 12]);
        assert_eq!(
            command_role(&Verb::Failover(v1::FailoverVerb { kind: 1, ..Default::default() })).0,
            Owner
        );
        let asked = |ask| command_role(&Verb::Asked(v1::Asked { ask: Some(ask), ..Default::default() })).0;
        assert_eq!(
            [Ask::Forget(Default::default()), Ask::DelSlots(Default::default())].map(asked),
            [Operator, Owner]
        );
        let moved = |(way, has_target): (u32, bool)| {
            let id = Some(v1::MigrationId { source: vec![1; 20].into(), attempt: 0 });
            let (target, slots) = (has_target.then(|| vec![2; 20].into()), vec![v1::SlotRun::default()]);
            command_role(&Verb::BeginMigration(v1::Migration {
                id,
                target,
                slots,
                way,
                forbids_eviction: false,
            }))
            .0
        };
        assert_eq!([(0, true), (0, false), (1, true), (2, true)].map(moved), [Operator, Owner, Owner, Owner]);
        let autopilot = |(switch, shards): (Switch, Option<u32>)| {
            command_role(&Verb::Autopilot(v1::AutopilotChange {
                switch: switch.into(),
                shards,
                ..Default::default()
            }))
            .0
        };
        let changes = [
            (Switch::Pause, None),
            (Switch::Resume, None),
            (Switch::Resume, Some(1)),
            (Switch::TurnOn, None),
        ];
        assert_eq!(changes.map(autopilot), [Operator, Operator, Owner, Owner]);
        let balanced = |shards: Option<u32>| {
            let balance = Some(v1::Balance::default());
            command_role(&Verb::Autopilot(v1::AutopilotChange { balance, shards, ..Default::default() })).0
        };
        assert_eq!([None, Some(1)].map(balanced), [Operator, Owner]);
        let set = |name: &str| {
            command_role(&Verb::SetSetting(v1::Setting { name: name.into(), value: String::new() })).0
        };
        assert_eq!(["migration-rate", "history-length", "write-safety"].map(set), [Operator, Owner, Owner]);
    }
}
