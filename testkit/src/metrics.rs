//! A client of a server's metrics port: probes, and pages of metrics.

use crate::ports::local;
use crate::wait::{LIMIT, try_until};
use std::io::{self, Read, Write};
use std::net::TcpStream;

/// Sends bytes, and returns the status and the body of the answer.
pub fn exchange(port: u16, request: &[u8]) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(local(port))?;
    stream.set_read_timeout(Some(LIMIT))?;
    stream.write_all(request)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let parts = answer.split_once("\r\n\r\n");
    let parsed =
        parts.and_then(|(head, body)| Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned())));
    parsed.ok_or_else(|| io::Error::other(format!("not an answer of HTTP: {answer}")))
}

pub fn get(port: u16, path: &str) -> io::Result<(u16, String)> {
    exchange(port, format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
}

/// Waits until `/readyz` answers `ok`, or gives a reason that begins like this.
#[track_caller]
pub fn await_readiness(port: u16, wanted: &str) {
    let status = if wanted == "ok" { 200 } else { 503 };
    let look = || match get(port, "/readyz")? {
        (code, body) if code == status && body.lines().any(|line| line.starts_with(wanted)) => Ok(()),
        (code, body) => Err(io::Error::other(format!("{code} {body}"))),
    };
    try_until(LIMIT, &format!("{wanted} on port {port}"), look).expect("the answer comes");
}

/// One page of metrics.
pub struct Scrape(pub String);

impl Scrape {
    #[track_caller]
    pub fn of(port: u16) -> Self {
        Self::until(port, "a page", |_| true)
    }

    /// Scrapes until a page is as wanted.
    #[track_caller]
    pub fn until(port: u16, what: &str, holds: impl Fn(&Self) -> bool) -> Self {
        let look = || {
            let (status, body) = get(port, "/metrics")?;
            let page = Self(body);
            if status == 200 && holds(&page) { Ok(page) } else { Err(io::Error::other(page.0)) }
        };
        try_until(LIMIT, what, look).expect("the metrics show it")
    }

    /// The value of a series, written as on the page.
    pub fn find(&self, series: &str) -> Option<f64> {
        self.0.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }

    pub fn has(&self, series: &str, value: u32) -> bool {
        self.find(series) == Some(value.into())
    }

    #[track_caller]
    pub fn expect(&self, samples: &[(&str, u32)]) {
        for (series, value) in samples {
            assert!(self.has(series, *value), "{series} is not {value} in\n{}", self.0);
        }
    }
}
