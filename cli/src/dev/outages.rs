//! Reports in the terminal of the dev cluster when its meta group loses its quorum, and when it is back.

use crate::admin::client::{AskError, Client};
use crate::{output, time};
use capstan_proto::env::Clock;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Prints the start and the end of each outage. The client waits through an ordinary election.
pub(super) async fn report(mut client: Client, clock: &dyn Clock) -> ! {
    let (mut last_quorum, mut is_out) = (clock.boot(), false);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let fault = match client.group().await {
            Ok(group) if group.quorum => None,
            Ok(_) | Err(AskError::NoQuorum(_) | AskError::Unavailable { .. }) => Some("has no quorum"),
            Err(AskError::Unreachable { .. }) => Some("has no quorum, and none of its servers answers"),
            Err(AskError::Unknown { .. } | AskError::Refused(_) | AskError::Undecodable(_)) => continue,
        };
        let now = time::time_of_day(clock.wall().0);
        match (fault, std::mem::replace(&mut is_out, fault.is_some())) {
            (Some(fault), false) => {
                output::line(format!("{now}  outage: the meta group {fault}"));
                output::line("  primaries with witnesses keep serving, but nothing can fail over or change");
            }
            (None, true) => {
                let ms = u64::try_from(clock.boot().since(last_quorum).as_millis()).unwrap_or(u64::MAX);
                output::line(format!(
                    "{now}  the meta group has a quorum again, after {}",
                    output::duration(ms)
                ));
            }
            (Some(_), true) | (None, false) => {}
        }
        if !is_out {
            last_quorum = clock.boot();
        }
    }
}
