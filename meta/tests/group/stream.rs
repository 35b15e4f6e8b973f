//! A stream of commands, and the check that each acknowledged one was applied exactly once.

use crate::asker::{Answer, TestClient};
use crate::servers::Server;
use capstan_proto::ids::RequestId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

const SOON: Duration = Duration::from_secs(20);
/// The time after which a client stops waiting for a command and records its outcome as unknown.
const COMMAND_TIMEOUT: Duration = Duration::from_millis(1500);

/// The outcomes that the clients received.
#[derive(Default)]
struct Outcomes {
    done: Vec<RequestId>,
    rejected: Vec<RequestId>,
    unknown: Vec<(RequestId, String)>,
}

/// Clients that send commands until they are stopped. Every seventh command is invalid.
pub(crate) struct Stream {
    end: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
    clients: Vec<JoinHandle<Outcomes>>,
}

impl Stream {
    pub(crate) fn start(servers: &[Server], clients: usize) -> Self {
        let (end, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let client = |_| {
            let (mut asker, end, count) =
                (TestClient::of(servers), Arc::clone(&end), Arc::clone(&acknowledged));
            tokio::spawn(async move {
                let mut told = Outcomes::default();
                let mut n = 0u32;
                while !end.load(Ordering::Relaxed) {
                    n += 1;
                    let id = asker.fresh_id();
                    let value =
                        if n.is_multiple_of(7) { "nonsense".to_owned() } else { (1000 + n).to_string() };
                    match asker.set(id, &value, COMMAND_TIMEOUT).await {
                        Answer::Done { .. } => {
                            told.done.push(id);
                            count.fetch_add(1, Ordering::Relaxed);
                        }
                        Answer::Rejected(_) => told.rejected.push(id),
                        Answer::Unknown(_) => told.unknown.push((id, value)),
                    }
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                told
            })
        };
        Self { clients: (0..clients).map(client).collect(), end, acknowledged }
    }

    /// Waits until `by` more commands have been acknowledged.
    pub(crate) async fn wait_for_progress(&self, by: usize) {
        let wanted = self.acknowledged.load(Ordering::Relaxed) + by;
        let grows = async {
            while self.acknowledged.load(Ordering::Relaxed) < wanted {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), grows)
            .await
            .expect("the stream of commands stands still");
    }

    /// Stops the clients, resolves unknown outcomes by retrying with the same request id, and checks the
    /// history.
    pub(crate) async fn check(self, servers: &[Server]) -> (usize, usize, usize) {
        self.end.store(true, Ordering::Relaxed);
        let mut all = Outcomes::default();
        for client in self.clients {
            let told = client.await.expect("no panic");
            all.done.extend(told.done);
            all.rejected.extend(told.rejected);
            all.unknown.extend(told.unknown);
        }
        let counts = (all.done.len(), all.rejected.len(), all.unknown.len());
        let mut asker = TestClient::of(servers);
        for (id, value) in all.unknown {
            match asker.set(id, &value, SOON).await {
                Answer::Done { .. } => all.done.push(id),
                Answer::Rejected(_) => all.rejected.push(id),
                Answer::Unknown(why) => panic!("{id} stays unknown: {why}"),
            }
        }
        let done = asker.events_by_author().await;
        for id in all.done {
            assert_eq!(done.get(&id.to_string()), Some(&1), "{id} was acknowledged");
        }
        for id in all.rejected {
            assert_eq!(done.get(&id.to_string()), None, "{id} was rejected");
        }
        counts
    }
}
