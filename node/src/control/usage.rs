//! Sends this node's usage report to the meta server that it watches.
//!
//! The report shares the connection of the watch, never that of the heartbeats. A failure is ignored: the
//! watch chooses the server, and the next report has all the samples that the server lacks.

use super::incarnation::IncarnationContext;
use bytes::Bytes;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::nodes_client::NodesClient;
use capstan_proto::usage::SAMPLE_INTERVAL;
use std::sync::Arc;
use std::time::Duration;

/// The bounds of the interval between two reports, which the meta server chooses.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// How long a meta server may take to answer a report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends reports until the incarnation ends.
pub(super) async fn run(incarnation: Arc<IncarnationContext>) {
    let (mut interval, mut known_until_ms) = (INTERVAL_MIN, 0);
    loop {
        tokio::time::sleep(interval).await;
        let Some(report) = incarnation.core.usage.lock().report(known_until_ms) else { continue };
        let Some(receipt) = send(&incarnation, report).await else {
            interval = SAMPLE_INTERVAL;
            continue;
        };
        known_until_ms = receipt.newest_sample_ms;
        interval = Duration::from_millis(receipt.next_ms).clamp(INTERVAL_MIN, INTERVAL_MAX);
    }
}

async fn send(incarnation: &IncarnationContext, report: v1::NodeUsage) -> Option<v1::UsageReceipt> {
    let mut server = NodesClient::new(incarnation.watch_group.pick().ok()?.1);
    let report = v1::NodeUsage { node: Bytes::copy_from_slice(&incarnation.node.0), ..report };
    let reply = tokio::time::timeout(REPORT_TIMEOUT, server.report_usage(report)).await.ok()?;
    reply
        .inspect_err(|status| tracing::debug!(%status, "the usage report was not taken"))
        .ok()
        .map(tonic::Response::into_inner)
}
