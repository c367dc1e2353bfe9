//! What the checker is trusted for: it catches every anomaly that it is for, and finds none in
//! what a correct system shows.

mod backups;
mod changes;
mod edn;
mod independent;
mod members;
mod planted;
mod quota;
mod random;
mod server_members;
mod simulated;
mod sketch;
mod state;
mod subscriptions;
mod workers;
