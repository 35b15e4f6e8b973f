//! The kinds of command, each of which needs a case with a late duplicate.

use crate::state::Body;

pub(super) const KINDS: [&str; 27] = [
    "Found",
    "Register",
    "Dead",
    "Update",
    "Join",
    "AddSlots",
    "Replicate",
    "Promote",
    "BeginPlanned",
    "EndAttempt",
    "SetSetting",
    "Batch",
    "BeginForced",
    "Drain",
    "Note",
    "Raise",
    "Evict",
    "InitSetting",
    "MoveReplica",
    "Asked",
    "BeginMigration",
    "EndMigration",
    "Layout",
    "Restore",
    "Access",
    "Libraries",
    "Users",
];

/// Returns the name of the command's kind. A new kind needs a name here and a test case.
pub(super) fn kind(body: &Body) -> &'static str {
    match body {
        Body::Found { .. } => "Found",
        Body::Register(_) => "Register",
        Body::Dead { .. } | Body::Exited { .. } => "Dead",
        Body::Update { .. } => "Update",
        Body::Join { .. } => "Join",
        Body::AddSlots { .. } => "AddSlots",
        Body::Replicate { .. } => "Replicate",
        Body::Promote(_) => "Promote",
        Body::BeginPlanned { .. } => "BeginPlanned",
        Body::EndAttempt { .. } => "EndAttempt",
        Body::SetSetting { .. } => "SetSetting",
        Body::Batch(_) => "Batch",
        Body::BeginForced { .. } => "BeginForced",
        Body::Drain { .. } => "Drain",
        Body::Note { .. } => "Note",
        Body::Raise { .. } => "Raise",
        Body::Evict { .. } => "Evict",
        Body::InitSetting { .. } => "InitSetting",
        Body::MoveReplica(_) => "MoveReplica",
        Body::Asked { .. } => "Asked",
        Body::BeginMigration { .. } => "BeginMigration",
        Body::EndMigration { .. } => "EndMigration",
        Body::Layout(_) => "Layout",
        Body::Restore(_) => "Restore",
        Body::Access(_) => "Access",
        Body::Libraries(_) => "Libraries",
        Body::Users(_) => "Users",
        // Another encoding of one of the other kinds.
        Body::Message(_) => "Message",
    }
}
