//! The connections that SYNC and PSYNC have taken over. They run no more commands.

use super::{Connection, End};
use crate::commands::framework::session::sync::{FeedRequest, RdbTransfer, end_mark};
use crate::engine::outbox::ReplyConditions;
use crate::replication::feed::{self, Feed, FeedError};
use crate::resp::Reply;
use std::time::Duration;

/// A feed ends if its client reads nothing, or sends nothing, for this long. A Redis replica sends a newline
/// every second while it loads, and an acknowledgement every second afterwards.
const FEED_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest line that the client of a feed may send.
const LINE_BYTES_MAX: usize = 1024;

/// Why a feed has ended.
enum FeedEnd {
    Feed(FeedError),
    Connection(End),
    TimedOut,
}

impl From<FeedError> for FeedEnd {
    fn from(error: FeedError) -> Self {
        Self::Feed(error)
    }
}

impl From<End> for FeedEnd {
    fn from(end: End) -> Self {
        Self::Connection(end)
    }
}

/// Finds the offsets of `REPLCONF ACK` in a client's input, and ignores the rest.
#[derive(Debug, Default)]
struct Acknowledgements {
    /// The newest offset, or `None` before the first.
    offset: Option<u64>,
    is_after_ack: bool,
}

impl Acknowledgements {
    /// Reads the complete lines of `input`, and returns their length.
    fn read(&mut self, input: &[u8]) -> usize {
        let end = memchr::memrchr(b'\n', input).map_or(0, |at| at + 1);
        for word in
            input[..end].split(u8::is_ascii_whitespace).filter(|word| !matches!(word, [] | [b'$', ..]))
        {
            if std::mem::replace(&mut self.is_after_ack, word.eq_ignore_ascii_case(b"ACK")) {
                self.offset = str::from_utf8(word).ok().and_then(|text| text.parse().ok()).or(self.offset);
            }
        }
        end
    }
}

impl Connection {
    /// Streams an RDB file as fast as the client reads it, and then closes the connection.
    pub(super) async fn send_rdb(&mut self, mut transfer: Box<RdbTransfer>) -> Result<(), End> {
        let mut first = Reply::over(Vec::new(), self.session.resp);
        match transfer.next(&self.core).await {
            Ok(header) => first.raw(&header.unwrap_or_default()),
            Err(why) => first.error(&why.into()),
        }
        let mut next = Some(first.into_bytes());
        while let Some(piece) = next {
            let sent = crate::engine::awake::timeout(FEED_TIMEOUT, self.send_when_drained(piece)).await;
            sent.map_err(|_| End::Killed)??;
            // Without the closing mark, the client knows that the file is incomplete.
            next = transfer.next(&self.core).await.map_err(|why| {
                tracing::warn!("a client of SYNC is disconnected: {why}");
                End::Killed
            })?;
        }
        Err(End::Closed)
    }

    async fn send_when_drained(&mut self, bytes: Vec<u8>) -> Result<(), End> {
        self.drain_output_to(0).await?;
        if self.client_guard.client().is_killed() {
            // Deleting the client's ACL user closes only the read side of the socket. A loop that never reads
            // would not notice that.
            return Err(End::Killed);
        }
        self.send(bytes, ReplyConditions::default()).await
    }

    /// Answers PSYNC, until the feed or the connection ends.
    pub(super) async fn send_feed(&mut self, request: Box<FeedRequest>) -> Result<(), End> {
        self.client_guard.client().note_feed();
        let client = request.progress.lock().address;
        tracing::info!(%client, "a client of PSYNC gets a full sync");
        let Err(end) = self.run_feed(&request).await;
        match end {
            FeedEnd::Feed(why) => {
                tracing::warn!(%client, "a client of PSYNC is disconnected, and needs a full sync: {why}")
            }
            FeedEnd::TimedOut => {
                tracing::warn!(%client, "a client of PSYNC has not read or sent anything for 60 s: the connection is closed")
            }
            FeedEnd::Connection(End::Failed(error)) => {
                tracing::info!(%client, "a client of PSYNC has left: {error}")
            }
            FeedEnd::Connection(_) => tracing::info!(%client, "a client of PSYNC has left"),
        }
        Err(End::Killed)
    }

    async fn run_feed(&mut self, request: &FeedRequest) -> Result<std::convert::Infallible, FeedEnd> {
        let core = self.core.clone();
        let mut feed = Feed::begin(&core.engine, request.dialect).await?;
        let (mark, mut offset) = (end_mark(&core), feed.batch());
        self.send_in_time(
            format!("+FULLRESYNC {} {offset}\r\n$EOF:{mark}\r\n", feed::id(&core.engine)).into(),
        )
        .await?;
        loop {
            let permit = core.multi_lane_permits.acquire().await;
            let Some(piece) = feed.next_file_piece().await? else { break };
            drop(permit);
            self.send_in_time(piece).await?;
        }
        self.send_in_time(mark.into()).await?;
        // The client finds the end of the file by its last bytes, so nothing may follow until it has answered.
        let (mut acknowledged, mut last_heard) = (Acknowledgements::default(), core.now());
        loop {
            let is_online = acknowledged.offset.is_some();
            tokio::select! {
                biased;
                read = self.read() => {
                    last_heard = core.now();
                    match read? {
                        Some(read) if read.len == 0 => return Err(End::Closed.into()),
                        Some(_) => self.read_acknowledgements(&mut acknowledged)?,
                        None => self.send_in_time(Vec::new()).await?,
                    }
                }
                () = feed.until_due(), if is_online => {
                    let commands = feed.next_commands().await?;
                    offset += commands.len() as u64;
                    self.send_in_time(commands).await?;
                }
                () = tokio::time::sleep(FEED_TIMEOUT), if !is_online => {}
            }
            if core.now().since(last_heard) >= FEED_TIMEOUT {
                return Err(FeedEnd::TimedOut);
            }
            let mut progress = request.progress.lock();
            (progress.is_online, progress.batch) = (acknowledged.offset.is_some(), feed.batch());
            progress.unacknowledged_bytes = offset.saturating_sub(acknowledged.offset.unwrap_or(offset));
        }
    }

    fn read_acknowledgements(&mut self, acknowledged: &mut Acknowledgements) -> Result<(), End> {
        let len = acknowledged.read(self.input.pending());
        self.input.consume(len);
        if self.input.pending().len() > LINE_BYTES_MAX { Err(End::Killed) } else { Ok(()) }
    }

    async fn send_in_time(&mut self, bytes: Vec<u8>) -> Result<(), FeedEnd> {
        let sent = crate::engine::awake::timeout(FEED_TIMEOUT, self.send_when_drained(bytes)).await;
        Ok(sent.map_err(|_| FeedEnd::TimedOut)??)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgement_is_found_wherever_the_input_is_split() {
        let input = b"\n\n*5\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$3\r\n417\r\n$4\r\nFACK\r\n$1\r\n9\r\n";
        for split in 0..input.len() {
            let mut acknowledged = Acknowledgements::default();
            let consumed = acknowledged.read(&input[..split]);
            acknowledged.read(&input[consumed..]);
            assert_eq!(acknowledged.offset, Some(417), "{split}");
        }
    }
}
