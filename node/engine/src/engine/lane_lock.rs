//! Locks a lane from an async task.

use capstan_node_store::{Lane, Lanes, Written};

/// Runs `act` under the lock of lane `number`, after waiting for any long command that holds it.
pub async fn with_lane<T>(lanes: &Lanes, number: usize, act: impl FnOnce(&mut Lane) -> T) -> T {
    write_in_lane(lanes, number, act).await.0
}

/// Like [`with_lane`], but also returns what `act` has written.
pub(crate) async fn write_in_lane<T>(
    lanes: &Lanes,
    number: usize,
    act: impl FnOnce(&mut Lane) -> T,
) -> (T, Written) {
    loop {
        let busy = match lanes.enter(number) {
            Ok(mut lane) => return (act(&mut lane), lane.release()),
            Err(busy) => busy,
        };
        lanes.turn(busy).await;
    }
}
