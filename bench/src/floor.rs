//! The floor: an empty server that answers every command with `+OK`.
//!
//! It waits on plain epoll, and makes one read and one write per event. Its CPU time is therefore what the
//! kernel and the client's traffic cost any server, before that server does anything.

use crate::replies::{Scanner, Tally};
use capstan_testkit::ports::local;
use rustix::event::epoll::{self, EventData, EventFlags};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};

const REPLY: &[u8] = b"+OK\r\n";
/// The epoll token of the listener. A client's token is its index.
const LISTENER: u64 = u64::MAX;
const READ_BYTES: usize = 256 << 10;
const EVENTS_MAX: usize = 1024;

struct Client {
    socket: TcpStream,
    /// Finds the ends of commands, which are framed like array replies.
    scanner: Scanner,
}

impl Client {
    /// Reads once and answers the commands that ended. Fails when the connection is over. The write blocks
    /// only if the client leaves a whole socket buffer of replies unread.
    fn answer(&mut self, input: &mut [u8], replies: &mut Vec<u8>) -> io::Result<()> {
        let length = self.socket.read(input)?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let reply_bytes = REPLY.len() * self.scanner.feed(&input[..length], &mut Tally::default());
        while replies.len() < reply_bytes {
            replies.extend_from_slice(REPLY);
        }
        self.socket.write_all(&replies[..reply_bytes])
    }
}

/// Serves on a loopback port until the process is stopped.
pub(crate) fn serve(port: u16) -> io::Result<()> {
    let listener = TcpListener::bind(local(port))?;
    let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    epoll::add(&epoll, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    let mut clients: Vec<Option<Client>> = Vec::new();
    let (mut events, mut input, mut replies) =
        (Vec::with_capacity(EVENTS_MAX), vec![0; READ_BYTES], Vec::new());
    loop {
        events.clear();
        match epoll::wait(&epoll, rustix::buffer::spare_capacity(&mut events), None) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for token in events.iter().map(|event| event.data.u64()) {
            if token == LISTENER {
                let (socket, _) = listener.accept()?;
                socket.set_nodelay(true)?;
                let index = clients.iter().position(Option::is_none).unwrap_or(clients.len());
                epoll::add(&epoll, &socket, EventData::new_u64(index as u64), EventFlags::IN)?;
                clients.resize_with(clients.len().max(index + 1), || None);
                clients[index] = Some(Client { socket, scanner: Scanner::default() });
            } else {
                // Closing a socket also removes it from the epoll instance.
                clients[token as usize].take_if(|client| client.answer(&mut input, &mut replies).is_err());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_testkit::wire::encode;

    #[test]
    fn each_command_gets_one_reply_for_any_split_of_the_input() {
        let listener = TcpListener::bind(local(0)).unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut client = Client { socket: listener.accept().unwrap().0, scanner: Scanner::default() };
        let commands =
            [encode(&["XADD", "s", "*", "f", "*2\r\n"]), b"PING\r\n".into(), encode(&["GET", "k"])];
        sender.write_all(&commands.concat()).unwrap();
        sender.shutdown(std::net::Shutdown::Write).unwrap();
        while client.answer(&mut [0; 7], &mut Vec::new()).is_ok() {}
        drop(client);
        assert_eq!(io::read_to_string(sender).unwrap(), "+OK\r\n".repeat(3));
    }
}
