//! The description of a command's arguments, for COMMAND DOCS.

/// The type of an argument in COMMAND DOCS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArgKind {
    String,
    Integer,
    Double,
    Key,
    Pattern,
    UnixTime,
    PureToken,
    OneOf,
    Block,
}

impl ArgKind {
    /// Returns the name used in COMMAND DOCS.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Integer => "integer",
            Self::Double => "double",
            Self::Key => "key",
            Self::Pattern => "pattern",
            Self::UnixTime => "unix-time",
            Self::PureToken => "pure-token",
            Self::OneOf => "oneof",
            Self::Block => "block",
        }
    }
}

/// The description of an argument, for COMMAND DOCS.
#[derive(Debug, Clone, Copy)]
pub struct Arg {
    pub name: &'static str,
    pub kind: ArgKind,
    /// The keyword that precedes the argument or, for a pure token, the argument itself. Empty if there is
    /// none.
    pub token: &'static str,
    /// The Redis version that introduced the argument, if later than the command.
    pub since: &'static str,
    pub optional: bool,
    /// Whether the argument can be repeated.
    pub multiple: bool,
    /// Whether the token is repeated with each repetition.
    pub multiple_token: bool,
    /// The parts of a `OneOf` or a `Block`.
    pub args: &'static [Arg],
}

impl Arg {
    #[must_use]
    pub const fn new(name: &'static str, kind: ArgKind) -> Self {
        Self {
            name,
            kind,
            token: "",
            since: "",
            optional: false,
            multiple: false,
            multiple_token: false,
            args: &[],
        }
    }

    #[must_use]
    pub const fn key(name: &'static str) -> Self {
        Self::new(name, ArgKind::Key)
    }

    #[must_use]
    pub const fn string(name: &'static str) -> Self {
        Self::new(name, ArgKind::String)
    }

    #[must_use]
    pub const fn integer(name: &'static str) -> Self {
        Self::new(name, ArgKind::Integer)
    }

    /// Creates a keyword without a value, such as `NX`.
    #[must_use]
    pub const fn word(name: &'static str, token: &'static str) -> Self {
        Self::new(name, ArgKind::PureToken).with_token(token)
    }

    /// Creates a choice of exactly one of `args`.
    #[must_use]
    pub const fn one_of(name: &'static str, args: &'static [Self]) -> Self {
        Self { args, ..Self::new(name, ArgKind::OneOf) }
    }

    /// Creates a sequence of `args` that belong together.
    #[must_use]
    pub const fn block(name: &'static str, args: &'static [Self]) -> Self {
        Self { args, ..Self::new(name, ArgKind::Block) }
    }

    /// Sets the keyword that precedes the argument.
    #[must_use]
    pub const fn with_token(self, token: &'static str) -> Self {
        Self { token, ..self }
    }

    /// Sets the Redis version that introduced the argument.
    #[must_use]
    pub const fn since(self, since: &'static str) -> Self {
        Self { since, ..self }
    }

    #[must_use]
    pub const fn optional(self) -> Self {
        Self { optional: true, ..self }
    }

    /// Marks the argument as repeatable.
    #[must_use]
    pub const fn multiple(self) -> Self {
        Self { multiple: true, ..self }
    }

    /// Marks the argument as repeatable, with its token before each repetition.
    #[must_use]
    pub const fn multiple_with_token(self) -> Self {
        Self { multiple: true, multiple_token: true, ..self }
    }
}
