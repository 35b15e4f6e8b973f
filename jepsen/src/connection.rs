//! A connection to one server, with pipelining and timeouts. It never retries.
//!
//! Errors distinguish a command that was never sent from one that was sent but not answered, and so may have
//! been executed.

use crate::resp::{Decoder, Value, encode_command};
use crate::slots::is_refusal;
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

/// A connection to one server. It stays usable after a timeout, as in a multiplexing client, and must be
/// dropped after any other error.
pub struct Connection {
    reader: ReadHalf<Stream>,
    writer: WriteHalf<Stream>,
    decoder: Decoder,
    /// Encoded commands, of which the first `written` bytes have been sent.
    outgoing: Vec<u8>,
    written: usize,
    /// Number of outstanding replies, including those that no call waits for any more.
    owed: usize,
    timeouts: usize,
    reply_timeout: Duration,
    address: String,
}

impl Connection {
    /// Connects and authenticates, if the options have a password.
    pub async fn open(address: &str, options: &Options) -> Result<Self, CallError> {
        let mut connection = Self::open_without_waiting(address, options).await?;
        let (replies, error) = connection.exchange(connection.owed).await;
        let why = match (error, replies.iter().find_map(Value::error)) {
            (Some(CallError::NotSent { why, .. } | CallError::Unknown { why, .. }), _) => {
                format!("AUTH failed: {why}")
            }
            (None, Some(error)) => format!("AUTH refused: {error}"),
            (None, None) => return Ok(connection),
        };
        Err(CallError::NotSent { to: address.to_owned(), why })
    }

    /// Connects, and sends AUTH together with the first call, so that even a stopped server can be sent
    /// commands. If AUTH is refused, so are the commands.
    pub async fn open_without_waiting(address: &str, options: &Options) -> Result<Self, CallError> {
        let failed = |why: String| CallError::NotSent { to: address.to_owned(), why };
        let connected = tokio::time::timeout(options.connect_timeout, options.dial(address)).await;
        let stream = match connected {
            Err(_late) => return Err(failed("the connection timed out".into())),
            Ok(Err(error)) => return Err(failed(error.to_string())),
            Ok(Ok(stream)) => stream,
        };
        let (reader, writer) = tokio::io::split(stream);
        let mut connection = Self {
            reader,
            writer,
            decoder: Decoder::default(),
            outgoing: Vec::new(),
            written: 0,
            owed: 0,
            timeouts: 0,
            reply_timeout: options.reply_timeout,
            address: address.to_owned(),
        };
        if let Some((user, password)) = &options.auth {
            connection.queue(&["AUTH", user, password]);
        }
        Ok(connection)
    }

    /// Returns how many of the latest calls in a row have timed out.
    #[must_use]
    pub fn timeouts(&self) -> usize {
        self.timeouts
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
        self.request(&[Vec::from_iter(args)]).await
    }

    /// Sends commands, such as those of a transaction, and returns the reply to the last one. In place of
    /// EXECABORT it returns the redirect or refusal that aborted the transaction.
    pub async fn request<A: AsRef<[u8]>>(&mut self, commands: &[Vec<A>]) -> Result<Value, CallError> {
        let mut replies = self.pipeline(commands).await?;
        let last = replies.pop().ok_or_else(|| self.unknown("no reply"))?;
        if !last.error().is_some_and(|error| error.starts_with("EXECABORT")) {
            return Ok(last);
        }
        let is_cause = |error: String| {
            is_refusal(&error) || ["MOVED", "ASK", "READONLY"].iter().any(|code| error.starts_with(code))
        };
        Ok(replies.into_iter().find(|reply| reply.error().is_some_and(is_cause)).unwrap_or(last))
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
        self.outgoing.drain(..std::mem::take(&mut self.written));
        commands.iter().for_each(|args| self.queue(args));
        self.exchange(commands.len()).await
    }

    fn queue<A: AsRef<[u8]>>(&mut self, args: &[A]) {
        encode_command(args, &mut self.outgoing);
        self.owed += 1;
    }

    /// Sends the queued commands, and returns the replies to the last `wanted` of them.
    async fn exchange(&mut self, wanted: usize) -> (Vec<Value>, Option<CallError>) {
        let mut values = Vec::with_capacity(wanted.min(4096));
        let wait = self.reply_timeout;
        let done = tokio::time::timeout(wait, self.write_and_read(wanted, &mut values)).await;
        self.timeouts = if done.is_err() { self.timeouts + 1 } else { 0 };
        let error = match done {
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
    async fn write_and_read(&mut self, wanted: usize, values: &mut Vec<Value>) -> io::Result<()> {
        while self.owed > 0 {
            if let Some(value) = self.decoder.decode().map_err(io::Error::other)? {
                // A push answers no command.
                if !matches!(value, Value::Push(_)) {
                    values.extend((self.owed <= wanted).then_some(value));
                    self.owed -= 1;
                }
                continue;
            }
            let bytes = &self.outgoing[self.written..];
            tokio::select! {
                read = self.reader.read_buf(self.decoder.buffer()) => {
                    if read? == 0 {
                        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection"));
                    }
                }
                written = self.writer.write(bytes), if !bytes.is_empty() => self.written += written?,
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
    async fn a_late_reply_is_not_taken_for_that_of_the_next_call() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let auth = Some(("user".to_owned(), "password".to_owned()));
        let options = Options { reply_timeout: Duration::from_millis(20), auth, ..Options::default() };
        let mut connection = Connection::open_without_waiting(&address, &options).await.unwrap();
        assert!(connection.call(&["INCR", "k"]).await.unwrap_err().may_have_happened());
        assert_eq!(connection.timeouts(), 1);
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_all(b"+OK\r\n:1\r\n:2\r\n").await.unwrap();
        connection.reply_timeout = Duration::from_secs(60);
        assert_eq!(connection.call(&["INCR", "k"]).await.unwrap(), Value::Integer(2));
        assert_eq!(connection.timeouts(), 0);
    }

    #[tokio::test]
    async fn a_redirect_is_the_reply_only_of_an_aborted_transaction() {
        let cases: [(&[u8], _); 3] = [
            (b"+OK\r\n-MOVED 1 h:1\r\n-EXECABORT\r\n", Some("MOVED 1 h:1")),
            (b"+OK\r\n-ERR syntax\r\n-EXECABORT\r\n", Some("EXECABORT")),
            (b"+OK\r\n-MOVED 1 h:1\r\n*0\r\n", None),
        ];
        for (answer, error) in cases {
            let mut connection =
                Connection::open(&server(answer, false).await, &Options::default()).await.unwrap();
            let reply = connection.request(&[vec!["MULTI"], vec!["A"], vec!["EXEC"]]).await.unwrap();
            assert_eq!(reply.error().as_deref(), error);
        }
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
