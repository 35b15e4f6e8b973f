//! The worker's end of the control pipe, over which it reports to its supervisor and detects the supervisor's
//! exit (rule `death-needs-proof`).
//!
//! The pipe is a socket pair that the supervisor passes as the worker's standard input. It carries lines of
//! text. The supervisor first sends the spawn token and its own start time; the worker then sends
//! [`WorkerMessage`]s. End of file is the most important signal: the kernel closes a pipe however its holder
//! exits, whereas a parent-death signal is tied to one thread of the parent. `server/mod.rs` and
//! `control/mod.rs` decide how the node reacts.

use capstan_proto::env::BootInstant;
use capstan_proto::ids::{NodeId, SpawnToken};
use std::fmt;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// Maximum length in bytes of a line on the pipe between supervisor and worker. A longer line is not part of
/// the protocol.
pub const LINE_MAX: usize = 128;
/// How long a worker waits for its `SpawnToken` on the pipe. The supervisor writes it before the worker
/// starts, so a timeout means that there is no supervisor.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(5);

/// A message from a worker to its supervisor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkerMessage {
    /// The worker has opened its data directory, and is about to register an incarnation of this node.
    Node(NodeId),
    /// The meta group has registered this incarnation.
    Registered,
    /// A client has sent SHUTDOWN: the supervisor must not start another worker.
    ShuttingDown,
    /// The worker is exiting for a restart: the supervisor must execute the binary that is now at its path.
    Reexec,
    /// The node has been adopted: its data directory names meta servers that may differ from `--meta` (rule
    /// `one-meta-group`).
    Adopted,
    /// The worker is loading its data. Repeated every second.
    Loading,
    /// The worker has loaded its data, and is waiting for the meta group.
    Registering,
    /// The worker has finished starting.
    Ready,
    /// The worker is stopping and is not a primary, so the report of its exit causes no failover.
    NotPrimary,
}

impl fmt::Display for WorkerMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node {node}"),
            Self::Registered => f.write_str("registered"),
            Self::ShuttingDown => f.write_str("ending"),
            Self::Reexec => f.write_str("anew"),
            Self::Adopted => f.write_str("adopted"),
            Self::Loading => f.write_str("loading"),
            Self::Registering => f.write_str("registering"),
            Self::Ready => f.write_str("ready"),
            Self::NotPrimary => f.write_str("not-primary"),
        }
    }
}

impl WorkerMessage {
    /// The messages that have no argument.
    const PLAIN: [Self; 8] = [
        Self::Registered,
        Self::ShuttingDown,
        Self::Reexec,
        Self::Adopted,
        Self::Loading,
        Self::Registering,
        Self::Ready,
        Self::NotPrimary,
    ];

    /// Parses a line. Returns `None` for an unknown message, which a newer release may send.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        match line.split_once(' ') {
            Some(("node", id)) => id.parse().ok().map(Self::Node),
            Some(_) => None,
            None => Self::PLAIN.into_iter().find(|word| word.to_string() == line),
        }
    }
}

/// The worker's handle to its supervisor.
#[derive(Debug)]
pub struct Supervised {
    token: SpawnToken,
    began: Option<BootInstant>,
    pipe: UnixStream,
}

impl Supervised {
    /// Takes over the pipe from the supervisor, and reads the random token that the supervisor has chosen to
    /// identify this incarnation. This blocks for up to `TOKEN_TIMEOUT`.
    pub fn take(pipe: impl AsFd) -> io::Result<Self> {
        let mut pipe = UnixStream::from(pipe.as_fd().try_clone_to_owned()?);
        pipe.set_read_timeout(Some(TOKEN_TIMEOUT))?;
        let mut line = Vec::new();
        let mut byte = [0];
        while line.len() < LINE_MAX {
            pipe.read_exact(&mut byte)?;
            if byte == *b"\n" {
                break;
            }
            line.push(byte[0]);
        }
        let text = String::from_utf8_lossy(&line);
        let (token, began) = text.split_once(' ').unwrap_or((&text, ""));
        let token = token.parse().map_err(|bad| io::Error::new(io::ErrorKind::InvalidData, bad))?;
        // Non-blocking mode applies to both directions. Lines are short and the supervisor keeps reading, so
        // a write that would block means that something is broken.
        pipe.set_nonblocking(true)?;
        Ok(Self { token, began: began.parse().ok().map(BootInstant), pipe })
    }

