//! One connection. A pipeline is written while its replies are read, so neither side's buffers can block it.

use crate::resp::{self, Reply};
use crate::{Error, Result};
use bytes::{Buf, Bytes, BytesMut};
use capstan_proto::env::Stream;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};

const READ_BYTES: usize = 64 << 10;
const LINE_MAX: usize = 64 << 10;
const BULK_MAX: usize = u32::MAX as usize;
const DEPTH_MAX: usize = 16;

pub(crate) struct Connection {
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
}

pub(crate) struct Reader {
    half: ReadHalf<Stream>,
    buffer: BytesMut,
    received: u64,
    /// What messages call the server.
    pub(crate) label: String,
    /// How long the server may stay silent.
    pub(crate) timeout: Duration,
}

pub(crate) struct Writer {
    half: WriteHalf<Stream>,
    label: String,
}

impl Connection {
    pub(crate) fn new(stream: Stream, label: String, timeout: Duration) -> Self {
        let (read, write) = tokio::io::split(stream);
        let writer = Writer { half: write, label: label.clone() };
        Self { reader: Reader { half: read, buffer: BytesMut::new(), received: 0, label, timeout }, writer }
    }

    pub(crate) async fn call<W: AsRef<[u8]> + Sync>(&mut self, words: &[W]) -> Result<Reply> {
        self.writer.send(&resp::encode(words)).await?;
        self.reader.reply().await
    }

    /// Sends encoded commands, and reads this many replies.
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
    pub(crate) async fn send(&mut self, bytes: &[u8]) -> Result<()> {
        let broken = |why| Error::Unavailable(format!("cannot write to {}: {why}", self.label));
        self.half.write_all(bytes).await.map_err(broken)?;
        self.half.flush().await.map_err(broken)
    }
}

impl Reader {
    /// How many bytes have been taken from the connection.
    pub(crate) fn consumed(&self) -> u64 {
        self.received - self.buffer.len() as u64
    }

    async fn fill(&mut self) -> Result<()> {
        self.buffer.reserve(READ_BYTES);
        let why = match tokio::time::timeout(self.timeout, self.half.read_buf(&mut self.buffer)).await {
            Ok(Ok(0)) => "closed the connection".to_owned(),
            Ok(Ok(count)) => {
                self.received += count as u64;
                return Ok(());
            }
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

    /// At least one byte, and at most `limit`.
    pub(crate) async fn some(&mut self, limit: usize) -> Result<Bytes> {
        if self.buffer.is_empty() {
            self.fill().await?;
        }
        Ok(self.buffer.split_to(limit.min(self.buffer.len())).freeze())
    }

    /// The next line that is not empty. A primary sends empty lines while it prepares a snapshot.
    pub(crate) async fn line(&mut self) -> Result<Bytes> {
        loop {
            match self.buffer.iter().position(|byte| *byte == b'\n') {
                Some(0) => self.buffer.advance(1),
                Some(end) if self.buffer[end - 1] == b'\r' => {
                    let line = self.buffer.split_to(end - 1).freeze();
                    self.buffer.advance(2);
                    return Ok(line);
                }
                None if self.buffer.len() <= LINE_MAX => self.fill().await?,
                Some(_) | None => return Err(self.malformed()),
            }
        }
    }

    async fn bulk(&mut self, len: usize) -> Result<Reply> {
        // The buffer grows with the bytes that arrive, not with the length that was announced.
        while self.buffer.len() < len + 2 {
            self.fill().await?;
        }
        let bytes = self.buffer.split_to(len).freeze();
        self.buffer.advance(2);
        Ok(Reply::Text(bytes))
    }

    pub(crate) async fn reply(&mut self) -> Result<Reply> {
        let mut open: Vec<(usize, Vec<Reply>)> = Vec::new();
        loop {
            let line = self.line().await?;
            let Some((kind, rest)) = line.split_first() else { return Err(self.malformed()) };
            let mut reply = match (kind, resp::number::<i64>(rest)) {
                (b'+', _) => Reply::Text(line.slice(1..)),
                (b'-', _) => Reply::Error(String::from_utf8_lossy(rest).into_owned()),
                (b':', Some(number)) => Reply::Integer(number),
                (b'$' | b'*', Some(-1)) => Reply::Nil,
                (b'$', Some(len @ 0..)) if len as usize <= BULK_MAX => self.bulk(len as usize).await?,
                (b'*', Some(0)) => Reply::Array(Vec::new()),
                (b'*', Some(len @ 1..)) if open.len() < DEPTH_MAX => {
                    open.push((len as usize, Vec::new()));
                    continue;
                }
                _ => return Err(self.malformed()),
            };
            loop {
                let Some((len, mut items)) = open.pop() else { return Ok(reply) };
                items.push(reply);
                if items.len() < len {
                    open.push((len, items));
                    break;
                }
                reply = Reply::Array(items);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads one reply from bytes that arrive one at a time.
    async fn read(bytes: Vec<u8>) -> Result<(Reply, u64)> {
        let (ours, mut theirs) = tokio::io::duplex(1);
        tokio::spawn(async move { theirs.write_all(&bytes).await });
        let mut reader = Connection::new(Box::new(ours), "it".into(), Duration::from_secs(60)).reader;
        Ok((reader.reply().await?, reader.consumed()))
    }

    #[tokio::test]
    async fn a_nested_reply_is_read_and_counted_however_it_is_cut() {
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
