//! A connection to one server, with pipelining and timeouts. It never retries.
//!
//! Errors distinguish a command that was never sent from one that was sent but not answered, and so may have
//! been executed.

use crate::resp::{Decoder, Value, encode_command};
use capstan_io::tls::Connector;
use capstan_proto::env::Stream;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf};
use tokio::net::TcpStream;

/// Timeouts and credentials of a client.
#[derive(Debug, Clone)]
pub struct Options {
    pub connect_timeout: Duration,
    /// Timeout for all replies to one call.
    pub reply_timeout: Duration,
    /// How long a cluster client waits after a refusal or a failed connection.
    pub pause: Duration,
    /// User name and password, if the server requires them.
    pub auth: Option<(String, String)>,
    /// The TLS connector, or `None` for plain text.
    pub tls: Option<Connector>,
}

impl Options {
    /// Opens a stream to `host:port`. The caller bounds the wait.
    pub async fn dial(&self, address: &str) -> io::Result<Stream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        match &self.tls {
            Some(connector) => connector.secure(address, stream).await,
            None => Ok(Box::new(stream)),
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        let second = Duration::from_secs(1);
        Self { connect_timeout: second, reply_timeout: 5 * second, pause: second / 20, auth: None, tls: None }
    }
}

/// The reason why a call got no reply.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// Nothing was sent, so the command was not executed.
    #[error("not sent to {to}: {why}")]
    NotSent {
        /// `host:port`.
        to: String,
        why: String,
    },
    /// Bytes were sent and no reply arrived, so the command may or may not have been executed.
    #[error("unknown outcome at {to}: {why}")]
    Unknown {
        /// `host:port`.
        to: String,
        why: String,
    },
}

impl CallError {
    /// Whether the command can have been executed.
    #[must_use]
    pub fn may_have_happened(&self) -> bool {
        match self {
            Self::NotSent { .. } => false,
            Self::Unknown { .. } => true,
        }
    }
}

/// A connection to one server. It must be dropped after an error.
pub struct Connection {
    reader: ReadHalf<Stream>,
    writer: WriteHalf<Stream>,
    decoder: Decoder,
    reply_timeout: Duration,
    address: String,
}

impl Connection {
    /// Connects and authenticates, if the options have a password.
    pub async fn open(address: &str, options: &Options) -> Result<Self, CallError> {
        let failed = |why: String| CallError::NotSent { to: address.to_owned(), why };
        let connected = tokio::time::timeout(options.connect_timeout, options.dial(address)).await;
        let stream = match connected {
            Err(_late) => return Err(failed("the connection timed out".into())),
            Ok(Err(error)) => return Err(failed(error.to_string())),
            Ok(Ok(stream)) => stream,
        };
        let (reader, writer) = tokio::io::split(stream);
        let Options { reply_timeout, .. } = *options;
        let mut connection =
            Self { reader, writer, decoder: Decoder::default(), reply_timeout, address: address.to_owned() };
        if let Some((user, password)) = &options.auth
            && let Some(error) = connection.call(&["AUTH", user, password]).await?.error()
        {
            return Err(failed(format!("AUTH refused: {error}")));
        }
        Ok(connection)
    }

    /// Whether the server is known to have hung up: what would be sent now cannot be done, and need not be
    /// tried.
    pub fn has_ended(&mut self) -> bool {
        let mut byte = [0; 1];
        let mut read = ReadBuf::new(&mut byte);
        match Pin::new(&mut self.reader).poll_read(&mut Context::from_waker(Waker::noop()), &mut read) {
            Poll::Ready(Ok(())) => {
                self.decoder.feed(read.filled());
                read.filled().is_empty()
            }
            Poll::Ready(Err(_)) => true,
            Poll::Pending => false,
        }
    }

    /// Sends a command and waits for its reply.
    pub async fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<Value, CallError> {
        let mut replies = self.pipeline(&[Vec::from_iter(args)]).await?;
        replies.pop().ok_or_else(|| self.unknown("no reply"))
    }

