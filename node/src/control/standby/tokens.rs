//! Tells the other cluster's calls from those of any client that has the password of the link's user.
//!
//! The coordinator records the digest of the other cluster's token from a reply, which comes from an address that this
//! cluster has chosen. A call without that token is answered, but changes no existing pairing.

use super::coordinator::caller::CALL_TIMEOUT;
use super::coordinator::peer::Peer;
use super::questions;
use crate::control::Control;
use capstan_proto::call_token::{CallToken, CallTokens, TokenDigest};
use capstan_proto::env::Random;
use capstan_proto::level::Level;
use capstan_proto::pairing::Pairing;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::pairing_change::Change;
use capstan_proto::topology::Topology;
use std::sync::Arc;

/// Returns whether `token` is that of the other cluster. Below feature level 11, every caller counts as that cluster.
pub(crate) fn is_recorded(topology: &Topology, token: &[u8]) -> bool {
    let recorded = topology.pairing.as_ref().and_then(|own| own.tokens.peer_digest);
    topology.level < Level::STANDBY_SAFEGUARDS || has_digest(token, recorded)
}

/// Asks the other cluster whether `token` is its own. This covers the seconds before the coordinator records a new
/// token.
pub(super) async fn is_confirmed(core: &Arc<Control>, token: &[u8]) -> bool {
    if CallToken::read(token).is_none() {
        return false;
    }
    let reached = tokio::time::timeout(CALL_TIMEOUT / 2, questions::reach(core, "")).await;
    matches!(reached, Ok(Ok((_, reply))) if has_digest(token, TokenDigest::read(&reply.peer.summary.token_digest)))
}

/// Returns the change with which a source that knows no token of its standby records the first caller's. It may be
/// unable to call the standby, and must still hear of a promotion. A reply corrects the record.
pub(super) fn record_first(topology: &Topology, token: &[u8]) -> Option<Change> {
    topology.pairing.as_ref().filter(|own| own.role.is_source() && own.tokens.peer_digest.is_none())?;
    let digest = CallToken::read(token).filter(|_| topology.level >= Level::STANDBY_SAFEGUARDS)?.digest();
    Some(Change::Tokens(v1::CallTokens {
        peer_digest: TokenDigest::write(Some(digest)),
        ..Default::default()
    }))
}

fn has_digest(token: &[u8], digest: Option<TokenDigest>) -> bool {
    CallToken::read(token).is_some_and(|token| Some(token.digest()) == digest)
}

/// Returns the change that gives the pairing `own` a token, or records the digest in the reply of `peer`.
pub(super) fn change(own: &Pairing, peer: Option<&Peer>, random: &dyn Random) -> Option<Change> {
    let CallTokens { own: token, peer_digest: recorded } = own.tokens;
    let new_token = token.is_none().then(|| {
        let mut token = CallToken([0; 32]);
        random.fill(&mut token.0);
        token
    });
    let new_digest = peer
        .filter(|peer| peer.side_of(own).is_some())
        .and_then(|peer| TokenDigest::read(&peer.summary.token_digest))
        .filter(|digest| Some(*digest) != recorded);
    let tokens =
        v1::CallTokens { own: CallToken::write(new_token), peer_digest: TokenDigest::write(new_digest) };
    (new_token.is_some() || new_digest.is_some()).then_some(Change::Tokens(tokens))
}
