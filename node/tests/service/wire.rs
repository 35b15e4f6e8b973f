//! Test fixtures: a node that runs in this process on its own port, and a client for it.
//!
//! Every wait is for a condition, and panics after [`PATIENCE`].

use capstan_node::config::{Config, load};
use capstan_node::core::NodeCore;
use capstan_node::server::{NodeConfig, NodeError, Server};
use capstan_proto::env::Env;
use capstan_testkit::wire::{Wire, encode};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::oneshot;

pub(crate) use capstan_testkit::wait::{LIMIT as PATIENCE, until as wait_until};
pub(crate) use capstan_testkit::wire::Value;

/// A running node. It stops when this is dropped.
pub(crate) struct Node {
    pub(crate) core: Arc<NodeCore>,
    pub(crate) address: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<Result<(), NodeError>>>,
}

/// Builds settings from command-line flags.
pub(crate) fn settings(flags: &[(&str, &str)]) -> Config {
    let flags = [("port", "0")].iter().chain(flags).map(|(name, value)| ((*name).into(), (*value).into()));
    load::load(None, |_| None, flags).expect("valid settings")
}

impl Node {
    pub(crate) fn start(flags: &[(&str, &str)]) -> Self {
        Self::with(settings(flags))
    }

    pub(crate) fn with(settings: Config) -> Self {
        Self::with_workers(2, settings)
    }

    /// Starts a node with `workers` worker threads.
    pub(crate) fn with_workers(workers: usize, settings: Config) -> Self {
        Self::within(Env::real(), workers, settings)
    }

    pub(crate) fn within(env: Env, workers: usize, settings: Config) -> Self {
        let (started, wait) = std::sync::mpsc::channel();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build();
            runtime.expect("a runtime").block_on(async {
                let server = Server::bind(env, NodeConfig { settings, ..NodeConfig::default() }).await?;
                let _ = started.send((server.core().clone(), server.addresses()[0]));
                server.serve(async { drop(stopped.await) }).await
            })
        });
        let (core, address) = wait.recv_timeout(PATIENCE).expect("the node starts");
        Self { core, address, stop: Some(stop), thread: Some(thread) }
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(self.address)
    }

    /// Stops the node, and waits until it has stopped.
    pub(crate) fn stop(&mut self) -> Result<(), NodeError> {
        drop(self.stop.take());
        self.ended()
    }

    /// Waits until the node has stopped.
    pub(crate) fn ended(&mut self) -> Result<(), NodeError> {
        match self.thread.take() {
            Some(thread) => thread.join().expect("no panic"),
            None => Ok(()),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Accessors for a reply. They panic if the reply has another type.
pub(crate) trait Parts {
    fn string(&self) -> String;
    fn list(&self) -> &[Value];
    /// Returns the pairs of a map, or of a flat array that represents one.
    fn pairs(&self) -> Vec<(Value, Value)>;

    fn texts(&self) -> Vec<String> {
        self.list().iter().map(Value::string).collect()
    }

    fn get(&self, name: &str) -> Value {
        self.pairs().into_iter().find(|(key, _)| key.string() == name).expect(name).1
    }
}

impl Parts for Value {
    fn string(&self) -> String {
        let text = self.text().or_else(|| Some(self.integer()?.to_string()));
        text.unwrap_or_else(|| panic!("{self:?} is not a string"))
    }

    fn list(&self) -> &[Value] {
        self.items().unwrap_or_else(|| panic!("{self:?} is not an array"))
    }

    fn pairs(&self) -> Vec<(Value, Value)> {
        match self {
            Self::Map(pairs) => pairs.clone(),
            flat => flat.list().chunks(2).map(|two| (two[0].clone(), two[1].clone())).collect(),
        }
    }
}

/// A connection.
pub(crate) struct Client(pub Wire);

/// The connection was closed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Closed;

impl Client {
    pub(crate) fn connect(address: SocketAddr) -> Self {
        Self(Wire::connect(address).expect("connects"))
    }

    /// Sends a command, split at spaces, without waiting for the reply.
    pub(crate) fn send(&mut self, command: &str) {
        self.0.send(&encode(&Vec::from_iter(command.split_ascii_whitespace()))).expect("sent");
    }

    pub(crate) fn ask(&mut self, command: &str) -> Value {
        self.send(command);
        self.read().expect("an answer")
    }

    pub(crate) fn ask_args(&mut self, words: &[&[u8]]) -> Value {
        self.0.call(words).expect("an answer")
    }

    /// Sends a command, and returns the text of its error reply.
    pub(crate) fn error(&mut self, command: &str) -> String {
        let reply = self.ask(command);
        reply.error().unwrap_or_else(|| panic!("{command}: {reply:?} is not an error"))
    }

    pub(crate) fn ok(&mut self, command: &str) {
        assert_eq!(self.ask(command), Value::Simple("OK".into()), "{command}");
    }

    /// Returns a section of INFO as pairs of field name and value.
    pub(crate) fn info(&mut self, section: &str) -> Vec<(String, String)> {
        let text = self.ask(&format!("INFO {section}")).string();
        let fields = text.split("\r\n").filter(|line| !line.is_empty() && !line.starts_with('#'));
        fields.map(|line| line.split_once(':').map(|(a, b)| (a.into(), b.into())).expect("a field")).collect()
    }

    pub(crate) fn info_field(&mut self, name: &str) -> String {
        let found = self.info("everything").into_iter().find(|(field, _)| field == name);
        found.unwrap_or_else(|| panic!("INFO has no {name}")).1
    }

    /// Returns whether the node closes this connection. Any replies before that are ignored.
    pub(crate) fn is_closed(&mut self) -> bool {
        while self.read().is_ok() {
            // Skip any replies.
        }
        true
    }

    pub(crate) fn read(&mut self) -> Result<Value, Closed> {
        self.0.value().map_err(|why| match why.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => Closed,
            _ => panic!("no answer: {why}"),
        })
    }
}
