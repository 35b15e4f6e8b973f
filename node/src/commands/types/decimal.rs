//! Writes replies for numbers that the command has already formatted.

use capstan_node_resp::{Reply, Resp};

/// Writes the text of a number: a string in RESP2, a double in RESP3.
pub(super) fn write(out: &mut Reply, text: &[u8]) {
    match out.resp() {
        Resp::Two => out.bulk(text),
        Resp::Three => {
            out.raw(b",");
            out.raw(text);
            out.raw(b"\r\n");
        }
    }
}
