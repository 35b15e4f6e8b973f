//! A blocking connection that returns each reply as raw bytes, as a value, or as text.
//!
//! It does not retry or follow redirects, which would hide the differences that comparison tests look for.

use crate::wait::LIMIT;
use bytes::BytesMut;
use capstan_resp_client::{Decoder, encode_command};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

pub use capstan_resp_client::{Value, info_field};

/// A blocking RESP connection.
pub struct Wire {
    pub stream: TcpStream,
    decoder: Decoder,
    /// Bytes received after the last reply that was returned.
    arrived: BytesMut,
}

impl Wire {
    /// Connects with [`LIMIT`] as the timeout.
    pub fn connect(to: SocketAddr) -> io::Result<Self> {
        Self::with_timeout(to, LIMIT)
    }

    /// Connects with `timeout` for connecting, reading and writing.
    pub fn with_timeout(to: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&to, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self { stream, decoder: Decoder::default(), arrived: BytesMut::new() })
    }

    /// Sends bytes as they are.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Sends one command and returns the bytes of its reply.
    pub fn ask<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<Vec<u8>> {
        self.send(&encode(args))?;
        self.reply()
    }

    /// Sends one command and returns its reply as a value.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<Value> {
        self.send(&encode(args))?;
        self.value()
    }

    /// Sends an inline command. Returns the content of a bulk string and any other reply as it arrived,
    /// without white space at the end.
    pub fn tell(&mut self, line: &str) -> io::Result<String> {
        self.send(format!("{line}\r\n").as_bytes())?;
        let (value, bytes) = self.next_reply()?;
        let shown: &[u8] = if let Value::Bulk(content) = &value { content } else { &bytes };
        Ok(String::from_utf8_lossy(shown).trim_end().to_owned())
    }

    /// Returns the bytes of the next reply.
    pub fn reply(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.next_reply()?.1.to_vec())
    }

    /// Returns the next reply as a value.
    pub fn value(&mut self) -> io::Result<Value> {
        Ok(self.next_reply()?.0)
    }

    fn next_reply(&mut self) -> io::Result<(Value, BytesMut)> {
        loop {
            let decoded =
                self.decoder.decode().map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
            if let Some(value) = decoded {
                let length = self.arrived.len() - self.decoder.buffer().len();
                return Ok((value, self.arrived.split_to(length)));
            }
            let mut chunk = [0; 16 << 10];
            match self.stream.read(&mut chunk) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    self.decoder.feed(&chunk[..count]);
                    self.arrived.extend_from_slice(&chunk[..count]);
                }
                Err(why) if why.kind() == io::ErrorKind::Interrupted => {}
                Err(why) => return Err(why),
            }
        }
    }
}

/// Calls [`Wire::tell`] on a new connection.
pub fn tell(to: SocketAddr, line: &str) -> io::Result<String> {
    Wire::connect(to)?.tell(line)
}

/// Encodes a command as an array of bulk strings.
pub fn encode<A: AsRef<[u8]>>(args: &[A]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_command(args, &mut bytes);
    bytes
}

/// Parses the content of an integer or bulk reply as a number.
#[must_use]
pub fn number(reply: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(reply).ok()?;
    let inside = text.strip_prefix(':').or_else(|| text.split_once("\r\n").map(|(_, rest)| rest))?;
    inside.trim_end().parse().ok()
}