    /// Returns the random token that the supervisor has chosen to identify this incarnation.
    #[must_use]
    pub const fn token(&self) -> SpawnToken {
        self.token
    }

    /// Returns when the supervisor started running its current executable, which its workers run too. `None`
    /// if it sent no time.
    #[must_use]
    pub const fn started_at(&self) -> Option<BootInstant> {
        self.began
    }

    /// Sends a message to the supervisor. A failed write is only logged: [`Supervised::exited`] detects that
    /// the supervisor is gone.
    pub fn send(&self, word: WorkerMessage) {
        if let Err(error) = (&self.pipe).write_all(format!("{word}\n").as_bytes()) {
            tracing::debug!(%error, %word, "cannot write to the supervisor");
        }
    }

    /// Waits until the supervisor has exited.
    pub async fn exited(&self) -> io::Result<()> {
        let mut pipe = tokio::net::UnixStream::from_std(self.pipe.try_clone()?)?;
        let mut part = [0; LINE_MAX];
        loop {
            match pipe.read(&mut part).await {
                Ok(0) => return Ok(()),
                // Ignore any data: the supervisor sends only one line, at the start, but a newer release
                // might send more.
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%error, "the control pipe broke");
                    return Ok(());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: SpawnToken = SpawnToken([0xab; 16]);

    fn pair() -> (Supervised, UnixStream) {
        let (mut ours, theirs) = UnixStream::pair().expect("a pair");
        writeln!(ours, "{TOKEN}").expect("room");
        (Supervised::take(theirs).expect("a token"), ours)
    }

    #[test]
    fn messages_round_trip_and_unknown_ones_are_skipped() {
        for word in WorkerMessage::PLAIN.into_iter().chain([WorkerMessage::Node(NodeId([7; 20]))]) {
            let line = word.to_string();
            assert!(line.len() < LINE_MAX);
            assert_eq!(WorkerMessage::parse(&line), Some(word));
        }
        for line in ["", "node", "node 12", "registered twice", "hello world"] {
            assert_eq!(WorkerMessage::parse(line), None, "{line}");
        }
    }

    #[test]
    fn worker_reads_the_token_and_sends_messages() {
        let (worker, mut supervisor) = pair();
        assert_eq!(worker.token(), TOKEN);
        worker.send(WorkerMessage::Registered);
        let mut line = [0; 11];
        supervisor.read_exact(&mut line).expect("a line");
        assert_eq!(&line, b"registered\n");
    }

    #[test]
    fn stdin_that_is_not_a_control_pipe_is_an_error() {
        let (mut ours, theirs) = UnixStream::pair().expect("a pair");
        writeln!(ours, "no token").expect("room");
        assert!(Supervised::take(theirs).is_err());
        let (ours, theirs) = UnixStream::pair().expect("a pair");
        drop(ours);
        assert!(Supervised::take(theirs).is_err());
    }

    #[tokio::test]
    async fn supervisor_exit_is_detected_and_its_messages_are_ignored() {
        let (worker, mut supervisor) = pair();
        writeln!(supervisor, "something new").expect("room");
        let gone = worker.exited();
        tokio::pin!(gone);
        tokio::select! {
            biased;
            _ = &mut gone => panic!("it is there"),
            () = tokio::task::yield_now() => {}
        }
        drop(supervisor);
        gone.await.expect("noticed");
    }
}
