//! Detects migrations that wait for something.

use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::migration::MigrationProgress;
use crate::admin::view::View;
use crate::output::printable;

pub(super) fn stalled(view: &View) -> Vec<Finding> {
    let all = view.topology.migrations.values().map(|migration| MigrationProgress::of(view, migration));
    let finding = |MigrationProgress { name, from, trouble, .. }| {
        let what = format!("migration {name} is stalled, and no backup can be made until it ends: {trouble}");
        Finding::new(Kind::MigrationStalled, Subject::Shard(from), printable(&what))
            .advise(format!("remove the cause, or run `capstan migrations --cancel {name}`"))
    };
    all.filter(|progress| !progress.trouble.is_empty()).map(finding).collect()
}
