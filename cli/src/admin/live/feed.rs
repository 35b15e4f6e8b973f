//! Repeatedly asks the meta group for the cluster's state, its members and the nodes' usage, and the primaries for
//! the state of the pair.
//!
//! Each of the four has its own loop, so that a server which is slow to answer one question does not delay
//! the others. Only the loop of the state publishes.

use super::{MetaReplies, Picture, ReadFailure, timeline};
use crate::admin::client::{AskError, Client, Patience};
use crate::admin::monitoring::status;
use crate::admin::standby::findings::Observation;
use crate::admin::view::View;
use capstan_proto::env::{Clock, RealClock};
use capstan_proto::rpc::v1;
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The interval between two pictures while nothing is known to have changed.
const INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two reads of the state is the larger of these two. It grows with the cluster,
/// because a read costs the meta leader about 600 bytes per node.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(50);
const READ_INTERVAL_PER_NODE: Duration = Duration::from_micros(250);
/// The delay of a second read after a change, by which time the nodes have reported that they applied it.
const FOLLOW_UP: Duration = Duration::from_millis(250);
/// The pause between two questions to the primaries of a paired cluster is the larger of these two.
const PAIR_INTERVAL_MIN: Duration = Duration::from_secs(2);
const PAIR_INTERVAL_PER_SHARD: Duration = Duration::from_millis(10);
/// How many of the newest known events are read again, because the history may merge them with later ones.
const REREAD_EVENTS: usize = 16;

/// A source of pictures.
pub(in crate::admin) struct Feed<'a> {
    pub(in crate::admin) client: Client,
    /// The number of events to keep.
    pub(in crate::admin) events_max: usize,
    /// Notified when the cluster state is known to have changed.
    pub(in crate::admin) changed: &'a Notify,
}

