//! Graphs without a server: Capstan's crate in this process, and other libraries in Python.

use super::data::{SPACE, VECTOR_BYTES};
use super::{NEIGHBOURS, Subject};
use capstan_hnsw::{Graph, Parameters, Query};
use rustix::time::{ClockId, clock_gettime};
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

pub(super) struct Crate {
    graph: Graph,
    numbers_by_vertex: Vec<Vec<usize>>,
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

impl Crate {
    pub(super) fn new(ef_construction: usize) -> Self {
        Self {
            graph: Graph::new(SPACE, Some(Parameters { m: 16, ef_construction })),
            numbers_by_vertex: Vec::new(),
        }
    }
}

impl Subject for Crate {
    fn add(&mut self, first: usize, vectors: &[u8]) -> io::Result<f64> {
        let before = cpu_seconds();
        for (number, vector) in (first..).zip(vectors.chunks(VECTOR_BYTES)) {
            let vertex = self.graph.insert(vector);
            self.numbers_by_vertex.resize(self.graph.vector_count(), Vec::new());
            self.numbers_by_vertex[vertex as usize].push(number);
            let _ = self.graph.build_step(&mut |_| Ok(()));
        }
        Ok(cpu_seconds() - before)
    }

    fn search(&mut self, queries: &[u8], ef: usize) -> io::Result<(f64, Vec<Vec<usize>>)> {
        let before = cpu_seconds();
        let found = Vec::from_iter(queries.chunks(VECTOR_BYTES).map(|vector| {
            let nearest =
                self.graph.search(&Query { vector, ef, radius: None, filter: &|_| true }, &mut |_| Ok(()));
            nearest
                .iter()
                .flatten()
                .flat_map(|vertex| &self.numbers_by_vertex[vertex.id() as usize])
                .take(NEIGHBOURS)
                .copied()
                .collect()
        }));
        Ok((cpu_seconds() - before, found))
    }
}

/// Runs `library.py`, which ends when its input is closed.
pub(super) struct PythonLibrary(Child);

impl PythonLibrary {
    pub(super) fn start(python: &Path, name: &str, ef_construction: usize) -> io::Result<Self> {
        let mut command = Command::new(python);
        command.args(["-c", include_str!("library.py"), name, &ef_construction.to_string()]);
        command.env("OMP_NUM_THREADS", "1").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map(Self)
    }

    fn call(&mut self, verb: &str, number: usize, vectors: &[u8]) -> io::Result<(f64, Vec<Vec<usize>>)> {
        let (input, output) =
            self.0.stdin.as_mut().zip(self.0.stdout.as_mut()).ok_or(io::ErrorKind::BrokenPipe)?;
        writeln!(input, "{verb} {number} {}", vectors.len())?;
        input.write_all(vectors)?;
        let mut reply = String::new();
        BufReader::new(output).read_line(&mut reply)?;
        Ok(serde_json::from_str(&reply)?)
    }
}

impl Subject for PythonLibrary {
    fn add(&mut self, first: usize, vectors: &[u8]) -> io::Result<f64> {
        Ok(self.call("add", first, vectors)?.0)
    }

    fn search(&mut self, queries: &[u8], ef: usize) -> io::Result<(f64, Vec<Vec<usize>>)> {
        self.call("search", ef, queries)
    }
}
