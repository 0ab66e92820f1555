//! Reads passwords from stdin.

#![expect(clippy::print_stderr, reason = "a prompt on a terminal")]

use std::io::{BufRead, Read, stdin};

use anyhow::{Context, Result};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};

/// The most bytes that are read for one password. This is far more than a valid password has.
const LINE_BYTES_MAX: u64 = 4_096;

/// Prints each prompt on stderr and reads a line for it from the terminal, with echo turned off.
pub(crate) fn read_passwords<const N: usize>(prompts: [&str; N]) -> Result<[Result<String>; N]> {
    let before = tcgetattr(stdin())?;
    let mut silent = before.clone();
    silent.local_flags = silent.local_flags.difference(LocalFlags::ECHO) | LocalFlags::ECHONL;
    tcsetattr(stdin(), SetArg::TCSANOW, &silent)?;
    let lines = prompts.map(|prompt| {
        eprint!("{prompt}: ");
        read_line()
    });
    tcsetattr(stdin(), SetArg::TCSANOW, &before)?;
    Ok(lines)
}

pub(crate) fn read_line() -> Result<String> {
    let line = stdin().lock().take(LINE_BYTES_MAX).lines().next().transpose();
    Ok(line.context("can't read the password")?.unwrap_or_default())
}
