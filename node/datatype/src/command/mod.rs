//! The commands of a registered type: their rows, and what their functions can reach. The built-in commands
//! describe their flags, keys and arguments with the same types.

mod arg;
pub mod blocking;
mod context;
mod flags;
pub mod key_specs;
pub mod selection;
pub mod work;

pub use arg::{Arg, ArgKind};
pub use capstan_node_resp::args::Args;
pub use context::{AnyEdit, Context, Data, Edit, EditBody, IfMissing, Keyspace, Node};
pub use flags::Flags;
pub use key_specs::{KeySpec, KeyUse, Keys};

use capstan_node_resp::Error;

/// The result of a command's function. On success the reply is in `ctx.out`. On failure the caller discards
/// what the function has written, and writes the error.
pub type Outcome = Result<(), Error>;

/// A command of a registered type. The node turns it into a row of its command table.
#[derive(Debug)]
pub struct Command {
    /// The name in lower case.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative value `-n` means at least `n`.
    pub arity: i32,
    pub flags: Flags,
    /// The positions of the key arguments, and how each key is used. Routing and ACL checks follow them.
    pub keys: Keys,
    /// The version of Redis, or of its module, that introduced the command.
    pub since: &'static str,
    /// The time complexity, for COMMAND DOCS.
    pub complexity: &'static str,
    /// A one-line description, for COMMAND DOCS.
    pub summary: &'static str,
    /// The arguments, for COMMAND DOCS.
    pub args: &'static [Arg],
    /// Command lines for the conformance tests (see [`crate::Samples`]). Each succeeds on the samples, and
    /// changes them if the command is a write.
    pub examples: &'static [&'static str],
    /// Command lines that must run before an example, if the samples are not enough for it.
    pub example_setup: &'static [&'static str],
    /// Estimates the command's work on one key, if that can be large.
    pub work: Option<work::Work>,
    /// Takes the place of `work` if each key has arguments of its own.
    pub total_work: Option<work::TotalWork>,
    pub run: fn(&mut Context<'_>, Args<'_>) -> Outcome,
    /// For a command that selects keys by their labels, the function that is called instead of `run`.
    pub select: Option<selection::Parse>,
}

impl Command {
    /// The default field values, which rows include with `..Command::DEFAULT`: a read of one key.
    pub const DEFAULT: Self = Self {
        name: "",
        arity: 2,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "",
        args: &[],
        examples: &[],
        example_setup: &[],
        work: None,
        total_work: None,
        run: |_, _| Err(Error::Syntax),
        select: None,
    };
}
