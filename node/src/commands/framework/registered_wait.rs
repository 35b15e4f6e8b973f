//! Turns the [`Reader`] of a registered type into the functions that serve a blocked client.

use super::work::LARGE;
use crate::clients::blocking::ServeFn;
use crate::clients::blocking::last_read::IsLargeFn;
use capstan_node_datatype::Descriptor;
use capstan_node_datatype::command::blocking::Reader;
use capstan_node_datatype::erased::AnyValue;
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::Data;
use capstan_node_store::object::{Collection, Value};
use capstan_node_store::registered::Registered;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A blocked read of a value of `data_type`.
pub(super) struct ValueReader {
    data_type: &'static Descriptor,
    reader: Box<dyn Reader>,
    /// Whether the key has existed during the wait. A flush does not report the keys that it removes.
    has_existed: AtomicBool,
}

impl ValueReader {
    pub(super) fn new(
        data_type: &'static Descriptor,
        reader: Box<dyn Reader>,
        data: &mut Data<'_>,
        key: Key<'_>,
    ) -> Arc<Self> {
        Arc::new(Self { data_type, reader, has_existed: AtomicBool::new(data.peek(key).is_some()) })
    }

    fn value<'d>(&self, data: &'d mut Data<'_>, key: Key<'_>) -> Result<Option<AnyValue<'d>>, Error> {
        let typed = |entry| Registered::of(Value::of(entry)).filter(|it| it.data_type == self.data_type);
        data.peek_value(key).map(|entry| typed(entry).ok_or(Error::WrongType)).transpose()
    }

    /// Returns the function that ends the wait once the value has enough, or is gone. It leaves a large reply to
    /// [`Self::last_read`].
    pub(super) fn attempt(self: Arc<Self>) -> ServeFn {
        Box::new(move |data, out, key| {
            let Some(value) = self.value(data, key)? else {
                return Ok(self.has_existed.load(Ordering::Relaxed));
            };
            self.has_existed.store(true, Ordering::Relaxed);
            let is_ready = self.reader.is_ready(value);
            if is_ready && self.reader.work(value) <= LARGE {
                self.reader.reply(Some(value), out)?;
            }
            Ok(is_ready)
        })
    }

    pub(super) fn is_large(self: Arc<Self>) -> IsLargeFn {
        Box::new(move |data, key| {
            self.value(data, key).ok().flatten().is_some_and(|value| self.reader.work(value) > LARGE)
        })
    }

    /// Returns the function that replies with whatever the value has.
    pub(super) fn last_read(self: Arc<Self>) -> ServeFn {
        Box::new(move |data, out, key| self.reader.reply(self.value(data, key)?, out).map(|()| true))
    }
}
