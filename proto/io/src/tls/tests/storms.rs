//! Tests of handshakes that have to wait for the CPU.

use super::Pki;
use crate::admission::Places;
use crate::tls::stream::Encrypted;
use crate::tls::{Connector, Session, Tls};
use std::io;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

fn server_and_client(pki: &Pki) -> (Arc<Tls>, Connector) {
    let server = Tls::load(pki.settings("server", "ca.crt")).expect("valid files");
    (server, Connector::new(&pki.options("client", "ca.crt")).expect("valid files"))
}

/// Returns the client's and the server's end of a connection.
async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let near = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("it listens");
    (near, listener.accept().await.expect("a connection").0)
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn handshake_that_is_queued_for_longer_than_its_limit_succeeds() {
    let pki = Pki::new();
    let (server, client) = server_and_client(&pki);
    let mut busy = Vec::new();
    for _ in 0..std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)) {
        busy.push(server.client_turns.begin().wait_for_turn().await.expect("a turn"));
    }
    let (near, far) = sockets().await;
    let (far, limit) = (Arc::new(far), Duration::from_secs(1));
    let place = Places::new(1).reserve().await;
    let overload = async {
        tokio::time::sleep(2 * limit).await;
        // Connections between servers have their own turns.
        let (near, far) = tokio::io::duplex(1 << 16);
        let peer = server.accept_peer(Encrypted::buffered(Box::new(far)));
        let (connected, accepted) = tokio::join!(client.secure("127.0.0.1:6379", near), peer);
        assert!(connected.is_ok() && accepted.is_ok());
        drop(busy);
    };
    let accepting = async {
        let accepted = place.run(limit, Session::accept(&server, &far)).await;
        accepted.expect("it keeps its place").expect("a handshake")
    };
    let (session, connected, ()) = tokio::join!(accepting, client.secure("127.0.0.1:6379", near), overload);
    assert!(connected.is_ok());
    assert_eq!(session.client_user().as_deref(), Some(&b"client"[..]));
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn nothing_is_signed_for_a_client_that_has_given_up() {
    let pki = Pki::new();
    let (server, client) = server_and_client(&pki);
    let (near, mut far) = tokio::io::duplex(1 << 16);
    let mut connecting = Box::pin(client.secure("127.0.0.1:6379", near));
    assert!(connecting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    drop(connecting);
    let mut hello = Vec::new();
    far.read_to_end(&mut hello).await.expect("a hello");

    for is_client_port in [true, false] {
        let (mut near, far) = sockets().await;
        near.write_all(&hello).await.expect("it is open");
        near.shutdown().await.expect("it is open");
        while !far.ready(tokio::io::Interest::READABLE).await.expect("it is open").is_read_closed() {
            tokio::task::yield_now().await;
        }
        let accepted = match is_client_port {
            true => Session::accept(&server, &Arc::new(far)).await.map(drop),
            false => server.accept_peer(Encrypted::buffered(Box::new(far))).await.map(drop),
        };
        assert_eq!(accepted.map_err(|error| error.kind()), Err(io::ErrorKind::UnexpectedEof));
        assert_eq!(near.read(&mut [0]).await.unwrap_or(0), 0, "no answer was sent");
    }
}
