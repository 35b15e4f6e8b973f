//! A connection to a client port of the other cluster, with the `standby-*` settings.
//!
//! The other side is untrusted: every reply has a size limit and a timeout, and its text is escaped before it is
//! shown. After an error, a connection must be dropped.

use super::SILENCE_TIMEOUT;
use crate::control::Control;
use bytes::Bytes;
use capstan_io::tls::{ClientOptions, Connector};
use capstan_node_engine::config::Key;
use capstan_node_engine::engine::offload::Offload;
use capstan_node_engine::engine::{Engine, awake};
use capstan_proto::rpc::transport::MESSAGE_MAX;
use capstan_proto::rpc::v1;
use capstan_resp_client::{DecodeError, Decoder, Limits, Value};
use capstan_resp_connection::{Connection, Error, LoginReply, Reader, Writer};
use prost::Message;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The time for connecting, the TLS handshake and AUTH together.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The limits of a reply, which is never an array.
const LIMITS: Limits =
    Limits { bulk_bytes_max: MESSAGE_MAX, line_bytes_max: 4096, values_max: 0, depth_max: 0 };
/// The most characters of the other cluster's text that are shown.
const SHOWN_CHARS_MAX: usize = 400;
const PASSWORD_BYTES_MAX: usize = 4096;
/// The code of the error with which a source refuses a link after it has lost data.
pub(crate) const LOST_DATA_CODE: &str = "LOSTDATA";

/// Why a node of the other cluster cannot be called.
#[derive(Debug, thiserror::Error)]
#[error("{address}: {failure}")]
pub(crate) struct PeerError {
    address: String,
    pub(super) failure: Failure,
}

/// What has gone wrong in a [`PeerError`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Failure {
    #[error("{0}")]
    Setting(String),
    #[error(
        "cannot connect ({0}): is the other cluster running? If so, check the address, and standby-address-map"
    )]
    Connect(String),
    #[error(
        "the TLS handshake failed ({0}): check standby-tls and standby-tls-ca-cert-file, and standby-tls-cert-file if \
         the other cluster asks for client certificates"
    )]
    Tls(String),
    #[error("the connection failed: {0}")]
    Io(String),
    #[error("the server closed the connection")]
    Closed,
    #[error(
        "the server closed the connection without a reply: check that this is a client port, and that \
         standby-tls matches it"
    )]
    NoReply,
    #[error("no reply within {} s", .0.as_secs())]
    TimedOut(Duration),
    #[error("the server needs a password: set standby-password-file, and standby-user")]
    NeedsPassword,
    #[error("the user or the password is wrong: check standby-user and standby-password-file")]
    WrongPassword,
    #[error("the user lacks a permission: give standby-user the ACL rules +standby +info in that cluster")]
    NoPermission,
    #[error("the server is not a node of Capstan 0.6 or later: check the address, or upgrade that cluster")]
    UnknownCommand,
    #[error(
        "the reply is not that of a Capstan node: check that this is a client port, and that standby-tls \
         matches it"
    )]
    Garbled,
    #[error("the reply has {len} bytes, and the limit is {bytes_max}")]
    TooLarge { len: usize, bytes_max: usize },
    #[error("{0}")]
    LostData(String),
    #[error("{0}")]
    Refused(String),
}

impl Failure {
    /// Classifies the text of an error reply.
    fn of_error(text: &[u8]) -> Self {
        let text = printable(text);
        match text.split_once(' ').unwrap_or((text.as_str(), "")) {
            ("NOAUTH", _) => Self::NeedsPassword,
            ("WRONGPASS", _) => Self::WrongPassword,
            ("NOPERM", _) => Self::NoPermission,
            (LOST_DATA_CODE, why) => Self::LostData(why.to_owned()),
            ("ERR", why) if why.starts_with("unknown command") => Self::UnknownCommand,
            ("ERR", why) if why.starts_with("Protocol error: unauthenticated") => Self::NeedsPassword,
            ("ERR", why) => Self::Refused(why.to_owned()),
            _ => Self::Refused(text.clone()),
        }
    }

