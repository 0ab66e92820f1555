//! Measures the availability of raft keys. One client per node writes continuously. The result is
//! the longest time without any acknowledgement while a majority is up.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use distdb_protocol::ops::reply;
use distdb_protocol::ops::request::{Call, Request};

use crate::cluster::client::{Client, key, text};

/// Of a write. Who was given up is asked anew, which is soon noticed when it is back.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Between two writes of a client.
const PAUSE: Duration = Duration::from_millis(20);

/// No gap may be longer: an election takes one to two seconds, a second try as long again, and the
/// machine has other things to do.
const GAP_MAX: Duration = Duration::from_secs(15);

/// What is known of the service.
#[derive(Debug)]
pub struct AvailabilityProbe(Mutex<WriteGaps>);

#[derive(Debug)]
struct WriteGaps {
    last: Instant,
    longest: Duration,
    /// There is no majority.
    is_excused: bool,
}

impl AvailabilityProbe {
    /// All is well.
    pub fn new() -> Self {
        let last = Instant::now();
        Self(Mutex::new(WriteGaps { last, longest: Duration::ZERO, is_excused: false }))
    }

    /// Writes through one node until `is_over`.
    pub fn beat(&self, socket: &Path, node: usize, is_over: &AtomicBool) {
        let mut connection = None;
        let call = Call {
            timeout: Some(TIMEOUT),
            ..Call::new(Request::put(key(&format!("pulse/{node}")), text("v")))
        };
        while !is_over.load(Ordering::Relaxed) {
            if connection.is_none() {
                connection = Client::connect_with(socket, TIMEOUT * 2).ok();
            }
            let put = connection
                .as_mut()
                .map(|client: &mut Client| client.try_ask::<reply::Written>(&call));
            match put {
                Some(Ok(Ok(_))) => self.gaps().note(),
                Some(Ok(Err(_))) | None => {}
                Some(Err(_)) => connection = None,
            }
            thread::sleep(PAUSE);
        }
    }

    /// A majority goes.
    pub fn excuse(&self) {
        let mut gaps = self.gaps();
        gaps.note();
        gaps.is_excused = true;
    }

    /// A majority is back: the next gap begins here.
    pub fn expect(&self) {
        let mut gaps = self.gaps();
        gaps.last = Instant::now();
        gaps.is_excused = false;
    }

    /// The longest gap.
    ///
    /// # Panics
    ///
    /// If it was too long.
    pub fn longest(&self) -> Duration {
        let mut gaps = self.gaps();
        gaps.note();
        let longest = gaps.longest;
        assert!(longest < GAP_MAX, "a majority was there, and served nobody for {longest:?}");
        longest
    }

    fn gaps(&self) -> MutexGuard<'_, WriteGaps> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for AvailabilityProbe {
    fn default() -> Self {
        Self::new()
    }
}

impl WriteGaps {
    fn note(&mut self) {
        if !self.is_excused {
            self.longest = self.longest.max(self.last.elapsed());
        }
        self.last = Instant::now();
    }
}
