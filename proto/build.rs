//! Compiles the .proto files without a system `protoc`.

use prost::Message;
use std::io::{Error, Result};
use std::path::PathBuf;

fn main() -> Result<()> {
    println!("cargo:rerun-if-changed=capstan");
    let files = protox::compile(
        [
            "capstan/v1/inspection.proto",
            "capstan/v1/meta.proto",
            "capstan/v1/standby.proto",
            "capstan/v1/state.proto",
        ],
        ["."],
    )
    .map_err(Error::other)?;
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or_else(|| Error::other("OUT_DIR is not set"))?);
    std::fs::write(out.join("descriptors.bin"), files.encode_to_vec())?;
    tonic_prost_build::configure().bytes(".").emit_rerun_if_changed(false).compile_fds(files)
}
