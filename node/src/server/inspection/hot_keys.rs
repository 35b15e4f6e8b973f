//! Measures this node's busiest keys for `capstan keys --hot`. `metrics/hotkeys/measurement.rs` ranks them.

use super::other_load::Totals;
use crate::core::NodeCore;
use crate::metrics::hotkeys::measurement::MEASUREMENTS_MAX;
use capstan_proto::key_tally::LISTED_MAX;
use capstan_proto::rpc::v1;
use std::time::Duration;

pub(super) async fn measure(
    core: &NodeCore,
    asked: &v1::HotKeysQuestion,
    duration: Duration,
) -> Result<v1::HotKeysAnswer, String> {
    let (began, before) = (core.now(), Totals::read(core));
    let running = core.hotkeys.measure(asked.order()).ok_or_else(|| {
        format!("it already runs {MEASUREMENTS_MAX} measurements of hot keys: try again in a few seconds")
    })?;
    tokio::time::sleep(duration).await;
    let elapsed_us = core.now().since(began).as_micros() as u64;
    let (commands, mut keys) = running.finish();
    keys.truncate(asked.limit.min(LISTED_MAX) as usize);
    Ok(v1::HotKeysAnswer { elapsed_us, commands, keys, other: Some(Totals::read(core).since(&before)) })
}
