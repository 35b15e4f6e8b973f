//! `capstan standby detach`: ends the pairing on this side, and on the source's if this is not the source.

use super::concerns::Concerns;
use super::{UNPAIRED, ask, commit, print_nothing_to_do, side};
use crate::admin::client::Client;
use crate::admin::view::View;
use crate::admin::{change, prompt};
use crate::args::standby::StandbyArgs;
use crate::output::{self, Ended, counted};
use crate::progress::StatusLines;
use capstan_proto::pairing::Pairing;
use capstan_proto::rpc::v1::{pairing_change::Change, peer_question::Request};
use std::time::Duration;

/// How long each node has to report its memory. A node that is gone must not delay the command much.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(mut client: Client, args: &StandbyArgs) -> Result<Ended, Ended> {
    let (steps, json) = (args.confirm_options(), args.options.json);
    let view = View::fetch(&mut client).await?;
    let Some(own) = view.topology.pairing.as_deref() else { return Ok(print_nothing_to_do(UNPAIRED, json)) };
    let mut lines = StatusLines::new(json);
    if !own.role.is_source() {
        // Like a promotion, this must work when nothing else does, so no concern refuses it.
        let inspector = client.inspector().await?;
        let Concerns { refusals, warnings } = ask::own_concerns(&inspector, &view, CHECK_TIMEOUT).await;
        refusals.iter().chain(&warnings).for_each(|concern| lines.warn(concern));
    }
    if steps.dry_run {
        return Ok(change::print_dry_run(&consequence(own), json));
    }
    lines.print(&consequence(own));
    prompt::confirm(steps, "End the pairing?").await?;
    super::unfinished::inherit_restore_marker(&mut client, &view, CHECK_TIMEOUT).await?;
    // A standby would refuse the call: no other cluster can make it writable.
    let untold = if own.role.is_source() {
        Some("the standby was not told, and stays read-only until you detach or promote it".to_owned())
    } else {
        tell_source(&mut client, &view, own)
            .await?
            .err()
            .map(|why| format!("the source was not told, so run `capstan standby detach` there too: {why}"))
    };
    commit(&mut client, Some(own.generation), Change::Detach(true)).await?;
    let said = format!("the pairing has ended; {}", untold.as_deref().unwrap_or("the source was told"));
    if json {
        output::json(&serde_json::json!({ "done": true, "said": said, "peer_was_told": untold.is_none() }));
    } else {
        output::line(said);
    }
    Ok(Ended::Success)
}

/// Asks the source to end its side. The inner error says why the source may still be paired.
async fn tell_source(client: &mut Client, view: &View, own: &Pairing) -> Result<Result<(), String>, Ended> {
    let inspector = client.inspector().await?;
    let called = ask::call(&inspector, view, "", Some(Request::Detach(true))).await?;
    Ok(called.and_then(|source| match source.side_of(own) {
        None => Ok(()),
        Some(theirs) if source.failure.is_empty() => Err(format!("it has the role {}", theirs.role.name())),
        Some(_) => Err(source.failure.clone()),
    }))
}

/// Says what the end of the pairing means for this cluster.
fn consequence(own: &Pairing) -> String {
    if own.role.is_source() {
        return "this cluster goes on accepting writes, and no longer has a standby. The standby can follow again \
                only after it is detached and emptied".to_owned();
    }
    let missing = match side::uncopied_slots(own) {
        0 => String::new(),
        slots => format!(", which lacks the source's keys of {}", counted(slots.into(), "slot")),
    };
    format!(
        "this cluster keeps its data{missing}, and accepts writes, independently of the other cluster. To follow \
         a source again, it must be emptied"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::standby::fixtures::{own, paired, range};
    use capstan_proto::pairing::PairRole;

    #[test]
    fn consequence_names_the_slots_without_a_copy() {
        let mut view = paired(PairRole::Standby);
        assert!(consequence(own(&mut view)).contains("keeps its data, and accepts writes"));
        own(&mut view).uncopied = vec![range(0, 1)];
        assert!(consequence(own(&mut view)).contains("lacks the source's keys of 2 slots"));
        assert!(consequence(own(&mut paired(PairRole::Active))).contains("no longer has a standby"));
    }
}
