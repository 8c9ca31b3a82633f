//! Clocks, timers and calls that wait: none of them shows that a move came in between.
//!
//! - [`passed`] - calls that a move finds in the pass-on stub
//! - [`rest`] - what is left of a call that a move has cut
//! - [`uninterruptible`] - calls that no handler interrupts
//! - [`timed`] - waits for a span of time, or under a mask
//! - [`last_look`] - what a wait has waited for goes before a signal
//! - [`timeouts`] - time-outs of sockets and terminals
//! - [`poll`] - poll(2), select(2) and kin
//! - [`cpu_time`] - clocks of CPU time
//! - [`cpu_timer`] - timers on these
//! - [`overrun`] - timer_getoverrun(2)

pub(crate) mod cpu_time;
pub(super) mod cpu_timer;
pub(super) mod last_look;
pub(crate) mod overrun;
pub(crate) mod passed;
pub(crate) mod poll;
pub(super) mod rest;
pub(super) mod timed;
pub(crate) mod timeouts;
pub(super) mod uninterruptible;
