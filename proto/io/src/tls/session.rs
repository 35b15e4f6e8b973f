//! TLS on a client's socket. The connection's task reads, any thread may write, and neither call blocks.
//!
//! Pipelined requests share one `recv`. A group of replies of up to 16 KB costs one record and one `send`.

use super::errors::failure;
use super::x509::Certificate;
use super::{FIRST_BYTE, Tls};
use parking_lot::Mutex;
use rustix::net::RecvFlags;
use rustls::ServerConnection;
use std::cell::RefCell;
use std::io::{self, IoSlice, Read, Write};
use std::sync::Arc;
use tokio::io::Interest;
use tokio::net::TcpStream;

/// The maximum number of bytes that one system call reads or writes: four TLS records.
const STEP_BYTES: usize = 64 << 10;
/// The RESP error sent to a client that connects in plain text.
const NOT_TLS: &[u8] =
    b"-ERR this port requires TLS, and the client sent plain text: connect with TLS (redis-cli --tls)\r\n";

thread_local! {
    /// A cached buffer for encrypted input, which the connections of a thread share so that an idle one owns none.
    static RECEIVED: RefCell<Vec<u8>> = RefCell::new(vec![0; STEP_BYTES]);
}

/// The TLS state of one client connection.
#[derive(Debug)]
pub struct Session(Mutex<State>);

struct State {
    connection: ServerConnection,
    /// Decrypted bytes that did not fit into the reader's buffer: at most [`STEP_BYTES`] plus one record.
    surplus: Vec<u8>,
    /// The number of plaintext bytes that have been encrypted but not fully sent, so that `write` has not yet
    /// reported them as written.
    unreported: usize,
    /// The client has closed its side.
    has_ended: bool,
}

/// Omits the buffers, which contain client data.
impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State").finish_non_exhaustive()
    }
}

