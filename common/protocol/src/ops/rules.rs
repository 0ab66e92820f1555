//! Validation of requests, and the properties that follow from their fields. These modules only add
//! methods to public types, so nothing imports them.

mod mode_change;
mod options;
mod properties;
mod validation;
