//! Time limits that follow the speed of the machine.

use std::sync::LazyLock;
use std::time::Duration;

/// How many times slower this machine is than an idle one. `tests/run.sh` measures it.
pub fn slowness() -> u32 {
    static SLOWNESS: LazyLock<u32> = LazyLock::new(|| {
        let text = std::env::var("TEST_SLOWNESS");
        text.map_or(1, |text| text.parse().expect("TEST_SLOWNESS is a whole number"))
    });
    *SLOWNESS
}

/// What stands on this machine for a time that suits an idle one.
pub fn scaled(time: Duration) -> Duration {
    time * slowness()
}

/// So many milliseconds, scaled, as the value of a flag.
pub fn scaled_ms(ms: u32) -> String {
    format!("{}ms", ms * slowness())
}

/// Flags with which an election takes half as long as by default.
pub fn quick_elections() -> [&'static str; 4] {
    static TIMES: LazyLock<[String; 2]> = LazyLock::new(|| [50, 500].map(scaled_ms));
    ["--heartbeat-interval", &TIMES[0], "--election-timeout", &TIMES[1]]
}
