//! Shows clippy the programs that scripts build outside the workspace.

#![cfg(clippy)]
#![expect(dead_code, unreachable_pub, reason = "nothing here calls their `main`")]
#![expect(clippy::duplicate_mod, reason = "the program of 0.2.0 looks for `requests` in the root")]

#[path = "../outside/main.rs"]
mod outside;
#[expect(clippy::print_stdout, reason = "a program for a terminal")]
#[path = "releases/9460991/program/main.rs"]
mod released_0_2;
#[expect(clippy::print_stdout, reason = "a program for a terminal")]
#[path = "releases/ff1e7f8f/program/main.rs"]
mod released_0_3;
#[expect(clippy::print_stdout, reason = "a program for a terminal")]
#[path = "releases/4c3e4c07/program/main.rs"]
mod released_0_4;
#[expect(clippy::print_stdout, reason = "a program for a terminal")]
#[path = "releases/6d322d33/program/main.rs"]
mod released_0_5;
#[expect(clippy::print_stdout, reason = "a program for a terminal")]
#[path = "releases/700baa68/program/main.rs"]
mod released_0_6;
#[path = "releases/9460991/program/requests.rs"]
mod requests;
