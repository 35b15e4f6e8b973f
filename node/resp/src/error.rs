//! The errors that a client can receive, each with Redis' exact text (docs/start/compatibility.md).
//!
//! Commands return these variants, so no code needs to compare error texts. Where Redis' text varies, the
//! varying part is a field.

use capstan_base::slot::Slot;

/// An error reply to a command that was not executed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// The options are invalid or conflict.
    Syntax,
    /// An argument is not a 64-bit integer.
    NotInteger,
    /// An argument is not a floating-point number.
    NotFloat,
    /// The result would be NaN or infinite.
    NanOrInfinity,
    /// The result would not fit in 64 bits.
    Overflow,
    /// An argument that must be positive is not.
    OutOfRangePositive,
    /// An offset is negative or too large.
    OffsetOutOfRange,
    /// A string would exceed `proto-max-bulk-len`.
    StringTooLong,
    /// The key holds another type.
    WrongType,
    /// No such key (RENAME, OBJECT …).
    NoSuchKey,
    /// An expiry is zero, negative or too large. The field is the command's name.
    InvalidExpire(&'static str),
    /// A database index is not a number or is out of range.
    DbIndexOutOfRange,
    /// The source and the destination of a COPY or RENAME are the same.
    SameObject,
    /// The command has no such option. The field is the option as the client sent it.
    UnsupportedOption(Box<[u8]>),
    /// A wrong number of arguments, with the command's full name (`client|kill`).
    WrongArity(Box<str>),
    /// No such command. The field has its name and first arguments, truncated as Redis does.
    UnknownCommand(Box<str>),
    /// No such subcommand. The fields are the requested name and the container command.
    UnknownSubcommand(Box<str>, &'static str),
    /// The client must first authenticate with AUTH or HELLO.
    NoAuth,
    /// Wrong user name or password.
    WrongPass,
    /// HELLO with a version that does not exist.
    NoProto,
    /// MULTI inside MULTI.
    NestedMulti,
    /// EXEC without MULTI.
    ExecWithoutMulti,
    /// DISCARD without MULTI.
    DiscardWithoutMulti,
    /// WATCH inside MULTI.
    WatchInMulti,
    /// The command is not allowed in a transaction.
    NotInMulti,
    /// A command of the transaction was refused when it was queued.
    ExecAborted,
    /// Fewer replicas are available than `min-replicas-to-write` requires.
    NoReplicas,
    /// The data is being read from disk.
    Loading,
    /// `maxmemory` is reached and nothing may be evicted.
    OutOfMemory,
    /// The keys of a command fall into more than one slot.
    CrossSlot,
    /// Another node serves the slot.
    Moved {
        slot: Slot,
        /// The node's host. Empty means the host that the client is connected to.
        host: Box<str>,
        port: u16,
    },
    /// The keys are on the node that is importing the slot. The client must send ASKING and this one command
    /// there.
    Ask { slot: Slot, host: Box<str>, port: u16 },
    /// Only some of the keys are on this node. The client should retry shortly.
    TryAgain,
    /// The slot has been paused for too long. The text is that of [`Self::TryAgain`], but this error implies
    /// nothing about where the keys are.
    StillPaused,
    /// The cluster is not serving.
    ClusterDown,
    /// The cluster serves reads only.
    ClusterDownReadsOnly,
    /// No shard owns the slot.
    SlotNotServed,
    /// A write on a replica.
    ReadOnly,
    /// Any other error: the full text, including its code (`ERR …`).
    Custom(Box<str>),
}

impl Error {
    /// Creates an error with the code `ERR`.
    #[must_use]
    pub fn err(text: impl AsRef<str>) -> Self {
        Self::Custom(format!("ERR {}", text.as_ref()).into())
    }

    /// Appends the text that follows the `-`.
    pub fn text(&self, out: &mut Vec<u8>) {
        if let Self::UnsupportedOption(option) = self {
            // Redis echoes the raw bytes, up to the first NUL.
            out.extend_from_slice(b"ERR Unsupported option ");
            out.extend(option.iter().take_while(|byte| **byte != 0));
            return;
        }
        out.extend_from_slice(self.to_string().as_bytes());
    }
}

impl std::error::Error for Error {}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Moved { slot, host, port } => write!(f, "MOVED {slot} {host}:{port}"),
            Self::Ask { slot, host, port } => write!(f, "ASK {slot} {host}:{port}"),
            Self::InvalidExpire(command) => {
                write!(f, "ERR invalid expire time in '{command}' command")
            }
            Self::UnsupportedOption(option) => {
                write!(f, "ERR Unsupported option {}", String::from_utf8_lossy(option))
            }
            Self::WrongArity(name) => {
                write!(f, "ERR wrong number of arguments for '{name}' command")
            }
            Self::UnknownCommand(text) => write!(f, "ERR unknown command {text}"),
            Self::UnknownSubcommand(sub, container) => {
                write!(f, "ERR unknown subcommand '{sub}'. Try {} HELP.", container.to_uppercase())
            }
            Self::Custom(text) => f.write_str(text),
            fixed => f.write_str(fixed.fixed_text()),
        }
    }
}

