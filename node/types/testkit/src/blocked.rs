//! The client that is blocked in a [`crate::Sandbox`].

use capstan_node_datatype::command::blocking::Reader;
use capstan_node_datatype::erased::AnyValue;
use capstan_node_datatype::resp::{Error, Reply, Resp};

#[derive(Debug)]
pub(crate) struct Blocked {
    pub(crate) key: Vec<u8>,
    pub(crate) reader: Box<dyn Reader>,
    pub(crate) resp: Resp,
    /// Whether the key has existed during the wait.
    pub(crate) has_existed: bool,
}

/// What the key of a blocked client holds.
pub(crate) type Found<'a> = Result<Option<AnyValue<'a>>, Error>;

impl Blocked {
    /// Returns whether the wait ends now that the key holds `found`.
    pub(crate) fn ends_with(&mut self, found: &Found<'_>) -> bool {
        self.has_existed |= matches!(found, Ok(Some(_)));
        match found {
            Ok(Some(value)) => self.reader.is_ready(*value),
            Ok(None) => self.has_existed,
            Err(_) => true,
        }
    }

    pub(crate) fn reply(self, found: Found<'_>) -> Vec<u8> {
        let mut out = Reply::over(Vec::new(), self.resp);
        if let Ok(Some(value)) = found {
            self.reader.work(value);
        }
        if let Err(error) = found.and_then(|value| self.reader.reply(value, &mut out)) {
            out.truncate(0);
            out.error(&error);
        }
        out.into_bytes()
    }
}