    /// Sends many commands at once and waits for all replies, in order.
    pub async fn pipeline<A: AsRef<[u8]>>(&mut self, commands: &[Vec<A>]) -> Result<Vec<Value>, CallError> {
        let (replies, error) = self.pipeline_as_far(commands).await;
        error.map_or(Ok(replies), Err)
    }

    /// Sends many commands at once. What comes back are the replies that came, in order, and what went wrong
    /// before the others did, if any are missing: those commands may or may not have been executed.
    pub async fn pipeline_as_far<A: AsRef<[u8]>>(
        &mut self,
        commands: &[Vec<A>],
    ) -> (Vec<Value>, Option<CallError>) {
        let mut bytes = Vec::with_capacity(64 * commands.len());
        commands.iter().for_each(|args| encode_command(args, &mut bytes));
        let mut values = Vec::with_capacity(commands.len().min(4096));
        let wait = self.reply_timeout;
        let error = match tokio::time::timeout(wait, self.write_and_read(&bytes, commands.len(), &mut values))
            .await
        {
            Ok(done) => done.err().map(|error| error.to_string()),
            Err(_late) => Some(format!("no reply within {wait:?}")),
        };
        (values, error.map(|why| self.unknown(&why)))
    }

    fn unknown(&self, why: &str) -> CallError {
        CallError::Unknown { to: self.address.clone(), why: why.to_owned() }
    }

    /// Writes and reads at the same time, so that a pipeline larger than the sockets' buffers cannot get
    /// stuck.
    async fn write_and_read(
        &mut self,
        mut bytes: &[u8],
        replies: usize,
        values: &mut Vec<Value>,
    ) -> io::Result<()> {
        while values.len() < replies {
            if let Some(value) = self.decoder.decode().map_err(io::Error::other)? {
                // A push answers no command.
                if !matches!(value, Value::Push(_)) {
                    values.push(value);
                }
                continue;
            }
            tokio::select! {
                read = self.reader.read_buf(self.decoder.buffer()) => {
                    if read? == 0 {
                        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection"));
                    }
                }
                written = self.writer.write(bytes), if !bytes.is_empty() => bytes = &bytes[written?..],
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    async fn server(answer: &'static [u8], close: bool) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut bytes = [0; 1024];
            let _ = stream.read(&mut bytes).await;
            let _ = stream.write_all(answer).await;
            if !close {
                std::future::pending::<()>().await;
            }
        });
        address
    }

    #[tokio::test]
    async fn pipeline_returns_replies_in_order_without_pushes() {
        let address = server(b"+one\r\n>1\r\n+news\r\n:1\r\n:2\r\n", false).await;
        let mut connection = Connection::open(&address, &Options::default()).await.unwrap();
        let replies = connection.pipeline(&[vec!["A"], vec!["B"]]).await.unwrap();
        assert_eq!(replies, [Value::Simple("one".into()), Value::Integer(1)]);
        assert_eq!(connection.call(&["C"]).await.unwrap(), Value::Integer(2));
    }

    #[tokio::test]
    async fn replies_before_a_disconnect_are_returned_with_the_error() {
        let address = server(b":1\r\n:2\r\n:", true).await;
        let mut connection = Connection::open(&address, &Options::default()).await.unwrap();
        let (replies, error) = connection.pipeline_as_far(&[vec!["A"], vec!["B"], vec!["C"]]).await;
        assert_eq!(replies, [Value::Integer(1), Value::Integer(2)]);
        assert!(error.unwrap().may_have_happened());
    }

    #[tokio::test]
    async fn a_refused_connection_means_that_nothing_happened() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        let error = Connection::open(&address, &Options::default()).await.err().unwrap();
        assert!(!error.may_have_happened(), "{error}");
    }

    #[tokio::test]
    async fn timeout_or_disconnect_makes_the_outcome_unknown() {
        let options = Options { reply_timeout: Duration::from_millis(50), ..Options::default() };
        for close in [true, false] {
            let mut connection = Connection::open(&server(b"+O", close).await, &options).await.unwrap();
            let error = connection.call(&["PING"]).await.unwrap_err();
            assert!(error.may_have_happened(), "{error}");
        }
    }
}
