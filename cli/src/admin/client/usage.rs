//! Collects usage reports. Each data node sends its report to one meta server, so all servers are asked.

use super::{Admin, CallResult, Client};
use capstan_proto::env::BoxFuture;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a server may take. A slower one is left out, so that it does not delay the others' reports.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// Returns the newest report of each of the `detailed` nodes, or a short one of all nodes if none is
    /// named. A server of `group` that does not answer, or runs an earlier release, is skipped.
    pub(in crate::admin) async fn usage(
        &mut self,
        group: &v1::MembersReply,
        detailed: &[NodeId],
    ) -> BTreeMap<NodeId, v1::NodeUsage> {
        let request = v1::UsageRequest { detailed: detailed.iter().map(|id| id.0.to_vec().into()).collect() };
        let call = move |mut admin: Admin| -> BoxFuture<'static, _> {
            let request = request.clone();
            Box::pin(async move { admin.usage(request).await })
        };
        let reachable = group.members.iter().filter(|member| member.reachable);
        let servers = Vec::from_iter(reachable.map(|member| self.server(&member.address)));
        let mut calls = Vec::new();
        for server in &servers {
            calls.push(tokio::time::timeout(ANSWER_TIMEOUT, server.call(&call, ANSWER_TIMEOUT)));
        }
        let mut reports = Vec::new();
        for answer in join_all(calls).await {
            if let Ok(CallResult::Reply(reply)) = answer {
                reports.extend(reply.nodes);
            }
        }
        // The newest report of a node comes last, and replaces the others.
        reports.sort_by_key(|report| std::cmp::Reverse(report.age_ms));
        reports
            .into_iter()
            .filter_map(|report| Some((NodeId::from_slice(&report.node).ok()?, report)))
            .collect()
    }
}