    /// Classifies an error of the connection.
    fn of(error: Error) -> Self {
        let shown = |error: io::Error| printable(error.to_string().as_bytes());
        match error {
            Error::Connect(error) => Self::Connect(error.to_string()),
            Error::Handshake(error) => Self::Tls(shown(error)),
            Error::Write(error) | Error::Read(error) => match error.kind() {
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => Self::Closed,
                // With TLS 1.3, the first read reports that the server has rejected this node's certificate.
                io::ErrorKind::PermissionDenied => Self::Tls(shown(error)),
                _ => Self::Io(shown(error)),
            },
            Error::Closed => Self::Closed,
            Error::Decode(DecodeError::StringTooLong { len, bytes_max }) => Self::TooLarge { len, bytes_max },
            Error::Decode(_) => Self::Garbled,
            Error::Login(LoginReply(line)) => match line.strip_prefix(b"-").map(Self::of_error) {
                // The text of an unexpected error could repeat the password.
                Some(Self::Refused(_) | Self::LostData(_)) => Self::WrongPassword,
                Some(failure) => failure,
                None => Self::Garbled,
            },
        }
    }

    /// Classifies an error of a step that has read from `reader`. A server that closes within a line does not speak RESP.
    fn of_reading(error: Error, reader: &Reader) -> Self {
        match error {
            Error::Closed if reader.decoder.is_inside_a_line() => Self::Garbled,
            error => Self::of(error),
        }
    }
}

