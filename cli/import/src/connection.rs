//! One connection. A pipeline is written while its replies are read, so neither side's buffers can block it.

use crate::resp::{self, Reply};
use crate::{Error, Renames, Result};
use bytes::Bytes;
use capstan_resp_client::{Decoder, Limits};
use capstan_resp_connection as wire;
use std::time::Duration;

/// The limits for decoding replies. An array may have any length, because memory grows only with the elements
/// that arrive.
const LIMITS: Limits = Limits {
    bulk_bytes_max: u32::MAX as usize,
    line_bytes_max: 64 << 10,
    values_max: usize::MAX,
    depth_max: 16,
};

/// Returns the decoder for a connection, which may become a replication link.
pub(crate) fn decoder() -> Decoder {
    Decoder::for_replica(LIMITS)
}

pub(crate) struct Connection {
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
}

pub(crate) struct Reader {
    half: wire::Reader,
    /// The name of the server in messages.
    pub(crate) label: String,
    /// How long a read may wait for data.
    pub(crate) timeout: Duration,
}

pub(crate) struct Writer {
    half: wire::Writer,
    label: String,
    renames: Renames,
}

impl Connection {
    pub(crate) fn new(opened: wire::Connection, label: String, timeout: Duration, renames: Renames) -> Self {
        let writer = Writer { half: opened.writer, label: label.clone(), renames };
        Self { reader: Reader { half: opened.reader, label, timeout }, writer }
    }

    pub(crate) async fn call<W: AsRef<[u8]> + Sync>(&mut self, words: &[W]) -> Result<Reply> {
        self.writer.send(&resp::encode(words)).await?;
        self.reader.reply().await
    }

    /// Sends encoded commands, and reads `count` replies.
    pub(crate) async fn pipeline(&mut self, commands: &[u8], count: usize) -> Result<Vec<Reply>> {
        let Self { reader, writer } = self;
        let read = async {
            let mut replies = Vec::with_capacity(count);
            for _ in 0..count {
                replies.push(reader.reply().await?);
            }
            Ok(replies)
        };
        tokio::try_join!(read, writer.send(commands)).map(|(replies, ())| replies)
    }
}

impl Writer {
    /// Sends whole encoded commands, under the names that the server knows.
    pub(crate) async fn send(&mut self, commands: &[u8]) -> Result<()> {
        let broken = |why| Error::Unavailable(format!("cannot write to {}: {why}", self.label));
        self.half.send(&self.renames.apply(commands)).await.map_err(broken)
    }
}

impl Reader {
    /// Returns the number of received bytes that have been consumed.
    pub(crate) fn consumed(&self) -> u64 {
        self.half.received() - self.half.decoder.buffered() as u64
    }

    async fn fill(&mut self) -> Result<()> {
        let why = match tokio::time::timeout(self.timeout, self.half.fill()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(wire::Error::Closed)) => "closed the connection".to_owned(),
            Ok(Err(why)) => format!("cannot be read: {why}"),
            Err(_) => format!("sent nothing for {} s", self.timeout.as_secs()),
        };
        Err(Error::Unavailable(format!("{} {why}", self.label)))
    }

    pub(crate) fn malformed(&self) -> Error {
        Error::Refused(format!(
            "{} does not answer in the Redis protocol; check the port, and whether it needs rediss://",
            self.label
        ))
    }

    /// Reads at least one byte, and at most `limit` bytes.
    pub(crate) async fn read_up_to(&mut self, limit: usize) -> Result<Bytes> {
        if self.half.decoder.buffered() == 0 {
            self.fill().await?;
        }
        Ok(self.half.decoder.take_raw(limit))
    }

    /// Reads the next non-empty line. A primary sends empty lines while it prepares a snapshot.
    pub(crate) async fn line(&mut self) -> Result<Bytes> {
        loop {
            match self.half.decoder.take_line().map_err(|_| self.malformed())? {
                Some(line) => return Ok(line),
                None => self.fill().await?,
            }
        }
    }

    pub(crate) async fn reply(&mut self) -> Result<Reply> {
        loop {
            match self.half.decoder.decode().map_err(|_| self.malformed())? {
                Some(value) => return Reply::from_value(value).ok_or_else(|| self.malformed()),
                None => self.fill().await?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    /// Reads one reply from bytes that arrive one at a time.
    async fn read(bytes: Vec<u8>) -> Result<(Reply, u64)> {
        let (ours, mut theirs) = tokio::io::duplex(1);
        tokio::spawn(async move { theirs.write_all(&bytes).await });
        let opened = wire::Connection::new(Box::new(ours), decoder());
        let mut reader =
            Connection::new(opened, "it".into(), Duration::from_secs(60), Renames::default()).reader;
        Ok((reader.reply().await?, reader.consumed()))
    }

    #[tokio::test]
    async fn nested_reply_is_read_and_counted_for_any_split_of_the_input() {
        let bytes = b"\n*3\r\n*2\r\n$2\r\n\r\n\r\n:-4\r\n$-1\r\n*1\r\n-ERR x\r\n";
        let first = Reply::Array(vec![Reply::Text("\r\n".into()), Reply::Integer(-4)]);
        let wanted = Reply::Array(vec![first, Reply::Nil, Reply::Array(vec![Reply::Error("ERR x".into())])]);
        assert_eq!(read(bytes.to_vec()).await, Ok((wanted, bytes.len() as u64)));
    }

    #[tokio::test]
    async fn malformed_replies_are_refused_and_truncated_ones_can_be_retried() {
        for text in ["HTTP/1.1 400\r\n", "$-2\r\n", "$99999999999\r\n", "\r\n", ":1\n", &"*1\r\n".repeat(17)]
        {
            assert!(matches!(read(text.into()).await, Err(Error::Refused(_))), "{text}");
        }
        assert!(matches!(read("$4000000000\r\nab".into()).await, Err(Error::Unavailable(_))));
    }
}
