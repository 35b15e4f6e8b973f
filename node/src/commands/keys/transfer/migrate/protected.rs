//! Sends a protected key to a server outside this cluster. RESTORE and BLESS SET run in one transaction, because a full
//! target could evict the key between them.

use super::key::Progress;
use crate::clients::outgoing::{Target, TargetIoError, refusal, target_error};
use capstan_node_resp::{Error, Reply, Resp};

/// The number of commands that are sent for one key: ASKING, MULTI, RESTORE, BLESS SET and EXEC.
pub(super) const COMMANDS_PER_KEY: usize = 5;

const QUEUED: &[u8] = b"+QUEUED";

fn encode(out: &mut Reply, commands: &[&[&[u8]]]) {
    for command in commands {
        out.array(command.len());
        command.iter().for_each(|word| out.bulk(word));
    }
}

/// Writes the commands that precede the key's RESTORE.
pub(super) fn begin_transaction(out: &mut Reply) {
    encode(out, &[&[b"ASKING"], &[b"MULTI"]]);
}

/// Writes the commands that follow the RESTORE of `key`.
pub(super) fn end_transaction(out: &mut Reply, key: &[u8]) {
    encode(out, &[&[b"BLESS", b"SET", key, b"NO-EVICT"], &[b"EXEC"]]);
}

/// What the target has done with a key.
pub(super) struct Receipt {
    /// `OnlyHere` if the target has refused the key, and `Sent` if it has taken the key without the mark.
    pub(super) progress: Progress,
    pub(super) error: Option<Error>,
    /// Whether RESTORE has failed, and BLESS SET has then protected the target's own key of that name.
    pub(super) has_stray_mark: bool,
}

impl Receipt {
    /// Interprets the reply to a RESTORE.
    pub(super) fn of_restore(line: &[u8]) -> Self {
        let error = refusal(line);
        let progress = if error.is_some() { Progress::OnlyHere } else { Progress::Arrived };
        Self { progress, error, has_stray_mark: false }
    }

    fn refused(line: &[u8]) -> Self {
        Self { progress: Progress::OnlyHere, error: Some(target_error(line)), has_stray_mark: false }
    }

    /// Interprets the replies to a RESTORE and a BLESS SET that have both run.
    fn of_both(restore: &[u8], bless: &[u8]) -> Self {
        let restored = Self::of_restore(restore);
        if restored.error.is_some() {
            Self { has_stray_mark: bless == b":1", ..restored }
        } else if matches!(bless, b":0" | b":1") {
            restored
        } else {
            Self::unprotected(Progress::Sent, bless)
        }
    }

    fn unprotected(progress: Progress, line: &[u8]) -> Self {
        let why = String::from_utf8_lossy(line.strip_prefix(b"-").unwrap_or(line).trim_ascii_end());
        let error = Error::err(format!(
            "the target cannot protect a key from eviction, so the key stays here ({why}): \
             to send it unprotected, run BLESS CLEAR here, and repeat MIGRATE with REPLACE"
        ));
        Self { progress, error: Some(error), has_stray_mark: false }
    }
}

/// Reads the replies to the commands for one key.
pub(super) async fn read_receipt(target: &mut Target) -> Result<Receipt, TargetIoError> {
    // ASKING fails unless the target is in a cluster.
    let (_asking, multi) = (target.line().await?, target.line().await?);
    let (restore, bless, exec) = (target.line().await?, target.line().await?, target.line().await?);
    Ok(if *exec == *b"*2" {
        let (restore, bless) = (target.line().await?, target.line().await?);
        Receipt::of_both(&restore, &bless)
    } else if *multi != *b"+OK" {
        // The commands have run singly. A key that was evicted between them makes BLESS SET fail.
        Receipt::of_both(&restore, &bless)
    } else {
        let cause = [&restore, &bless].into_iter().find(|line| ***line != *QUEUED).unwrap_or(&exec);
        let lacks_bless = cause.starts_with(b"-ERR unknown") || cause.starts_with(b"-NOPERM");
        if *restore == *QUEUED && lacks_bless {
            Receipt::unprotected(Progress::OnlyHere, cause)
        } else {
            Receipt::refused(cause)
        }
    })
}

/// Removes the mark that a failed transaction has left on the target's own `key`.
pub(super) async fn clear_stray_mark(target: &mut Target, key: &[u8]) -> Result<(), TargetIoError> {
    let mut out = Reply::over(Vec::new(), Resp::Two);
    encode(&mut out, &[&[b"ASKING"], &[b"BLESS", b"CLEAR", key, b"NO-EVICT"]]);
    target.write(&out.into_bytes()).await?;
    target.line().await?;
    target.line().await.map(drop)
}
