//! A node's client port on the simulated network. It knows only STANDBY CALL and STANDBY LINK, and passes both
//! to the node's own code.

use super::users::Users;
use crate::stage::Stage;
use capstan_node::control::simulated;
use capstan_node::core::NodeCore;
use capstan_node_engine::standby::source::{self, SourceError};
use capstan_proto::env::Stream;
use capstan_proto::pairing::read_slots;
use capstan_proto::rpc::v1;
use prost::Message;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::mpsc;

/// These have the values of a real connection.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);
const LINGER_TIME: Duration = Duration::from_secs(2);
const QUEUED_UPDATES_MAX: usize = 2;

type Reader = BufReader<ReadHalf<Stream>>;

#[derive(Clone)]
pub(super) struct Port {
    pub(super) users: Arc<Users>,
    pub(super) stage: Stage,
    pub(super) name: String,
    pub(super) core: Arc<NodeCore>,
}

impl Port {
    pub(super) async fn listen(self, port: u16) {
        let address = format!("0.0.0.0:{port}");
        let mut listener = match self.core.engine.env.net.listen(&address).await {
            Ok(listener) => listener,
            Err(error) => return self.stage.broken(format!("{} cannot listen: {error}", self.name)),
        };
        loop {
            if let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(self.clone().serve(stream));
            }
        }
    }

    async fn serve(self, stream: Stream) -> io::Result<()> {
        let (reader, mut writer) = tokio::io::split(stream);
        let mut reader = BufReader::new(reader);
        loop {
            let words = read_command(&mut reader).await?;
            let [_, subcommand, message] = words.as_slice() else {
                return writer.write_all(b"-ERR unknown command\r\n").await;
            };
            if subcommand.as_slice() == b"LINK" {
                let request = v1::LinkRequest::decode(message.as_slice()).map_err(io::Error::other)?;
                let clock_ms = AtomicU64::new(0);
                return tokio::select! {
                    biased;
                    ended = read_clock(&mut reader, &clock_ms) => ended,
                    ended = self.send_updates(&mut writer, &request, &clock_ms) => ended,
                };
            }
            let call = v1::PeerCall::decode(message.as_slice()).map_err(io::Error::other)?;
            let reply = simulated::answer_call(Arc::clone(&self.core.control), call).await;
            send_bulk(&mut writer, &reply.encode_to_vec()).await?;
        }
    }

    async fn send_updates(
        &self,
        writer: &mut WriteHalf<Stream>,
        request: &v1::LinkRequest,
        clock_ms: &AtomicU64,
    ) -> io::Result<()> {
        send_bulk(writer, b"").await?;
        let standby = Arc::clone(&self.core.control.services.standby);
        let (sender, mut updates) = mpsc::channel::<v1::LinkUpdate>(QUEUED_UPDATES_MAX);
        // The sender is dropped with this future, which ends `sending`.
        let serving =
            async move { Ok::<_, io::Error>(source::serve(&standby, request, clock_ms, &sender).await) };
        let sending = async {
            while let Some(update) = updates.recv().await {
                self.note_copy(request, &update);
                send_bulk(writer, &update.encode_to_vec()).await?;
            }
            Ok::<_, io::Error>(())
        };
        let (why, ()) = tokio::try_join!(biased; serving, sending)?;
        self.stage.event(&format!("{} ends a link from {:?}: {why}", self.name, request.position));
        let code = if matches!(why, SourceError::LostData) { "LOSTDATA" } else { "ERR" };
        writer.write_all(format!("-{code} {why}\r\n").as_bytes()).await?;
        tokio::time::sleep(LINGER_TIME).await;
        Ok(())
    }

    fn note_copy(&self, request: &v1::LinkRequest, update: &v1::LinkUpdate) {
        let Some(commit) = update.commit.as_ref().filter(|commit| !commit.joined.is_empty()) else { return };
        let slots = read_slots(&commit.joined).expect("the source sends valid slots");
        let what = format!("{} has copied {slots:?} at {:?} for {request:?}", self.name, commit.position);
        self.stage.event(&what);
        self.users.copies.lock().push((slots, what));
    }
}

async fn send_bulk(writer: &mut WriteHalf<Stream>, bytes: &[u8]) -> io::Result<()> {
    let header = format!("${}\r\n", bytes.len());
    let message = [header.as_bytes(), bytes, b"\r\n".as_slice()].concat();
    writer.write_all(&message).await
}

/// Reads a line, and returns the number in its first word, after `prefix`.
async fn read_number(reader: &mut Reader, prefix: &str) -> io::Result<u64> {
    let mut line = String::new();
    reader.read_line(&mut line).await?;
    let word = line.strip_prefix(prefix).and_then(|rest| rest.split_whitespace().next());
    word.and_then(|word| word.parse().ok()).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

async fn read_command(reader: &mut Reader) -> io::Result<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    for _ in 0..read_number(reader, "*").await? {
        let len = read_number(reader, "$").await? as usize;
        let mut word = vec![0; len + 2];
        reader.read_exact(&mut word).await?;
        word.truncate(len);
        words.push(word);
    }
    Ok(words)
}

async fn read_clock(reader: &mut Reader, clock_ms: &AtomicU64) -> io::Result<()> {
    loop {
        let reading = tokio::time::timeout(SILENCE_TIMEOUT, read_number(reader, "")).await??;
        clock_ms.store(reading, SeqCst);
    }
}