impl Session {
    /// Runs the handshake on an accepted socket. The caller must apply a timeout.
    pub async fn accept(tls: &Tls, socket: &Arc<TcpStream>) -> io::Result<Self> {
        let mut first = [0];
        if socket.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first != [FIRST_BYTE] {
            // Read the client's bytes first: closing a socket with unread bytes resets it, and the client
            // might miss the error reply.
            RECEIVED.with_borrow_mut(|received| socket.try_read(received))?;
            socket.writable().await?;
            socket.try_write(NOT_TLS)?;
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "plain text on the TLS port"));
        }
        let mut connection = ServerConnection::new(tls.for_clients()).map_err(|error| failure(&error))?;
        // No limit is needed here, because `write` bounds the buffered data.
        connection.set_buffer_limit(None);
        let mut state = Box::new(State { connection, surplus: Vec::new(), unreported: 0, has_ended: false });
        // Wait for writability first, so that an alert can be sent immediately.
        socket.writable().await?;
        let mut steps = tls.client_turns.begin();
        while state.connection.is_handshaking() {
            if state.has_ended {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            socket.readable().await?;
            let turn = steps.wait_for_turn().await?;
            // Sign nothing for a client that has given up while its hello was queued.
            let awaits_hello = state.connection.protocol_version().is_none();
            if awaits_hello && socket.ready(Interest::READABLE).await?.is_read_closed() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let shared = socket.clone();
            state = turn.compute(move || state.receive(&shared, &mut []).map(|_| state)).await??;
            while let Err(error) = state.send(socket) {
                if error.kind() != io::ErrorKind::WouldBlock {
                    return Err(error);
                }
                socket.writable().await?;
            }
        }
        Ok(Self(Mutex::new(*state)))
    }

    /// Returns the first common name in the client's verified certificate, if it has presented one.
    #[must_use]
    pub fn client_name(&self) -> Option<String> {
        Certificate::parse(self.0.lock().connection.peer_certificates()?.first()?)?.common_name()
    }

    /// Like [`Self::client_name`], but returns the undecoded bytes. Redis logs in the user of that name.
    #[must_use]
    pub fn client_user(&self) -> Option<Vec<u8>> {
        Certificate::parse(self.0.lock().connection.peer_certificates()?.first()?)?.user_name()
    }

    /// Reads like a non-blocking socket: returns 0 at end of stream, and `WouldBlock` if no TLS record is
    /// complete.
    ///
    /// While decrypted bytes remain buffered here, tokio keeps treating the socket as readable.
    pub fn read(&self, socket: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.0.lock();
        if !state.surplus.is_empty() {
            let len = buffer.len().min(state.surplus.len());
            buffer[..len].copy_from_slice(&state.surplus[..len]);
            state.surplus = state.surplus[len..].to_vec();
            return Ok(len);
        }
        match if state.has_ended { 0 } else { state.receive(socket, buffer)? } {
            0 if !state.has_ended => Err(io::ErrorKind::WouldBlock.into()),
            len => Ok(len),
        }
    }

    /// Writes like a non-blocking socket: bytes count as written once the kernel has accepted their TLS
    /// records.
    ///
    /// After `WouldBlock`, the next call must begin with the same bytes, because they have already been
    /// encrypted.
    pub fn write(&self, socket: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.0.lock();
        if state.unreported == 0 {
            state.unreported = state.connection.writer().write(&bytes[..bytes.len().min(STEP_BYTES)])?;
            if state.unreported == 0 && !bytes.is_empty() {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        state.send(socket)?;
        Ok(std::mem::take(&mut state.unreported))
    }

    /// Sends `close_notify` to the client, unless unsent replies are queued before it.
    pub fn close(&self, socket: &TcpStream) {
        let mut state = self.0.lock();
        if state.unreported == 0 {
            state.connection.send_close_notify();
            // Ignore errors: the socket is closed next anyway.
            let _ = state.send(socket);
        }
    }
}

impl State {
    /// Calls `recv` once. Returns the number of bytes decrypted into `buffer`, which may be 0.
    fn receive(&mut self, socket: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        let outcome = socket.try_io(Interest::READABLE, || {
            RECEIVED.with_borrow_mut(|received| {
                let (len, _) = rustix::io::retry_on_intr(|| {
                    rustix::net::recv(socket, &mut received[..], RecvFlags::empty())
                })?;
                self.has_ended = len == 0;
                filled = self.decrypt(&received[..len], buffer)?;
                // A short read means that the socket has no more data. Reporting `WouldBlock` to tokio now
                // saves another read.
                let is_drained = len < received.len() && self.surplus.is_empty() && !self.has_ended;
                if is_drained { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
            })
        });
        match outcome {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                // Try to send the alert that explains the error.
                let _ = self.send(socket);
                Err(error)
            }
            Ok(()) | Err(_) => Ok(filled),
        }
    }

    fn decrypt(&mut self, mut received: &[u8], buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while !received.is_empty() && !self.has_ended {
            self.connection.read_tls(&mut received)?;
            let progress = self.connection.process_new_packets().map_err(|error| failure(&error))?;
            self.has_ended = progress.peer_has_closed();
            let ready = progress.plaintext_bytes_to_read();
            let fits = ready.min(buffer.len() - filled);
            self.connection.reader().read_exact(&mut buffer[filled..filled + fits])?;
            filled += fits;
            if fits < ready {
                let before = self.surplus.len();
                self.surplus.resize(before + ready - fits, 0);
                self.connection.reader().read_exact(&mut self.surplus[before..])?;
            }
        }
        Ok(filled)
    }

    fn send(&mut self, socket: &TcpStream) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut NonBlockingWriter(socket))?;
        }
        Ok(())
    }
}

/// Adapts a socket to `Write` for rustls, without blocking.
struct NonBlockingWriter<'a>(&'a TcpStream);

impl Write for NonBlockingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        match records {
            // `send` is cheaper than `writev`.
            [one] => self.0.try_write(one),
            _ => self.0.try_write_vectored(records),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
