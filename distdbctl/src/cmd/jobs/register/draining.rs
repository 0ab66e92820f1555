//! Delays the signal that stops a service until its entry is removed and its clients have had time
//! to notice.

use std::io::PipeReader;
use std::os::fd::AsFd;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use crate::cmd::jobs::register::entry::ServiceEvent;
use crate::output::CliOutputStreams;
use crate::process::guarded::GuardedCommand;
use crate::process::signals::{ReceivedSignal, UnixSignalReader};
use crate::process::{terminal, waiting};

const NOT_DRAINED: &str = "warning: the command ended before --drain was over, probably because \
    it got the signal too; in a systemd unit, set KillMode=mixed";

pub(super) struct ServiceDrain {
    sender: Sender<ServiceEvent>,
    /// A pipe that reaches end of file once the service's key has been deleted from `services/`.
    has_left: PipeReader,
    /// How long a stop signal is held back while waiting for the service to be unregistered. The
    /// wait is limited, because a service must also be able to stop while distdb is down.
    leave_timeout: Duration,
    drain: Duration,
    stage: ServiceDrainStage,
}

#[derive(Clone, Copy)]
enum ServiceDrainStage {
    Serving,
    /// A stop signal has arrived, and is held back until the service is unregistered. The fields
    /// are that signal, and the deadline for unregistering.
    Leaving(ReceivedSignal, Instant),
    /// The stop signal is still held back, until the deadline at which `--drain` ends.
    Draining(ReceivedSignal, Instant),
    Stopping,
}

impl ServiceDrain {
    pub(super) fn new(
        sender: Sender<ServiceEvent>,
        has_left: PipeReader,
        leave_timeout: Duration,
        drain: Duration,
    ) -> Self {
        Self { sender, has_left, leave_timeout, drain, stage: ServiceDrainStage::Serving }
    }

    /// Forwards signals to the service until its command has ended.
    pub(super) fn supervise(
        mut self,
        service: &mut GuardedCommand,
        signals: &UnixSignalReader,
        output: &CliOutputStreams,
    ) {
        loop {
            service.poll(|| self.next(signals));
            if service.command_exit().is_some() {
                return self.on_command_ended(service, output);
            }
            let (has_left, until) = match self.stage {
                ServiceDrainStage::Leaving(_, until) => (Some(self.has_left.as_fd()), Some(until)),
                ServiceDrainStage::Draining(_, until) => (None, Some(until)),
                ServiceDrainStage::Serving | ServiceDrainStage::Stopping => (None, None),
            };
            let fds = [signals.as_fd()].into_iter().chain(service.as_fd()).chain(has_left);
            waiting::until_readable_by(fds, until);
        }
    }

    /// Handles the service exiting while a stop signal for it is still being delayed. The signal is
    /// forwarded now, so that any child processes left behind get the usual time to stop.
    fn on_command_ended(self, service: &mut GuardedCommand, output: &CliOutputStreams) {
        let mut held = match self.stage {
            ServiceDrainStage::Leaving(held, _) | ServiceDrainStage::Draining(held, _) => {
                Some(held)
            }
            ServiceDrainStage::Serving | ServiceDrainStage::Stopping => return,
        };
        service.poll(|| held.take());
        // The command probably got the stop signal directly, which defeats `--drain`. Warn about
        // that, except on a terminal, where Ctrl-C is meant to reach all processes of the job.
        if !self.drain.is_zero() && !terminal::exists() {
            output.note(NOT_DRAINED);
        }
    }

    /// Returns the next signal to forward to the service now, if any.
    fn next(&mut self, signals: &UnixSignalReader) -> Option<ReceivedSignal> {
        while let Some(received) = signals.next() {
            if !received.asks_to_stop() || !self.delay_stop_signal(received) {
                return Some(received);
            }
        }
        if let ServiceDrainStage::Leaving(held, until) = self.stage
            && (waiting::has_ended(self.has_left.as_fd()) || Instant::now() >= until)
        {
            self.stage = ServiceDrainStage::Draining(held, Instant::now() + self.drain);
        }
        let ServiceDrainStage::Draining(held, until) = self.stage else { return None };
        (Instant::now() >= until).then(|| {
            self.stage = ServiceDrainStage::Stopping;
            held
        })
    }

    /// Handles a stop signal by starting to unregister the service. Returns `true` if the signal is
    /// held back for now, and `false` if the caller must forward it to the service.
    fn delay_stop_signal(&mut self, received: ReceivedSignal) -> bool {
        let _ = self.sender.send(ServiceEvent::Leaving);
        self.stage = match self.stage {
            // Don't delay a Ctrl-C: the terminal has already sent it to the user's command too.
            _ if received.is_from_terminal => ServiceDrainStage::Stopping,
            ServiceDrainStage::Serving => {
                ServiceDrainStage::Leaving(received, Instant::now() + self.leave_timeout)
            }
            // A repeated signal doesn't cut the drain short: timeout(1), for example, sends its
            // signal twice.
            ServiceDrainStage::Leaving(held, _) | ServiceDrainStage::Draining(held, _)
                if held.signal == received.signal =>
            {
                self.stage
            }
            ServiceDrainStage::Leaving(..)
            | ServiceDrainStage::Draining(..)
            | ServiceDrainStage::Stopping => ServiceDrainStage::Stopping,
        };
        !matches!(self.stage, ServiceDrainStage::Stopping)
    }
}
