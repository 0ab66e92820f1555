//! Limits the memory that a template holds.
//!
//! MiniJinja's steps count all data that a template creates, even if it is freed at once. A limit
//! on steps that is low enough for the memory would thus refuse a loop that appends to a text. So a
//! template first gets only the steps that fit into the memory. If it has held little during those,
//! it is run again with more.

use std::error::Error as _;
use std::fs;

use minijinja::Error;

use crate::template::STEPS_MAX;
use crate::template::arguments::invalid;
use crate::template::render_error::RenderError;

/// The memory that any template may hold. With the rest of the process, that is less than 100 MB.
const BASE_BYTES: u64 = 70_000_000;

/// The further memory for each byte of the template, and of the keys and values that it reads.
const BYTES_PER_INPUT_BYTE: u64 = 20;

/// How far a run may exceed the limit before it is stopped. This bounds the number of runs.
const MARGIN_BYTES: u64 = 16_000_000;

/// The data for which MiniJinja charges one step.
const BYTES_PER_STEP: u64 = 64;

/// Limits how far the evaluations of a template raise the peak memory of this process.
pub(super) struct MemoryLimit {
    earlier_peak: u64,
}

impl MemoryLimit {
    pub(super) fn start() -> Self {
        Self { earlier_peak: peak_bytes().unwrap_or(0) }
    }

    /// Calls `run` with ever more steps, until it succeeds or has had [`STEPS_MAX`]. `input_bytes`
    /// returns the size of the template and of what it has read so far.
    pub(super) fn enforce(
        &self,
        input_bytes: impl Fn() -> usize,
        mut run: impl FnMut(u64) -> Result<String, Error>,
    ) -> Result<String, Error> {
        let mut steps = 0;
        loop {
            let more = (self.free_bytes(input_bytes())? + MARGIN_BYTES) / BYTES_PER_STEP;
            steps = STEPS_MAX.min(steps + more);
            match run(steps) {
                Ok(text) => return self.free_bytes(input_bytes()).map(|_| text),
                Err(error) if steps == STEPS_MAX || is_about_input(&error) => return Err(error),
                // A lack of steps can surface as another kind of error.
                Err(_) => {}
            }
        }
    }

    fn free_bytes(&self, input_bytes: usize) -> Result<u64, Error> {
        let limit = BASE_BYTES + BYTES_PER_INPUT_BYTE * input_bytes as u64;
        let used = peak_bytes().unwrap_or(0).saturating_sub(self.earlier_peak);
        limit.checked_sub(used).ok_or_else(|| {
            let megabytes = limit / 1_000_000;
            invalid(format!("it holds more than {megabytes} MB of memory; build smaller values"))
        })
    }
}

/// Whether a key or variable is missing or can't be read, which more steps would not change.
fn is_about_input(error: &Error) -> bool {
    std::iter::successors(error.source(), |cause| (*cause).source())
        .any(<dyn std::error::Error>::is::<RenderError>)
}

/// Returns the most resident memory that this process has had, or `None` without /proc. The number
/// of getrusage(2) would include the peak of the program that has started this one.
fn peak_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let field = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(field.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}
