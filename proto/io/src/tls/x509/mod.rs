//! Reads the parts of an X.509 certificate that rustls does not expose.
//!
//! Every certificate that OpenSSL and webpki accept must be readable here, or it could not be checked. The
//! types of `x509-cert` are too strict for that: they refuse long object identifiers, some string types and
//! path lengths above 255.

mod certificate;
pub(super) mod der;
pub(super) mod extensions;
pub(super) mod names;

pub(super) use certificate::Certificate;
pub use certificate::common_name;