/// Returns the beginning of the other cluster's `text`, with control characters escaped.
pub(super) fn printable(text: &[u8]) -> String {
    let mut shown = String::new();
    for letter in String::from_utf8_lossy(text).chars().take(SHOWN_CHARS_MAX) {
        if letter.is_control() {
            shown.extend(letter.escape_default());
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// An authenticated connection to a node of the other cluster.
pub(crate) struct PeerConnection {
    replies: Replies,
    writer: Writer,
}

/// The receiving half of a [`PeerConnection`].
pub(super) struct Replies {
    /// The address for messages.
    address: String,
    reader: Reader,
    has_replied: bool,
}

impl PeerConnection {
    /// Connects to the node that announces `address`, which is `HOST:PORT`, and logs in.
    pub(crate) async fn open(core: &Control, address: &str) -> Result<Self, PeerError> {
        let mapped = core.engine.config.standby_address(address);
        let shown =
            if mapped == address { mapped.clone() } else { format!("{address} (mapped to {mapped})") };
        let shown = printable(shown.as_bytes());
        let (engine, omits_certificate) = (&core.engine, &core.standby.omits_certificate);
        let opening = async {
            let is_omitted = may_omit_certificate(engine) && omits_certificate.load(Relaxed);
            let failure = match Self::dial(engine, &mapped, &shown, is_omitted).await {
                Err(failure @ (Failure::Tls(_) | Failure::NoReply)) if may_omit_certificate(engine) => {
                    failure
                }
                opened => return opened,
            };
            match Self::dial(engine, &mapped, &shown, !is_omitted).await {
                Err(Failure::Tls(_) | Failure::NoReply) => Err(failure),
                opened => opened.inspect(|_| omits_certificate.store(!is_omitted, Relaxed)),
            }
        };
        let opened = awake::timeout(OPEN_TIMEOUT, opening).await;
        let opened = opened.unwrap_or(Err(Failure::TimedOut(OPEN_TIMEOUT)));
        opened.map_err(|failure| PeerError { address: shown, failure })
    }

    /// Opens one connection to `address`, which messages call `shown`.
    async fn dial(
        engine: &Engine,
        address: &str,
        shown: &str,
        omits_certificate: bool,
    ) -> Result<Self, Failure> {
        let login = read_login(engine).await?;
        let is_tls = engine.config.number(Key::StandbyTls) != 0;
        let tls = if is_tls { Some(tls_connector(engine, omits_certificate).await?) } else { None };
        let opened = Connection::open(&*engine.env.net, address, tls.as_ref(), Decoder::new(LIMITS)).await;
        let mut connection = opened.map_err(Failure::of)?;
        let greeted = match login {
            Some((user, password)) => connection.log_in(&[user.into_bytes(), password]).await,
            // Wait for any reply, because with TLS 1.3 only a read shows that the server has rejected the client.
            None if may_omit_certificate(engine) => connection.call(&[b"PING"]).await.map(drop),
            None => Ok(()),
        };
        let Connection { reader, writer } = connection;
        greeted.map_err(|error| match Failure::of_reading(error, &reader) {
            Failure::Closed | Failure::Io(_) => Failure::NoReply,
            failure => failure,
        })?;
        Ok(Self { replies: Replies { address: shown.to_owned(), reader, has_replied: false }, writer })
    }

    /// Sends STANDBY CALL, and returns its reply.
    pub(crate) async fn call(&mut self, call: &v1::PeerCall) -> Result<v1::PeerReply, PeerError> {
        let reply = self.command(&[b"STANDBY", b"CALL", &call.encode_to_vec()]).await?;
        v1::PeerReply::decode(reply).map_err(|_| self.replies.error(Failure::Garbled))
    }

    /// Sends a command whose reply is a bulk string, and returns that string.
    pub(crate) async fn command(&mut self, words: &[&[u8]]) -> Result<Bytes, PeerError> {
        let sent = in_time(self.writer.command(words)).await.and_then(|sent| sent.map_err(Failure::of));
        sent.map_err(|failure| self.replies.error(failure))?;
        self.replies.next(MESSAGE_MAX).await
    }

    /// Splits the connection, for a link that reads and writes at the same time.
    pub(super) fn into_halves(self) -> (Replies, Writer) {
        (self.replies, self.writer)
    }
}

impl Replies {
    /// Reads a bulk string of at most `bytes_max` bytes.
    pub(super) async fn next(&mut self, bytes_max: usize) -> Result<Bytes, PeerError> {
        let reply = read_bulk(&mut self.reader, bytes_max).await;
        let is_first = !std::mem::replace(&mut self.has_replied, true);
        reply.map_err(|failure| {
            self.error(if is_first && failure == Failure::Closed { Failure::NoReply } else { failure })
        })
    }

    pub(super) fn error(&self, failure: Failure) -> PeerError {
        PeerError { address: self.address.clone(), failure }
    }
}

/// Returns the user and the password for AUTH, or `None` if neither is set.
async fn read_login(engine: &Engine) -> Result<Option<(String, Vec<u8>)>, Failure> {
    let named = engine.config.text(Key::StandbyUser);
    let user = if named.is_empty() { "default" } else { named.as_str() }.to_owned();
    let Some(path) = engine.config.path(Key::StandbyPasswordFile) else {
        return Ok((!named.is_empty()).then(|| (user, Vec::new())));
    };
    let shown = path.display().to_string();
    let invalid = |why: &str| Failure::Setting(format!("cannot read standby-password-file {shown}: {why}"));
    let read = engine.env.on_disk(move |disk| disk.read(&path)).await;
    let read = read.map_err(|error| invalid(&error.to_string()))?;
    let mut password = read.ok_or_else(|| invalid("it does not exist"))?;
    while matches!(password.last(), Some(b'\n' | b'\r')) {
        password.pop();
    }
    if password.len() > PASSWORD_BYTES_MAX || password.contains(&b'\n') {
        return Err(invalid(&format!("it must have one line of at most {PASSWORD_BYTES_MAX} bytes")));
    }
    Ok(Some((user, password)))
}

/// Returns whether the other cluster has another CA, and so may reject this node's own certificate even if it needs
/// none.
fn may_omit_certificate(engine: &Engine) -> bool {
    let config = &engine.config;
    config.number(Key::StandbyTls) != 0
        && config.path(Key::StandbyTlsCaCertFile).is_some()
        && config.path(Key::StandbyTlsCertFile).is_none()
}

/// Returns the connector that this node uses for its own cluster, unless a `standby-tls-*` file is set. The other
/// cluster's CA may be a public one, so its certificate must then be for `tls-peer-name`, or else for the dialled host.
async fn tls_connector(engine: &Engine, omits_certificate: bool) -> Result<Connector, Failure> {
    let config = &engine.config;
    let (ca, given_cert) = (config.path(Key::StandbyTlsCaCertFile), config.path(Key::StandbyTlsCertFile));
    if let Some(tls) = engine.env.net.tls().filter(|_| ca.is_none() && given_cert.is_none()) {
        return Ok(tls.connector());
    }
    let (cert, key) = match given_cert {
        Some(cert) => (Some(cert), config.path(Key::StandbyTlsKeyFile)),
        None if omits_certificate => (None, None),
        None => (
            config.path(Key::TlsClientCertFile).or_else(|| config.path(Key::TlsCertFile)),
            config.path(Key::TlsClientKeyFile).or_else(|| config.path(Key::TlsKeyFile)),
        ),
    };
    let options = ClientOptions {
        ca: ca.or_else(|| config.path(Key::TlsCaCertFile)).or_else(|| config.path(Key::TlsCaCertDir)),
        cert,
        key,
        server_name: Some(config.shown(Key::TlsPeerName)).filter(|name| !name.is_empty()),
        insecure: false,
    };
    let loading = move || Connector::new(&options).map_err(|error| error.to_string());
    let loaded = Offload::of(&engine.env).run(loading).await;
    let loaded = loaded.unwrap_or_else(|| Err("this node is stopping".to_owned()));
    loaded.map_err(|why| Failure::Setting(format!("cannot load the files for standby-tls: {why}")))
}

async fn in_time<T>(step: impl Future<Output = T>) -> Result<T, Failure> {
    awake::timeout(SILENCE_TIMEOUT, step).await.map_err(|_| Failure::TimedOut(SILENCE_TIMEOUT))
}

/// Reads a bulk string. Each read has its own timeout, so that a large reply needs no faster network.
async fn read_bulk(reader: &mut Reader, bytes_max: usize) -> Result<Bytes, Failure> {
    reader.decoder.set_bulk_bytes_max(bytes_max);
    loop {
        match reader.decoder.decode().map_err(|error| Failure::of(error.into()))? {
            Some(Value::Bulk(bytes)) => return Ok(bytes),
            Some(Value::Error(text)) => return Err(Failure::of_error(&text)),
            Some(_) => return Err(Failure::Garbled),
            None => {}
        }
        let filled = in_time(reader.fill()).await?;
        filled.map_err(|error| Failure::of_reading(error, reader))?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(input: &str) -> Reader {
        let stream = tokio::io::join(io::Cursor::new(input.to_owned()), tokio::io::sink());
        Connection::new(Box::new(stream), Decoder::new(LIMITS)).reader
    }

    async fn read(input: &str) -> Result<Bytes, Failure> {
        read_bulk(&mut reader(input), 8).await
    }

    #[tokio::test]
    async fn consecutive_bulk_strings_are_read_whole() {
        let mut input = reader("$0\r\n\r\n$4\r\na\r\nb\r\n");
        assert_eq!(read_bulk(&mut input, 4).await, Ok(Bytes::new()));
        assert_eq!(read_bulk(&mut input, 4).await, Ok(Bytes::from_static(b"a\r\nb")));
        assert_eq!(read_bulk(&mut input, 4).await, Err(Failure::Closed));
    }

    #[tokio::test]
    async fn malformed_and_oversized_replies_are_refused() {
        assert_eq!(read("$9\r\n").await, Err(Failure::TooLarge { len: 9, bytes_max: 8 }));
        assert_eq!(read("$3\r\nab").await, Err(Failure::Closed));
        assert_eq!(read("\x15\x03\x03").await, Err(Failure::Garbled), "a TLS alert");
        assert_eq!(read("*1\r\n").await, Err(Failure::Garbled));
        let endless = "$".repeat(5000);
        for wrong in ["$-1\r\n", "+OK\r\n", "HTTP/1.1 400 Bad Request\r\n", "$1\r\nabc", endless.as_str()] {
            assert_eq!(read(wrong).await, Err(Failure::Garbled), "{wrong}");
        }
    }

    #[test]
    fn unexpected_reply_to_auth_is_not_shown() {
        let failure = |line: &'static str| Failure::of(Error::Login(LoginReply(line.into())));
        assert_eq!(failure("-ERR 'secret' is wrong"), Failure::WrongPassword);
        assert_eq!(failure("-ERR unknown command 'AUTH' 'secret'"), Failure::UnknownCommand);
        assert_eq!(failure("+secret"), Failure::Garbled);
    }

    #[tokio::test]
    async fn error_replies_are_named_and_their_text_is_escaped() {
        for (reply, failure) in [
            ("NOAUTH Authentication required.", Failure::NeedsPassword),
            ("WRONGPASS invalid username-password pair", Failure::WrongPassword),
            ("NOPERM User a has no permissions", Failure::NoPermission),
            ("ERR unknown command 'STANDBY'", Failure::UnknownCommand),
            ("LOSTDATA it is gone", Failure::LostData("it is gone".to_owned())),
            ("ERR a\x1b[2Jb", Failure::Refused("a\\u{1b}[2Jb".to_owned())),
            ("LOADING wait", Failure::Refused("LOADING wait".to_owned())),
        ] {
            assert_eq!(read(&format!("-{reply}\r\n")).await, Err(failure));
        }
        assert_eq!(printable(&[b'a'; 1000]).len(), SHOWN_CHARS_MAX);
    }
}