impl Error {
    /// Returns the text of an error that has no variable part.
    const fn fixed_text(&self) -> &'static str {
        match self {
            Self::Syntax => "ERR syntax error",
            Self::NotInteger => "ERR value is not an integer or out of range",
            Self::NotFloat => "ERR value is not a valid float",
            Self::NanOrInfinity => "ERR increment would produce NaN or Infinity",
            Self::Overflow => "ERR increment or decrement would overflow",
            Self::OutOfRangePositive => "ERR value is out of range, must be positive",
            Self::OffsetOutOfRange => "ERR offset is out of range",
            Self::StringTooLong => "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
            Self::WrongType => "WRONGTYPE Operation against a key holding the wrong kind of value",
            Self::NoSuchKey => "ERR no such key",
            Self::DbIndexOutOfRange => "ERR DB index is out of range",
            Self::SameObject => "ERR source and destination objects are the same",
            Self::NoAuth => "NOAUTH Authentication required.",
            Self::WrongPass => "WRONGPASS invalid username-password pair or user is disabled.",
            Self::NoProto => "NOPROTO unsupported protocol version",
            Self::NestedMulti => "ERR MULTI calls can not be nested",
            Self::ExecWithoutMulti => "ERR EXEC without MULTI",
            Self::DiscardWithoutMulti => "ERR DISCARD without MULTI",
            Self::WatchInMulti => "ERR WATCH inside MULTI is not allowed",
            Self::NotInMulti => "ERR Command not allowed inside a transaction",
            Self::ExecAborted => "EXECABORT Transaction discarded because of previous errors.",
            Self::Loading => "LOADING Redis is loading the dataset in memory",
            Self::NoReplicas => "NOREPLICAS Not enough good replicas to write.",
            Self::OutOfMemory => "OOM command not allowed when used memory > 'maxmemory'.",
            Self::CrossSlot => "CROSSSLOT Keys in request don't hash to the same slot",
            Self::TryAgain | Self::StillPaused => "TRYAGAIN Multiple keys request during rehashing of slot",
            Self::ClusterDown => "CLUSTERDOWN The cluster is down",
            Self::ClusterDownReadsOnly => "CLUSTERDOWN The cluster is down and only accepts read commands",
            Self::SlotNotServed => "CLUSTERDOWN Hash slot not served",
            Self::ReadOnly => "READONLY You can't write against a read only replica.",
            Self::Moved { .. }
            | Self::Ask { .. }
            | Self::InvalidExpire(_)
            | Self::UnsupportedOption(_)
            | Self::WrongArity(_)
            | Self::UnknownCommand(_)
            | Self::UnknownSubcommand(..)
            | Self::Custom(_) => "ERR",
        }
    }
}
