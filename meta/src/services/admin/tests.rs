//! Tests of the Admin service's replies.

use super::*;
use capstan_proto::ids::{AttemptId, NodeId};
use capstan_proto::rpc::v1::finished_request::Outcome as Wire;

fn told(outcome: &Outcome) -> (v1::ProposeReply, Option<Wire>) {
    let mut reply = reply(outcome, false, Version::default());
    let all = reply.finished.take().and_then(|finished| finished.outcome);
    (reply, all)
}

#[test]
fn legacy_and_current_reply_fields_agree() {
    let done = |done| Outcome::Done { version: Version::default(), done };
    let (first, all) = told(&done(Done::AttemptBegun { attempt: AttemptId(3) }));
    assert_eq!((first.done, first.attempt, all), (true, 3, Some(Wire::AttemptBegun(3))));
    let clamped_from = Some("10".to_owned());
    let (first, all) = told(&done(Done::SettingStored { value: "3000".into(), clamped_from }));
    assert_eq!(first.note, "10 is out of bounds: set to 3000");
    assert!(matches!(all, Some(Wire::Setting(setting)) if setting.value == "3000"));
    let node = NodeId([7; 20]);
    let (first, all) = told(&Outcome::Rejected(Rejection::UnknownNode { node }));
    let Some(Wire::Refused(refusal)) = all else { panic!("{all:?}") };
    assert_eq!((first.rejected_code, first.rejected_why), (refusal.code, refusal.text));
    assert_eq!(refusal.redis, format!("Unknown node {node}"));
}
