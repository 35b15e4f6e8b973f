//! Intentional differences from Redis 8.8 and Valkey 9.1. docs/start/compatibility.md lists them for users.

use super::Command;
use crate::pair::{Both, Replies};

/// The name of the exception that explains these replies to `command`.
pub(super) fn explain(both: &mut Both, command: &Command, replies: &Replies) -> Option<&'static str> {
    let has = |reply: &[u8], text: &str| String::from_utf8_lossy(reply).contains(text);
    let (peer, ours) = (&replies.redis[..], &replies.capstan[..]);
    let is_of_string = |reply| ["raw", "embstr", "$3\r\nint"].iter().any(|name| has(reply, name));
    match command[0].as_slice() {
        b"OBJECT" if has(peer, "listpackex") || has(ours, "listpackex") => {
            Some("the encoding of a hash with deadlines")
        }
        b"OBJECT" if is_of_string(peer) && is_of_string(ours) => Some("the encoding of a short string"),
        b"PFADD" | b"PFDEBUG" if !peer.starts_with(b"-") && has(ours, "-INVALIDOBJ") => {
            Some("all of a damaged HyperLogLog is checked")
        }
        b"GEOSEARCH" | b"GEOSEARCHSTORE"
            if matches!(peer, b"*0\r\n" | b":0\r\n") && is_polar_polygon(command) =>
        {
            Some("a polygon near the pole")
        }
        b"XREAD" if has(peer, "-ERR Unbalanced") && has(ours, "-ERR Unbalanced") => {
            Some("an error text of 7.2")
        }
        b"BITCOUNT" | b"BITPOS"
            if peer.starts_with(b"-ERR")
                && [&b":0\r"[..], b":-1\r", b"-WRONGTYPE"].iter().any(|start| ours.starts_with(start)) =>
        {
            Some("the key is looked up before the range is read, as in 7.2")
        }
        b"DEBUG" => has_equal_scores(both, &command[2]).then_some("the digits of a score"),
        _ => None,
    }
}

/// Whether all corners are so far north that the centroid can be beyond 85 degrees, where Valkey finds
/// nothing.
fn is_polar_polygon(command: &Command) -> bool {
    let corners = command.iter().skip_while(|word| *word != b"BYPOLYGON").skip(2);
    let numbers: Vec<f64> = corners.map_while(|word| String::from_utf8_lossy(word).parse().ok()).collect();
    !numbers.is_empty() && numbers.iter().skip(1).step_by(2).all(|latitude| *latitude > 70.0)
}

/// Whether a sorted set is the same on both servers, although a score is printed differently. Redis prints
/// about one double in a thousand with other digits than the shortest and closest ones, and its digest is of
/// that text.
fn has_equal_scores(both: &mut Both, key: &[u8]) -> bool {
    let replies = both.ask(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]);
    let numbers = |reply: &[u8]| -> Vec<String> {
        let text = String::from_utf8_lossy(reply);
        let lines =
            text.lines().filter(|line| !line.starts_with('$')).map(|line| line.trim_start_matches(','));
        lines
            .map(|line| line.parse::<f64>().map_or_else(|_| line.to_owned(), |score| score.to_string()))
            .collect()
    };
    replies.redis != replies.capstan && numbers(&replies.redis) == numbers(&replies.capstan)
}

/// The lines of a reply without its lengths, each long decimal to 14 places. Redis 8 prints a coordinate in
/// its shortest form; 7.2 and Capstan print the same number to 17 places.
pub(super) fn rounded(reply: &[u8]) -> Vec<String> {
    let line = |line: &str| {
        let (kind, text) = line.strip_prefix(',').map_or(("", line), |text| (",", text));
        match text.parse::<f64>() {
            Ok(number) if text.len() > 12 && text.contains('.') => format!("{kind}{number:.14}"),
            _ if line.starts_with('$') && line != "$-1" => "$".to_owned(),
            _ => line.to_owned(),
        }
    };
    String::from_utf8_lossy(reply).lines().map(line).collect()
}
