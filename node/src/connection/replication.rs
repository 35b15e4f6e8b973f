//! The connections that SYNC and PSYNC have taken over. They run no more commands.

use super::{Connection, End};
use crate::commands::framework::session::sync::{FeedRequest, Protocol, RdbTransfer, random_id};
use capstan_node_engine::engine::outbox::ReplyConditions;
use capstan_node_engine::persistence::completeness::CopyError;
use capstan_node_engine::replication::feed::{self, Feed, FeedError, RdbFile};
use capstan_node_resp::{Error, Reply};
use capstan_node_store::command_stream::Follower;
use std::time::Duration;

/// A feed ends if its client reads nothing, or sends nothing, for this long. A Redis replica sends a newline
/// every second while it loads, and an acknowledgement every second afterwards.
const FEED_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between the newlines for a client that waits for the length of its file, as in Redis.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// A client must read this much within `FEED_TIMEOUT`.
const PART_BYTES_MAX: usize = 512 * 1024;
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
            self.send_in_time(piece).await.map_err(|end| match end {
                FeedEnd::Connection(end) => end,
                FeedEnd::TimedOut | FeedEnd::Feed(_) => {
                    tracing::warn!("a client of SYNC has not read for 60 s: the connection is closed");
                    End::Killed
                }
            })?;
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

    /// Sends a feed, until it or the connection ends.
    pub(super) async fn send_feed(&mut self, request: Box<FeedRequest>) -> Result<(), End> {
        self.client_guard.client().note_feed();
        let client = request.progress.lock().address;
        tracing::info!(%client, "a follower gets a full sync");
        let Err(end) = self.run_feed(&request).await;
        match end {
            FeedEnd::Feed(why) => {
                if let FeedError::Copy(CopyError::NotLoadable(reason)) = why {
                    let follower = (client, request.dialect.format);
                    self.core.replication.feeds.refuse_for_a_while(follower, reason, self.core.now());
                }
                tracing::warn!(%client, "a follower is disconnected, and needs a full sync: {why}")
            }
            FeedEnd::TimedOut => {
                tracing::warn!(%client, "a follower has not read or sent anything for 60 s: the connection is closed")
            }
            FeedEnd::Connection(End::Failed(error)) => {
                tracing::info!(%client, "a follower has left: {error}")
            }
            FeedEnd::Connection(_) => tracing::info!(%client, "a follower has left"),
        }
        Err(End::Killed)
    }

    async fn run_feed(&mut self, request: &FeedRequest) -> Result<!, FeedEnd> {
        let core = self.core.clone();
        let permit = core.multi_lane_permits.acquire().await;
        let begun = Feed::begin(&core.replication, request.dialect).await;
        drop(permit);
        let (feed, file) = match begun {
            Ok(begun) => begun,
            Err(why) => return Err(self.refuse(why).await),
        };
        let mut offset = 0;
        if request.protocol == Protocol::Psync {
            // To Redis, an id and an offset name one state of the data. Offsets in bytes differ from feed to feed, so
            // with a shared id one replica could continue another's stream at the wrong place.
            let is_import = request.dialect.follower == Follower::CapstanImport;
            let id = if is_import { feed::id(&core.engine) } else { random_id(&core) };
            offset = feed.batch();
            self.send_in_time(format!("+FULLRESYNC {id} {offset}\r\n").into()).await?;
        }
        self.send_file(&feed, file, request).await?;
        if request.handshake.wants_only_file {
            self.send_in_time(Vec::new()).await?;
            return Err(End::Closed.into());
        }
        self.send_commands(feed, offset, request).await
    }

    /// Tells the client why it gets no file.
    async fn refuse(&mut self, why: FeedError) -> FeedEnd {
        let mut reply = Reply::over(Vec::new(), self.session.resp);
        reply.error(&Error::from(&why));
        // The reason is worth logging even if the client has left.
        if self.send_in_time(reply.into_bytes()).await.is_ok() {
            let _ = self.send_in_time(Vec::new()).await;
        }
        why.into()
    }

    /// Sends `file` between two marks, or after its length if the client knows no marks.
    async fn send_file(
        &mut self,
        feed: &Feed,
        mut file: RdbFile,
        request: &FeedRequest,
    ) -> Result<(), FeedEnd> {
        let mark = request.handshake.reads_to_end_mark.then(|| random_id(&self.core));
        let header = match &mark {
            Some(mark) => format!("$EOF:{mark}\r\n"),
            None => format!("${}\r\n", self.measure(&mut file).await?),
        };
        self.send_in_time(header.into()).await?;
        while let Some(piece) = file.next_piece().await? {
            feed.check_role()?;
            self.send_in_time(piece).await?;
        }
        self.send_in_time(mark.unwrap_or_default().into()).await
    }

    /// Returns the length of `file`, and keeps the connection alive until that is known.
    async fn measure(&mut self, file: &mut RdbFile) -> Result<u64, FeedEnd> {
        let mut last_sent = self.core.now();
        loop {
            match file.measure().await {
                Ok(Some(len)) => return Ok(len),
                Ok(None) if self.core.now().since(last_sent) < KEEPALIVE_INTERVAL => {}
                Ok(None) => {
                    self.send_in_time(b"\n".into()).await?;
                    last_sent = self.core.now();
                }
                Err(why) => return Err(self.refuse(why).await),
            }
        }
    }

    /// Sends the commands that follow the file, which begin at `offset`.
    async fn send_commands(
        &mut self,
        mut feed: Feed,
        mut offset: u64,
        request: &FeedRequest,
    ) -> Result<!, FeedEnd> {
        let first_offset = offset;
        let (mut acknowledged, mut last_heard) = (Acknowledgements::default(), self.core.now());
        loop {
            // A client finds a mark in the last bytes that it has read, so nothing may follow until it has answered.
            let may_send = acknowledged.offset.is_some() || !request.handshake.reads_to_end_mark;
            tokio::select! {
                biased;
                read = self.read() => {
                    last_heard = self.core.now();
                    match read? {
                        Some(read) if read.len == 0 => return Err(End::Closed.into()),
                        Some(_) => self.read_acknowledgements(&mut acknowledged)?,
                        None => self.send_in_time(Vec::new()).await?,
                    }
                }
                () = feed.until_due(), if may_send => {
                    let commands = feed.next_commands().await?;
                    offset += commands.len() as u64;
                    self.send_in_time(commands).await?;
                }
                () = tokio::time::sleep(FEED_TIMEOUT), if !may_send => {}
            }
            let may_be_silent = may_send && request.protocol == Protocol::Sync;
            if !may_be_silent && self.core.now().since(last_heard) >= FEED_TIMEOUT {
                return Err(FeedEnd::TimedOut);
            }
            let mut progress = request.progress.lock();
            (progress.is_online, progress.batch) =
                (may_be_silent || acknowledged.offset.is_some(), feed.batch());
            if request.protocol == Protocol::Psync {
                progress.unacknowledged_bytes =
                    offset.saturating_sub(acknowledged.offset.unwrap_or(first_offset));
            }
        }
    }

    fn read_acknowledgements(&mut self, acknowledged: &mut Acknowledgements) -> Result<(), End> {
        let len = acknowledged.read(self.input.pending());
        self.input.consume(len);
        if self.input.pending().len() > LINE_BYTES_MAX { Err(End::Killed) } else { Ok(()) }
    }

    /// Sends `bytes` in parts that each have their own timeout, so that a large value needs no faster client.
    async fn send_in_time(&mut self, bytes: Vec<u8>) -> Result<(), FeedEnd> {
        if bytes.len() <= PART_BYTES_MAX {
            return self.send_part(bytes).await;
        }
        for part in bytes.chunks(PART_BYTES_MAX) {
            self.send_part(part.to_vec()).await?;
        }
        Ok(())
    }

    async fn send_part(&mut self, bytes: Vec<u8>) -> Result<(), FeedEnd> {
        let sent =
            capstan_node_engine::engine::awake::timeout(FEED_TIMEOUT, self.send_when_drained(bytes)).await;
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
