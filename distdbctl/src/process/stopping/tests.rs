//! Single cases of the policy. [`super::model`] plays random ones.

use super::*;

/// The session in which the command starts.
pub(super) const SESSION: Pid = Pid::from_raw(100);

#[test]
fn a_stop_signal_goes_to_the_command_alone_unless_the_terminal_has_sent_the_signal() {
    let now = BootClockInstant::now();
    let mut policy = policy(CommandKind::Registered, Some(Signal::SIGQUIT));
    policy.on_user_stop(now, ctrl_c());
    assert!(matches!(policy.next_step(now, &[]), StopStep::Wait(_)));
    policy.on_user_stop(now, from_process(Signal::SIGTERM));
    let expected = ForwardedSignal::to_command(Signal::SIGQUIT.into());
    assert_eq!(policy.next_step(now, &[]), StopStep::SignalCommand(expected));
}

#[test]
fn each_term_of_the_user_is_forwarded() {
    let now = BootClockInstant::now();
    let mut policy = policy(CommandKind::Job, None);
    for _ in 0..2 {
        policy.on_user_stop(now, from_process(Signal::SIGTERM));
        let expected = ForwardedSignal::through_shells(Signal::SIGTERM);
        assert_eq!(policy.next_step(now, &[]), StopStep::SignalCommand(expected));
    }
}

#[test]
fn ctrl_c_kills_only_after_the_command_has_ended() {
    let now = BootClockInstant::now();
    let mut policy = policy(CommandKind::Job, None);
    policy.on_user_stop(now, ctrl_c());
    policy.on_user_stop(now, ctrl_c());
    policy.on_command_ended(now);
    assert!(matches!(policy.next_step(now, &[]), StopStep::Wait(_)));
    policy.on_user_stop(now, ctrl_c());
    assert_eq!(policy.next_step(now, &[]), StopStep::Kill(now + SCAN_PAUSE_MIN));
    assert_eq!(policy.kill_reason(), Some(KillReason::SecondInterrupt));
}

#[test]
fn a_command_that_outlives_quit_is_reported_once() {
    let now = BootClockInstant::now();
    let mut policy = policy(CommandKind::Restartable, None);
    policy.on_user_stop(now, from_process(Signal::SIGQUIT));
    assert!(matches!(policy.next_step(now, &[]), StopStep::SignalCommand(_)));
    let later = now + SLOW_COMMAND_AFTER;
    assert_eq!(policy.next_step(now, &[]), StopStep::Wait(later));
    let notice = StopNotice::SlowCommand { is_quit: true };
    assert_eq!(policy.next_step(later, &[]), StopStep::Notify(notice));
    assert!(matches!(policy.next_step(later, &[]), StopStep::Wait(_)));
}

#[test]
fn leftovers_are_left_alone_until_the_command_is_known_to_have_ended_by_itself() {
    let now = BootClockInstant::now();
    let run = [Process::new(pid(1), None), Process::new(pid(2), Some(pid(1)))];
    let mut policy = policy(CommandKind::Registered, None);
    policy.on_command_ended(now);
    assert!(matches!(policy.next_step(now, &run), StopStep::Wait(_)));
    policy.on_user_stop(now, ctrl_c());
    policy.on_command_end_seen(now, false);
    assert_eq!(
        policy.next_step(now, &run),
        StopStep::SignalDescendants(vec![(pid(1), Signal::SIGTERM.into())])
    );
}

#[test]
fn a_busy_leftover_delays_the_end_of_a_job_for_a_limited_time() {
    let now = BootClockInstant::now();
    let run = [Process { is_runnable: true, ..Process::new(pid(1), None) }];
    let mut policy = policy(CommandKind::Job, None);
    policy.on_command_ended(now);
    policy.on_command_end_seen(now, false);
    for now in [now, now + LOOK_PAUSE * 9] {
        assert_eq!(policy.next_step(now, &run), StopStep::Wait(now + LOOK_PAUSE));
    }
    assert_eq!(policy.next_step(now + job::LOOKING_MAX, &run), StopStep::Leave);
}

/// The policy for a command with the pid 0.
pub(super) fn policy(kind: CommandKind, stop_signal: Option<Signal>) -> StopPolicy {
    StopPolicy::new(kind, stop_signal.map(Into::into), KillDeadlines::never(), pid(0), SESSION)
}

pub(super) fn pid(index: usize) -> Pid {
    Pid::from_raw(index.try_into().unwrap())
}

fn ctrl_c() -> UserStopRequest {
    UserStopRequest {
        signal: Signal::SIGINT.into(),
        is_from_terminal: true,
        sender: 0,
        forward: None,
    }
}

pub(super) fn from_process(signal: Signal) -> UserStopRequest {
    let forward = Some(ForwardedSignal::through_shells(signal));
    UserStopRequest { signal: signal.into(), is_from_terminal: false, sender: 0, forward }
}
