//! What a channel has yet to do, and when: jobs of agents and scheduled messages (docs/adr/0019).
//!
//! ```text
//! applied rows ─▶ index of due times (storage) ─▶ timetable ─ it is time ─▶ attend: open the group,
//!       └────────── news ──────────────────────────▲                        deliver what is due,
//!                                                                           hand jobs to the executor
//! ```
//!
//! Each node has one task that knows what is due next in all groups that it holds, asleep or awake. A group in which
//! something is due is attended by the node that leads it or led it last, and by any other that sees it late. Nothing
//! depends on who that is: the state machine delivers a message once and takes one attempt at a time, whichever node
//! asks.

pub(crate) mod attend;
pub(crate) mod read;
pub(crate) mod run;
pub(crate) mod timers;
mod timetable;
pub(crate) mod waits;
pub(crate) mod wire;
