//! Turns off the transparent huge pages of mimalloc where they waste memory.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, fs};

/// Their size on x86-64, and on arm64 with pages of 4 KiB. With pages of 64 KiB, it is 512 MiB.
const USEFUL_BYTES_MAX: u64 = 2 << 20;

/// Whether this kernel's huge pages are so large that one would dwarf an idle server.
pub fn are_oversized() -> bool {
    // A kernel without the file has no such pages.
    let size = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size");
    size.is_ok_and(|text| text.trim().parse().is_ok_and(|bytes: u64| bytes > USEFUL_BYTES_MAX))
}

/// The allocator reads its settings before `main`, so this executes the program again, unless the
/// user has chosen a setting. If that fails, the program only takes more memory.
pub fn turn_off() {
    const SETTING: &str = "MIMALLOC_ALLOW_THP";
    let mut words = env::args_os();
    if env::var_os(SETTING).is_none()
        && let (Ok(program), Some(name)) = (env::current_exe(), words.next())
    {
        let _ = Command::new(program).arg0(name).args(words).env(SETTING, "0").exec();
    }
}
