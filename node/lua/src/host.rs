//! The interface between a script and the server that runs it.

use capstan_node_resp::Reply;
use capstan_node_resp::args::Args;
use capstan_node_resp::key::Span;

/// The server's services for one run of a script.
pub trait Host {
    /// Runs a command for `redis.call` or `redis.pcall`, and writes exactly one reply, which may be an error.
    ///
    /// `reply` is empty and set to the protocol version that the script chose.
    fn call(&mut self, command: &Command, reply: &mut Reply);

    /// Called about every 1,000 Lua instructions, and as often inside library functions. It may block.
    fn tick(&mut self) -> Tick;

    /// Returns whether the user may run `command`, for `redis.acl_check_cmd`. Returns `None` if there is no
    /// such command.
    fn acl_check(&mut self, command: &Command) -> Option<bool>;

    /// Writes a message of `redis.log`.
    fn log(&mut self, level: LogLevel, message: &[u8]) {
        let text = String::from_utf8_lossy(message);
        // A script must not be able to forge a line of the log.
        let text = text.replace(char::is_control, " ");
        match level {
            LogLevel::Debug | LogLevel::Verbose => tracing::debug!("script: {text}"),
            LogLevel::Notice => tracing::info!("script: {text}"),
            LogLevel::Warning => tracing::warn!("script: {text}"),
        }
    }
}

/// The host's decision on whether a script may continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tick {
    Continue,
    /// The script must stop now and run no further command.
    Kill,
}

/// The level of a `redis.log` message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogLevel {
    /// `redis.LOG_DEBUG`.
    Debug,
    /// `redis.LOG_VERBOSE`.
    Verbose,
    /// `redis.LOG_NOTICE`.
    Notice,
    /// `redis.LOG_WARNING`.
    Warning,
}

/// How a run ended. Exactly one reply is written in each case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The reply is the script's result.
    Returned,
    /// The reply is an error, which the script raised or returned.
    Failed,
    /// The host stopped the script, and the reply is an error that reports this.
    Killed,
}

/// A command issued by a script. It has at least one argument, its name.
#[derive(Debug, Default)]
pub struct Command {
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

impl Command {
    /// Returns the arguments, without key positions.
    #[inline]
    #[must_use]
    pub fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans, &[])
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
    }

    /// Returns the total size of the arguments in bytes.
    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Appends an argument. The caller keeps the size below [`MEMORY_MAX`](crate::MEMORY_MAX).
    pub(crate) fn push(&mut self, argument: &[u8]) {
        self.spans.push(Span { at: self.bytes.len() as u32, len: argument.len() as u32 });
        self.bytes.extend_from_slice(argument);
    }
}