impl Feed<'_> {
    /// Passes a new picture to `publish` about every second, and soon after each change. Never returns.
    pub(in crate::admin) async fn run(&self, publish: impl Fn(Picture)) -> ! {
        let replies = RefCell::new(MetaReplies::default());
        let mut members_client = self.client.clone().with_patience(Patience::RestOfElection);
        let mut usage_client = self.client.clone();
        while let Err(error) = read_group(&mut members_client, &replies).await {
            let failure = Some(ReadFailure::new(&error, Duration::ZERO));
            publish(Picture::new(MetaReplies { failure, ..MetaReplies::default() }, RealClock.wall()));
            tokio::time::sleep(INTERVAL).await;
        }
        read_usage(&mut usage_client, &replies).await;
        let following_members = async {
            loop {
                tokio::time::sleep(INTERVAL).await;
                // A failure also shows in the read of the state.
                let _ = read_group(&mut members_client, &replies).await;
            }
        };
        let following_usage = async {
            loop {
                tokio::time::sleep(INTERVAL).await;
                read_usage(&mut usage_client, &replies).await;
            }
        };
        let following_pair = async {
            let mut client = self.client.clone();
            loop {
                let shards = replies.borrow().view.topology.shards.len() as u32;
                tokio::time::sleep(PAIR_INTERVAL_MIN.max(PAIR_INTERVAL_PER_SHARD * shards)).await;
                read_pair(&mut client, &replies).await;
            }
        };
        tokio::select! {
            biased;
            never = self.follow_state(&replies, publish) => never,
            never = following_members => never,
            never = following_usage => never,
            never = following_pair => never,
        }
    }

    async fn follow_state(&self, replies: &RefCell<MetaReplies>, publish: impl Fn(Picture)) -> ! {
        let (mut client, mut read_at) = (self.client.clone(), RealClock.boot());
        let mut is_first = true;
        loop {
            let version_before = replies.borrow().view.topology.version;
            let failure = self.read_state(&mut client, replies).await.err();
            // A front end may print only the first picture.
            if std::mem::take(&mut is_first) {
                read_pair(&mut client, replies).await;
            }
            let now = RealClock.boot();
            read_at = if failure.is_none() { now } else { read_at };
            let failure = failure.map(|error| ReadFailure::new(&error, now.since(read_at)));
            let picture = Picture::new(MetaReplies { failure, ..replies.borrow().clone() }, RealClock.wall());
            let pause = READ_INTERVAL_MIN.max(READ_INTERVAL_PER_NODE * picture.nodes.len() as u32);
            let interval = if picture.view.topology.version == version_before { INTERVAL } else { FOLLOW_UP };
            publish(picture);
            tokio::time::sleep(pause).await;
            let _ = tokio::time::timeout(interval.saturating_sub(pause), self.changed.notified()).await;
        }
    }

    async fn read_state(&self, client: &mut Client, replies: &RefCell<MetaReplies>) -> Result<(), AskError> {
        let has_quorum = replies.borrow().group.quorum;
        // The server that was given may be cut off from the leader, while others are not.
        client.add_members(&replies.borrow().group);
        let mut reply = client.state(has_quorum).await;
        // A leader does not notice at once that it has lost its quorum.
        if let Err(AskError::NoQuorum(outage)) = reply {
            replies.borrow_mut().group = outage.members;
            reply = client.state(false).await;
        }
        let mut group = replies.borrow().group.clone();
        // The group may have regained its quorum during a read that did not need one.
        group.quorum &= has_quorum;
        let view = status::view_of(reply?, &group)?;
        let (version, known) = (view.topology.version, Arc::clone(&replies.borrow().events));
        let version_before = replies.borrow().view.topology.version;
        if version != version_before || has_new_event(client, &known).await? {
            let known = if version.generation == version_before.generation { &known[..] } else { &[] };
            let events = self.read_events(client, known).await?;
            let mut replies = replies.borrow_mut();
            (replies.events, replies.search_texts) = (Arc::new(events), Arc::default());
        }
        replies.borrow_mut().view = View { leader_stall_ms: client.leader_stall_ms(), ..view };
        Ok(())
    }

    /// Returns the newest events, of which the older ones are taken from `known`.
    async fn read_events(
        &self,
        client: &mut Client,
        known: &[v1::HistoryEvent],
    ) -> Result<Vec<v1::HistoryEvent>, AskError> {
        let limit = self.events_max as u32;
        let mut events = known[..known.len().saturating_sub(REREAD_EVENTS)].to_vec();
        let after_index = events.last().and_then(|event| event.version).map_or(0, |version| version.index);
        let mut newer =
            client.history(v1::HistoryRequest { after_index, limit, ..Default::default() }).await?.events;
        if after_index != 0 && newer.len() >= self.events_max {
            // The reply may end before the newest event.
            events.clear();
            newer = client.history(v1::HistoryRequest { limit, ..Default::default() }).await?.events;
        }
        events.extend(newer);
        events.drain(..events.len().saturating_sub(self.events_max));
        Ok(events)
    }
}

async fn read_group(client: &mut Client, replies: &RefCell<MetaReplies>) -> Result<(), AskError> {
    let mut group = client.group().await?;
    client.add_members(&group);
    client.confirm_lag(&mut group).await;
    replies.borrow_mut().group = group;
    Ok(())
}

/// Returns whether the history goes on after `known`. Some events, such as a new token, leave the topology's
/// version as it is.
async fn has_new_event(client: &mut Client, known: &[v1::HistoryEvent]) -> Result<bool, AskError> {
    let newest = client.history(v1::HistoryRequest { limit: 1, ..Default::default() }).await?.events;
    Ok(newest.last().map(timeline::index) > known.last().map(timeline::index))
}

async fn read_usage(client: &mut Client, replies: &RefCell<MetaReplies>) {
    let group = replies.borrow().group.clone();
    let usage = client.usage(&group, &[]).await;
    replies.borrow_mut().usage = Arc::new(usage);
}

async fn read_pair(client: &mut Client, replies: &RefCell<MetaReplies>) {
    if replies.borrow().view.topology.pairing.is_none() {
        return;
    }
    let MetaReplies { view, group, .. } = replies.borrow().clone();
    let pair = Observation::fetch(client, &view, &group).await;
    replies.borrow_mut().pair = pair;
}
