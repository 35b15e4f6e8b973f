//! Lets the subcommands that only read show the last known state while the meta group has no quorum.

use super::client::{self, AskError, Client, Patience, QUORUM_REMEDY};
use super::view::View;
use crate::args::options::AdminOptions;
use crate::logging;
use crate::output::{self, Ended};
use capstan_proto::rpc::v1;
use serde::Serialize;

/// The mark of a cluster state that was read without a quorum. Its fields are added to JSON output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Stale {
    /// Always true.
    stale: bool,
    /// How long ago the state was last known to be current, or `None` if the server does not say.
    state_age_ms: Option<u64>,
}

impl Stale {
    /// Returns `None` if the group has a quorum.
    pub(super) fn of(group: &v1::MembersReply) -> Option<Self> {
        (!group.quorum).then_some(Self { stale: true, state_age_ms: group.state_age_ms })
    }

    /// Describes the state, as in "the last known state, 4.2 s old".
    pub(super) fn describe(self) -> String {
        match self.state_age_ms {
            Some(ms) => format!("the last known state, {} old", output::duration(ms)),
            None => "the last known state, of unknown age".to_owned(),
        }
    }

    pub(super) fn warn(self) {
        logging::error(&format!(
            "the meta group has no quorum: showing {}. To go on, {QUORUM_REMEDY}",
            self.describe()
        ));
    }
}

/// A JSON object, with the fields of [`Stale`] if it was read without a quorum.
#[derive(Serialize)]
pub(super) struct Marked<T> {
    #[serde(flatten)]
    pub(super) value: T,
    #[serde(flatten)]
    pub(super) stale: Option<Stale>,
}

/// Prints `value` as a JSON object.
pub(super) fn json(value: impl Serialize, stale: Option<Stale>) {
    output::json(&Marked { value, stale });
}

/// Prints `rows` as a JSON array of objects.
pub(super) fn json_rows(rows: impl IntoIterator<Item = impl Serialize>, stale: Option<Stale>) {
    output::json(&Vec::from_iter(rows.into_iter().map(|value| Marked { value, stale })));
}

/// Creates the client of a subcommand that only reads.
pub(super) fn connect(options: &AdminOptions) -> Result<Client, Ended> {
    Ok(client::connect(options)?.with_patience(Patience::RestOfElection))
}

/// Returns the result of `read`, which is linearizable if its second argument is true. Without a quorum, it
/// warns the user and reads from the server with the newest state.
pub(super) async fn read<T>(
    client: &mut Client,
    read: impl AsyncFn(&mut Client, bool) -> Result<T, AskError>,
) -> Result<(T, Option<Stale>), AskError> {
    match read(client, true).await {
        // A group that was never founded has no state to show.
        Err(AskError::NoQuorum(outage)) if !outage.members.group.is_empty() => {
            let (value, stale) = (read(client, false).await?, Stale::of(&outage.members));
            stale.into_iter().for_each(Stale::warn);
            Ok((value, stale))
        }
        current => Ok((current?, None)),
    }
}

/// Fetches the current view, or warns the user and returns the last known one.
pub(super) async fn view(client: &mut Client) -> Result<View, AskError> {
    let (reply, stale) = read(client, async |client, linearizable| client.state(linearizable).await).await?;
    Ok(View::read(reply)?.marked(stale))
}
