//! Delays the signal that stops a service until its entry is removed and its clients have had time
//! to notice.

use std::io::PipeReader;
use std::os::fd::AsFd;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::cmd::jobs::register::entry::News;
use crate::process::signals::{ReceivedSignal, Signals};
use crate::process::waiting;
use crate::support::locking::supervised_child::{Charge, Ending};

pub(super) struct Departure {
    tell: Sender<News>,
    /// Ends when the entry is gone.
    has_left: PipeReader,
    /// How long to wait for that: a service must also stop while distdb is down.
    patience: Duration,
    drain: Duration,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    Serving,
    /// Each with the signal that is held back, and the time at which the stage ends.
    Leaving(ReceivedSignal, Instant),
    Draining(ReceivedSignal, Instant),
    Stopping,
}

impl Departure {
    pub(super) fn new(
        tell: Sender<News>,
        has_left: PipeReader,
        patience: Duration,
        drain: Duration,
    ) -> Self {
        Self { tell, has_left, patience, drain, stage: Stage::Serving }
    }

    /// Forwards signals to the service until it has ended.
    pub(super) fn attend(mut self, mut charge: Charge, signals: &Signals) -> Ending {
        loop {
            if let Some(ending) = charge.turn(|| self.next(signals)) {
                return ending;
            }
            let (has_left, until) = match self.stage {
                Stage::Leaving(_, until) => (Some(self.has_left.as_fd()), Some(until)),
                Stage::Draining(_, until) => (None, Some(until)),
                Stage::Serving | Stage::Stopping => (None, None),
            };
            let fds = [charge.as_fd(), signals.as_fd()].into_iter().chain(has_left);
            waiting::until_readable_by(fds, until);
        }
    }

    /// The next signal that the service is to get now.
    fn next(&mut self, signals: &Signals) -> Option<ReceivedSignal> {
        while let Some(received) = signals.next() {
            let is_reload = received.signal == Signal::SIGHUP && !received.is_from_terminal;
            if !received.is_ending || is_reload || !self.holds_back(received) {
                return Some(received);
            }
        }
        if let Stage::Leaving(held, until) = self.stage
            && (waiting::has_ended(self.has_left.as_fd()) || Instant::now() >= until)
        {
            self.stage = Stage::Draining(held, Instant::now() + self.drain);
        }
        let Stage::Draining(held, until) = self.stage else { return None };
        (Instant::now() >= until).then(|| {
            self.stage = Stage::Stopping;
            held
        })
    }

    /// Takes note of a signal that asks to stop.
    fn holds_back(&mut self, received: ReceivedSignal) -> bool {
        let _ = self.tell.send(News::Leaving);
        self.stage = match self.stage {
            // The service has got it, too.
            _ if received.is_from_terminal => Stage::Stopping,
            Stage::Serving => Stage::Leaving(received, Instant::now() + self.patience),
            // A repetition is no call to hurry: timeout(1), for one, sends its signal twice.
            Stage::Leaving(held, _) | Stage::Draining(held, _)
                if held.signal == received.signal =>
            {
                self.stage
            }
            Stage::Leaving(..) | Stage::Draining(..) | Stage::Stopping => Stage::Stopping,
        };
        !matches!(self.stage, Stage::Stopping)
    }
}
