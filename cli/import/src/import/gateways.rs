//! Decides what an import can do if its source or its target is a gateway.

use super::{Method, Options, Until};
use crate::client::Client;
use crate::{Error, Result};

pub(super) const UNWATCHED_WARNING: &str = "warning: the import cannot reach the nodes behind the target's gateway, so it does not \
     notice a failover or a flush that loses imported keys; check the copy with `capstan compare`";

/// Returns whether one pass of SCAN satisfies `method` and `until`. A gateway allows no more, as it refuses PSYNC.
fn needs_one_pass(method: Method, until: Until) -> bool {
    matches!(
        (method, until),
        (Method::Auto | Method::Scan, Until::CaughtUp) | (Method::Scan, Until::Interrupted)
    )
}

/// Connects to the nodes behind each side that is a gateway. Fails if the `options` ask for more than the
/// gateways allow.
pub(super) async fn prepare(options: &mut Options, source: &mut Client, target: &mut Client) -> Result<()> {
    if source.is_gateway() {
        if !needs_one_pass(options.method, options.until) {
            return Err(Error::Refused(format!(
                "the source {} is a gateway, whose writes the import cannot follow. For a live import, give the client \
                 port of one of its nodes. Or stop the writers, and copy all databases with --method scan",
                options.source.address
            )));
        }
        options.method = Method::Scan;
        // The source's nodes only help to recognise an import of a cluster into itself.
        let _ = source.look_behind_gateway().await;
    }
    let Err(why) = target.look_behind_gateway().await else { return Ok(()) };
    let cuts_over = matches!(options.until, Until::Cutover(_));
    if options.allows_eviction && options.allows_target_writes && !cuts_over {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "the target {} is a gateway, and the import cannot reach the client ports behind it, where it watches for \
         failovers, evictions and other writers: {why}. Run the import where it reaches them. Or import unwatched, \
         with --allow-eviction and --allow-target-writes and without --cutover",
        options.target.address
    )))
}

#[cfg(test)]
mod tests {
    use super::super::Cutover;
    use super::*;
    use std::time::Duration;

    #[test]
    fn gateway_is_no_source_for_a_live_import() {
        let cutover = Until::Cutover(Cutover { max_pause: Duration::ZERO, hold: Duration::ZERO });
        assert!(needs_one_pass(Method::Auto, Until::CaughtUp));
        assert!(needs_one_pass(Method::Scan, Until::Interrupted));
        assert!(!needs_one_pass(Method::Auto, Until::Interrupted));
        assert!(!needs_one_pass(Method::Psync, Until::CaughtUp));
        assert!(!needs_one_pass(Method::Scan, cutover));
    }
}
