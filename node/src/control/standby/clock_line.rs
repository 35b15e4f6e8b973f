//! The lines that a standby sends on a link: `CLOCK LAG`, both in milliseconds, with `-` for an unknown lag.
//!
//! The source echoes a reading of the standby's clock once it has sent every write that was acknowledged before
//! that reading. So the lag is measured on one clock. The lines also show the source that the standby is alive.

/// The longest line, with its line feed.
const LINE_BYTES_MAX: usize = 64;

/// One line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClockLine {
    /// The standby's Unix time.
    pub(crate) clock_ms: u64,
    pub(crate) lag_ms: Option<u64>,
}

/// The standby has sent something other than a [`ClockLine`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidLine;

impl ClockLine {
    pub(super) fn encode(self) -> String {
        let lag = self.lag_ms.map_or_else(|| "-".to_owned(), |ms| ms.to_string());
        format!("{} {lag}\n", self.clock_ms)
    }

    fn decode(line: &[u8]) -> Option<Self> {
        let (clock, lag) = str::from_utf8(line).ok()?.strip_suffix('\n')?.split_once(' ')?;
        let lag_ms = if lag == "-" { None } else { Some(lag.parse().ok()?) };
        Some(Self { clock_ms: clock.parse().ok()?, lag_ms })
    }

    /// Removes the complete lines from `input`, and returns the last of them.
    pub(crate) fn take_newest(input: &mut Vec<u8>) -> Result<Option<Self>, InvalidLine> {
        let end = memchr::memrchr(b'\n', input).map_or(0, |at| at + 1);
        let mut newest = None;
        for line in input[..end].split_inclusive(|byte| *byte == b'\n') {
            newest = Some(Self::decode(line).ok_or(InvalidLine)?);
        }
        input.drain(..end);
        if input.len() < LINE_BYTES_MAX { Ok(newest) } else { Err(InvalidLine) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_line_is_found_wherever_the_input_is_split() {
        let first = ClockLine { clock_ms: 7, lag_ms: None };
        let last = ClockLine { clock_ms: u64::MAX, lag_ms: Some(u64::MAX) };
        let sent = [first.encode(), last.encode()].concat().into_bytes();
        for split in 0..sent.len() {
            let mut input = sent[..split].to_vec();
            let complete = (split >= first.encode().len()).then_some(first);
            assert_eq!(ClockLine::take_newest(&mut input), Ok(complete), "{split}");
            input.extend_from_slice(&sent[split..]);
            assert_eq!(ClockLine::take_newest(&mut input), Ok(Some(last)), "{split}");
            assert!(input.is_empty());
        }
    }

    #[test]
    fn other_input_and_endless_lines_are_invalid() {
        let endless = "1".repeat(LINE_BYTES_MAX);
        for wrong in ["PING\r\n", "1\n", "1 x\n", "-1 -\n", "\n", endless.as_str()] {
            assert_eq!(ClockLine::take_newest(&mut wrong.as_bytes().to_vec()), Err(InvalidLine), "{wrong}");
        }
    }
}
