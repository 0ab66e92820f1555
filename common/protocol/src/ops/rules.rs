//! The rules of requests: which are valid, and what follows from their fields. These modules only
//! add methods to public types, so nothing imports them.

mod mode_change;
mod options;
mod properties;
mod validation;
