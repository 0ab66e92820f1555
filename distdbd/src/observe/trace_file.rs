//! The trace file: one line for each event. A checker compares it with the specification.
//!
//! Events are written before their effects leave the node. So if an effect is in another node's
//! trace, its cause is in this node's trace. The file is not synced, so a power failure may lose
//! its end.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::Duration;

use common::observe::{Line, Observed};
use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::time::micros;
use serde::Deserialize;

use crate::directories;

/// The first bytes of every line of a trace file.
const BEGINNING: &[u8] = b"{\"v\":2,";

/// The assumed upper bound of a line's length, for finding the last line of an existing file.
const LINE_BYTES_MAX: u64 = 1024 * 1024;

#[derive(Debug)]
pub(crate) struct TraceFile {
    file: BufWriter<File>,
    seq: u64,
    /// The Lamport clock in the last line that the file had when it was opened.
    pub(crate) clock: u64,
}

/// The last line of an existing trace file, which a restarting node reads to continue the trace.
/// `v` is the format version, and `lc` the Lamport clock.
#[derive(Deserialize)]
struct LastTraceLine {
    v: u32,
    lc: u64,
}

impl TraceFile {
    /// Opens the trace file for appending, or creates it. An incomplete last line is removed.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let mut file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let (end, clock) = end_of(&mut file)?;
        file.set_len(end)?;
        file.seek(SeekFrom::Start(end))?;
        Ok(Self { file: BufWriter::new(file), seq: 0, clock })
    }

    /// Checks that [`Self::open`] would work.
    pub(crate) fn check(path: &Path) -> io::Result<()> {
        match OpenOptions::new().read(true).write(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                directories::check_writable(path.parent().unwrap_or(path))
            }
            opened => end_of(&mut opened?).map(drop),
        }
    }

    pub(crate) fn write(
        &mut self,
        node: (&NodeName, NodeId),
        at: Duration,
        events: &[Observed],
    ) -> io::Result<()> {
        let at_us = micros(at);
        for observed in events {
            self.seq += 1;
            serde_json::to_writer(&mut self.file, &Line::new(node, self.seq, at_us, observed))?;
            self.file.write_all(b"\n")?;
        }
        self.file.flush()
    }
}

/// Returns the offset after the file's last complete line, and the Lamport clock in that line.
fn end_of(file: &mut File) -> io::Result<(u64, u64)> {
    let length = file.seek(SeekFrom::End(0))?;
    let tail_start = length.saturating_sub(2 * LINE_BYTES_MAX);
    file.seek(SeekFrom::Start(tail_start))?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail)?;
    let whole = tail.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    // If the file has no complete line, accept it only if it starts like a trace line: a process
    // was then killed while writing the first line. Anything else is not a trace file.
    if whole == 0 && !tail.iter().zip(BEGINNING).all(|(byte, ours)| byte == ours) {
        return Err(no_trace());
    }
    Ok((tail_start + whole as u64, clock_of(&tail[..whole])?))
}

/// The Lamport clock in the last of the complete `lines`; 0 if there are none.
fn clock_of(lines: &[u8]) -> io::Result<u64> {
    let Some(lines) = lines.strip_suffix(b"\n") else { return Ok(0) };
    let line = lines.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    match serde_json::from_slice::<LastTraceLine>(line) {
        Ok(last) if last.v == Line::VERSION => Ok(last.lc),
        Ok(_) | Err(_) => Err(no_trace()),
    }
}

fn no_trace() -> io::Error {
    let message = "the file exists and is not a trace of this version";
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use common::observe::Event;
    use distdb_protocol::identity::Incarnation;

    use super::*;

    fn started(lamport: u64) -> [Observed; 1] {
        [Observed { lamport, event: Event::Start { incarnation: Incarnation(1) } }]
    }

    #[test]
    fn a_trace_goes_on_where_a_killed_process_has_left_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("trace");
        let name = "n1".parse().expect("a name");
        let mut trace = TraceFile::open(&path).expect("free space");
        assert_eq!(trace.clock, 0);
        trace.write((&name, NodeId(1)), Duration::ZERO, &started(7)).expect("free space");
        let whole = std::fs::read_to_string(&path).expect("there");
        std::fs::write(&path, format!("{whole}{{\"v\":2,\"l")).expect("free space");
        let mut trace = TraceFile::open(&path).expect("it is one");
        assert_eq!(trace.clock, 7);
        trace.write((&name, NodeId(1)), Duration::ZERO, &started(8)).expect("free space");
        let both = std::fs::read_to_string(&path).expect("there");
        assert_eq!(both, format!("{whole}{}", whole.replace("\"lc\":7", "\"lc\":8")));
    }

    #[test]
    fn what_is_no_trace_is_not_touched() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("trace");
        for theirs in ["precious", "precious\n", "{\"v\":1}\n"] {
            std::fs::write(&path, theirs).expect("free space");
            assert!(TraceFile::open(&path).is_err());
            assert_eq!(std::fs::read_to_string(&path).expect("there"), theirs);
        }
    }
}
