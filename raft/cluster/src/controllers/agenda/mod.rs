//! The agenda: each channel's pending agent jobs and scheduled messages (docs/adr/0019).
//!
//! ```text
//! applied rows ─▶ due-time index (storage) ─▶ timetable ─ due ─▶ attend: open the group,
//!       └────────── notifications ───────────────▲               deliver due messages,
//!                                                                dispatch jobs to the executor
//! ```
//!
//! One task per node tracks the next due time of every local replica, open or hibernating. The group's
//! current or last leader processes the due work, and any other replica does so once the work is overdue.
//! Correctness does not depend on which node acts: the state machine delivers each message once and allows
//! one attempt per job at a time.

pub(crate) mod cancel;
pub(crate) mod dead_leases;
pub(crate) mod process;
pub(crate) mod removed;
pub(crate) mod run;
mod timetable;
