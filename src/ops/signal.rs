//! Sends a signal: an event that is not stored, for a channel's other listeners.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::names::Username;
use uuid::Uuid;

use super::app::App;
use crate::delivery::signals;
use crate::protocol::problem::Problem;

/// The maximum size of a signal's data, as JSON without white space.
const DATA_BYTES_MAX: usize = 2_048;

/// Sends `data` to all nodes. `session` identifies the sending socket. The caller has checked the feature level,
/// because an older node would pass a signal to clients that have not asked for changes.
pub fn send(
    app: &App,
    channel: &Arc<Channel>,
    username: &Username,
    session: Option<Uuid>,
    data: &str,
) -> Result<(), Problem> {
    if data.len() > DATA_BYTES_MAX {
        return Err(Problem::bad_request(format!(
            "The data of a signal must have at most {DATA_BYTES_MAX} bytes, but this has {}.",
            data.len()
        )));
    }
    app.counters.signals.one();
    let frame = signals::frame(session, username.as_str(), data);
    app.node.broadcast(channel, frame);
    Ok(())
}
