//! Turns off mimalloc's use of transparent huge pages on systems where they waste memory.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, fs};

/// Transparent huge pages larger than this waste too much memory. They have this size (2 MiB) on
/// x86-64, and on arm64 with 4 KiB base pages. With 64 KiB base pages, they have 512 MiB.
const USEFUL_BYTES_MAX: u64 = 2 << 20;

/// Whether this kernel's huge pages are so large that a single one would far exceed the memory of
/// an idle server.
pub fn are_oversized() -> bool {
    // If the file is missing, the kernel has no transparent huge pages.
    let size = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size");
    size.is_ok_and(|text| text.trim().parse().is_ok_and(|bytes: u64| bytes > USEFUL_BYTES_MAX))
}

/// Turns off transparent huge pages in the mimalloc allocator, by re-executing the program with
/// `MIMALLOC_ALLOW_THP=0`. Does nothing if that variable is already set.
///
/// The `exec` is needed because mimalloc reads its settings before `main`. If it fails, the program
/// continues, and only uses more memory.
pub fn turn_off() {
    const SETTING: &str = "MIMALLOC_ALLOW_THP";
    let mut words = env::args_os();
    if env::var_os(SETTING).is_none()
        && let (Ok(program), Some(name)) = (env::current_exe(), words.next())
    {
        let _ = Command::new(program).arg0(name).args(words).env(SETTING, "0").exec();
    }
}
