//! Blocking IO for [`Acquire`], which needs two connections.

use distdb_protocol::client::Error;
use distdb_protocol::client::acquire::{Acquire, Event, Step};

use crate::raw::{Clock, Deadline, Link, Transport};
use crate::shared_methods::result;

/// Drives `acquire` as far as possible, and returns its next event. After `None`, wait for input on
/// either link, or until [`Acquire::wake_at`]. Only the request for a lease blocks.
pub fn turn_acquire<T: Transport>(
    acquire: &mut Acquire,
    lease_link: &mut Link<T>,
    claim_link: &mut Link<T>,
) -> Result<Option<Event>, Error> {
    let clock = Clock::Boot;
    loop {
        while let Some(keep_alive) = acquire.machines().0
            && let Some(renewal) = lease_link.turn(keep_alive, clock).transpose()
        {
            renewal.map(drop).or_else(|error| acquire.on_failure(clock.now(), error))?;
        }
        match acquire.step(clock.now())? {
            Some(Step::Grant(call, timeout)) => {
                *lease_link = lease_link.another();
                let attempts = lease_link.lasting_attempts(*call, Deadline::after(timeout));
                let granted = lease_link.run(attempts).map(|(reply, _)| result(reply));
                acquire.on_grant(clock.now(), granted)?;
            }
            Some(Step::Follow) => *claim_link = lease_link.another(),
            Some(Step::Event(event)) => return Ok(Some(event)),
            None => {
                let Some(claim) = acquire.machines().1 else { return Ok(None) };
                match claim_link.turn(claim, clock) {
                    Ok(None) => return Ok(None),
                    Ok(Some(claimed)) => acquire.on_claimed(&claimed),
                    Err(error) => acquire.on_failure(clock.now(), error)?,
                }
            }
        }
        if !acquire.is_claiming() {
            // Nobody reads this connection now, so input on it would keep waking the caller.
            *claim_link = lease_link.another();
        }
    }
}
