//! The open loop: commands are due at fixed times regardless of the server, and latency is measured from the
//! due time. A stall therefore counts against every command that would have been sent during it.

use crate::commands::Commands;
use crate::engine::{Engine, now};
use crate::sample_log::SampleLog;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Maximum number of outstanding replies. Beyond it the server will not catch up, and the run is invalid.
const OWED_MAX: usize = 4_000_000;
/// Maximum sleep in nanoseconds, so that a stop request from another thread is noticed. The generator sleeps
/// between commands although the kernel wakes it about 50 us late: that is small compared with tail latency,
/// and spinning would take CPU from the server.
const SLEEP_NANOS_MAX: u64 = 1_000_000;
/// Timeout for the replies that are outstanding at the end.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// What a stream sends.
pub(crate) enum Source {
    /// Generated commands.
    Commands(Commands),
    /// The same encoded command every time.
    Fixed(Vec<u8>),
}

/// One kind of client in an open loop.
pub(crate) struct Stream {
    pub(crate) source: Source,
    /// The engine's connections that this stream uses, in rotation.
    pub(crate) conns: Range<usize>,
    /// When the stream starts, relative to the start of the run.
    pub(crate) starts: Duration,
    /// Commands per second, sent `burst` at a time.
    pub(crate) rate: f64,
    /// Number of commands that are due at the same time.
    pub(crate) burst: u32,
    /// Total number of commands to send.
    pub(crate) limit: u64,
}

/// The timing of one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sample {
    /// When the command was due, in nanoseconds from the start of the run.
    pub(crate) due: u64,
    /// Nanoseconds from the due time to the reply.
    pub(crate) took: u64,
}

struct Progress {
    stream: Stream,
    due_next: u64,
    conn_next: usize,
    issued: u64,
    samples: SampleLog,
}

impl Progress {
    fn is_done(&self) -> bool {
        self.samples.len() as u64 >= self.stream.limit
    }
}

/// Runs until the last stream but the first (the probes) is done, and then `after` longer; gives each
/// stream's samples.
pub(crate) fn run(
    engine: &mut Engine,
    streams: Vec<Stream>,
    lasting: StopCondition<'_>,
) -> io::Result<Vec<Vec<Sample>>> {
    let mut all = prepare(streams, lasting);
    let start = now();
    all.iter_mut().for_each(|progress| progress.due_next += start);
    let mut touched = VecDeque::new();
    let mut done_at = None;
    loop {
        let time = now();
        for progress in &mut all {
            issue_due(engine, progress, time, &mut touched);
        }
        while let Some(at) = touched.pop_front() {
            engine.flush(at)?;
        }
        match lasting {
            StopCondition::After(limit) if time > start + limit.as_nanos() as u64 => break,
            StopCondition::Until(done) if done.load(Ordering::Acquire) => break,
            StopCondition::After(_) | StopCondition::Until(_) => {}
            StopCondition::UntilDone { after } => {
                if done_at.is_none() && all[1..].iter().all(Progress::is_done) {
                    done_at = Some(time);
                }
                if done_at.is_some_and(|at| time > at + after.as_nanos() as u64) {
                    break;
                }
            }
        }
        let due = all.iter().filter(|p| p.issued < p.stream.limit).map(|p| p.due_next).min();
        let idle = due.map_or(SLEEP_NANOS_MAX, |due| due.saturating_sub(now())).min(SLEEP_NANOS_MAX);
        receive_ready(engine, &mut all, start, Duration::from_nanos(idle))?;
        if engine.conns.iter().map(|conn| conn.owed).sum::<usize>() > OWED_MAX {
            return Err(io::Error::other(format!(
                "the server owes more than {OWED_MAX} replies: the rate is too high"
            )));
        }
    }
    let limit = now() + DRAIN_TIMEOUT.as_nanos() as u64;
    while engine.conns.iter().any(|conn| conn.owed > 0) {
        receive_ready(engine, &mut all, start, Duration::from_millis(10))?;
        if now() > limit {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "replies are still owed at the end"));
        }
    }
    Ok(all.into_iter().map(|progress| progress.samples.into_vec()).collect())
}

/// Gives each stream the memory for its expected samples. The due times are relative to the start of the run.
fn prepare(streams: Vec<Stream>, lasting: StopCondition<'_>) -> Vec<Progress> {
    let seconds = match lasting {
        StopCondition::After(limit) => limit.as_secs_f64(),
        StopCondition::Until(_) => 0.0,
        StopCondition::UntilDone { after } => {
            let ends = streams.iter().skip(1).map(|s| s.starts.as_secs_f64() + s.limit as f64 / s.rate);
            ends.fold(0.0, f64::max) + after.as_secs_f64()
        }
    };
    let progress = |stream: Stream| Progress {
        due_next: stream.starts.as_nanos() as u64,
        conn_next: stream.conns.start,
        issued: 0,
        samples: SampleLog::with_room_for(stream.limit.min((stream.rate * seconds) as u64) as usize),
        stream,
    };
    streams.into_iter().map(progress).collect()
}

/// When an open loop ends.
#[derive(Debug, Clone, Copy)]
pub(crate) enum StopCondition<'a> {
    /// After this duration.
    After(Duration),
    /// When another thread sets this flag.
    Until(&'a AtomicBool),
    /// After every stream except the first has received all its replies.
    UntilDone {
        /// How much longer the first stream continues.
        after: Duration,
    },
}

fn issue_due(engine: &mut Engine, progress: &mut Progress, time: u64, touched: &mut VecDeque<usize>) {
    let stream = &mut progress.stream;
    while progress.issued < stream.limit && progress.due_next <= time {
        let count = u64::from(stream.burst).min(stream.limit - progress.issued);
        let conn = &mut engine.conns[progress.conn_next];
        for _ in 0..count {
            match &mut stream.source {
                Source::Commands(commands) => commands.append(&mut conn.out),
                Source::Fixed(bytes) => conn.out.extend_from_slice(bytes),
            }
        }
        conn.owed += count as usize;
        conn.due.push_back((progress.due_next, count as u32));
        touched.push_back(progress.conn_next);
        progress.conn_next = if progress.conn_next + 1 == stream.conns.end {
            stream.conns.start
        } else {
            progress.conn_next + 1
        };
        progress.issued += count;
        progress.due_next += (1e9 * f64::from(stream.burst) / stream.rate) as u64;
    }
}

fn receive_ready(engine: &mut Engine, all: &mut [Progress], start: u64, wait: Duration) -> io::Result<()> {
    for event in 0..engine.wait(Some(wait))? {
        let (at, writable) = engine.event(event);
        if writable {
            engine.flush(at)?;
        }
        let mut ended = engine.receive(at)?;
        let time = now();
        let Some(owner) = all.iter_mut().find(|p| p.stream.conns.contains(&at)) else { continue };
        let conn = &mut engine.conns[at];
        while ended > 0 {
            let Some((due, count)) = conn.due.front_mut() else { break };
            let now_ended = ended.min(*count as usize);
            let sample = Sample { due: *due - start, took: time.saturating_sub(*due) };
            (0..now_ended).for_each(|_| owner.samples.push(sample));
            ended -= now_ended;
            *count -= now_ended as u32;
            if *count == 0 {
                conn.due.pop_front();
            }
        }
    }
    Ok(())
}
