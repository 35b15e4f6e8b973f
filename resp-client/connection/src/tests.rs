//! Tests of a connection to a scripted server.

use super::*;
use capstan_io::env::RealNet;
use capstan_resp_client::Limits;
use std::time::Duration;
use tokio::io::DuplexStream;

const LIMITS: Limits = Limits { bulk_bytes_max: 8, line_bytes_max: 64, values_max: 4, depth_max: 2 };

/// Returns a connection and the server's end of it. At most `capacity` bytes are in transit.
fn pair(capacity: usize) -> (Connection, DuplexStream) {
    let (ours, theirs) = tokio::io::duplex(capacity);
    (Connection::new(Box::new(ours), Decoder::new(LIMITS)), theirs)
}

/// Returns a reader that gets `input` one byte at a time, and then the end of the stream.
fn trickle(input: &str) -> Reader {
    let ((connection, mut server), input) = (pair(1), input.to_owned());
    tokio::spawn(async move { server.write_all(input.as_bytes()).await });
    connection.reader
}

/// Logs in to a server that sends `reply`. Returns the result and the bytes that the server has received.
async fn log_in(credentials: &[&str], reply: &str) -> (Result<(), Error>, String) {
    let ((mut connection, mut server), mut sent) = (pair(1024), String::new());
    server.write_all(reply.as_bytes()).await.unwrap();
    let result = connection.log_in(credentials).await;
    drop(connection);
    server.read_to_string(&mut sent).await.unwrap();
    (result, sent)
}

#[tokio::test]
async fn open_connects_through_the_given_network() {
    let mut listener = RealNet.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut connection = Connection::open(&RealNet, &address, None, Decoder::new(LIMITS)).await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    server.write_all(b"-ERR no\r\n").await.unwrap();
    assert_eq!(connection.call(&[b"PING"]).await.unwrap(), Value::Error("ERR no".into()));
    let mut sent = [0; 14];
    server.read_exact(&mut sent).await.unwrap();
    assert_eq!(&sent, b"*1\r\n$4\r\nPING\r\n");
}

#[tokio::test]
async fn split_replies_are_read_whole() {
    let input = "*2\r\n$4\r\na\r\nb\r\n:7\r\nHTTP/1.1 400\r\n$3\r\nab";
    let mut reader = trickle(input);
    let array = Value::Array(vec![Value::Bulk("a\r\nb".into()), Value::Integer(7)]);
    assert_eq!(reader.reply().await.unwrap(), array);
    assert_eq!(reader.line().await.unwrap(), "HTTP/1.1 400");
    assert!(matches!(reader.reply().await, Err(Error::Closed)));
    assert_eq!(reader.received(), input.len() as u64);
}

#[tokio::test]
async fn replies_beyond_a_limit_are_refused_before_they_end() {
    for input in ["$9\r\n", "*5\r\n", "*1\r\n*1\r\n*1\r\n", &"+".repeat(100)] {
        assert!(matches!(trickle(input).reply().await, Err(Error::Decode(_))), "{input}");
    }
    assert!(matches!(trickle(&"+".repeat(100)).line().await, Err(Error::Decode(_))));
}

#[tokio::test]
async fn cancelled_read_loses_nothing() {
    let (Connection { mut reader, .. }, mut server) = pair(64);
    server.write_all(b"$4\r\nab").await.unwrap();
    assert!(tokio::time::timeout(Duration::ZERO, reader.reply()).await.is_err());
    server.write_all(b"cd\r\n").await.unwrap();
    assert_eq!(reader.reply().await.unwrap(), Value::Bulk("abcd".into()));
}

#[tokio::test]
async fn login_sends_auth_only_if_there_are_credentials() {
    let (result, sent) = log_in(&["ann", "secret"], "+OK\r\n").await;
    assert!(result.is_ok());
    assert_eq!(sent, "*3\r\n$4\r\nAUTH\r\n$3\r\nann\r\n$6\r\nsecret\r\n");
    let (result, sent) = log_in(&[], "").await;
    assert!(result.is_ok() && sent.is_empty());
}

#[tokio::test]
async fn refused_login_keeps_the_reply_out_of_messages() {
    for line in ["-ERR unknown command 'AUTH', with args: 'secret'", "+secret"] {
        let error = log_in(&["secret"], &format!("{line}\r\n")).await.0.unwrap_err();
        assert!(!format!("{error} {error:?}").contains("secret"));
        assert!(matches!(error, Error::Login(LoginReply(reply)) if reply == line));
    }
}

#[tokio::test]
async fn connection_with_unread_input_or_a_closed_server_is_not_quiet() {
    let (Connection { mut reader, .. }, mut server) = pair(64);
    assert!(reader.is_quiet());
    server.write_all(b"+OK\r\n+OK\r\n").await.unwrap();
    for _ in 0..2 {
        assert!(!reader.is_quiet());
        reader.reply().await.unwrap();
    }
    assert!(reader.is_quiet());
    drop(server);
    assert!(!reader.is_quiet());
}
