//! What the daemon records about itself: the core's events, and the timing of requests.

pub(crate) mod event_sink;
mod flight_recorder;
pub(crate) mod request_metrics;
pub(crate) mod trace_file;
