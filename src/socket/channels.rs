//! The interface between a socket's session and its channels. It has a [single-channel](super::single) and a
//! [multiplexed](super::multiplex) implementation.

use std::sync::Arc;

use bytes::Bytes;

use accord_raft::Permit;

use super::sender::Sender;
use crate::access::rights::Id;
use crate::delivery::Outlet;
use crate::delivery::encode::Framing;
use crate::ops::app::App;
use crate::protocol::close::Close;
use crate::protocol::problem::Problem;
use crate::protocol::request::Parsed;

/// Frames for the next flush.
pub type Out = Vec<Bytes>;

/// The channels of one socket. The methods are listed in the order in which the session's loop calls them.
pub trait Channels: Send + 'static {
    const FRAMING: Framing;
    /// The event that [`Channels::changed`] returns.
    type Change: Send;

    /// Registers the outlet through which fan-out tasks write directly to the socket. Called before the loop
    /// starts.
    fn seat(&mut self, app: &App, outlet: &Arc<Outlet>);

    /// Appends unsent frames to `out`, up to about one flush. Returns true if more are ready.
    fn gather(&mut self, sender: &mut Sender, out: &mut Out) -> bool;

    /// Resets `out` after all of it has been written.
    fn flushed(&mut self, out: &mut Out);

    /// Returns the memory that is already reserved for frames in `out`, because they are pages of history.
    fn page_memory(&mut self) -> Option<&mut Permit>;

    /// Returns the server to which the frames in `out` are charged.
    fn server(&self) -> Id;

    /// Whether every send has received its response.
    fn has_no_pending_sends(&self) -> bool;

    /// Whether the session may read the client's next frame.
    fn can_read_frame(&self, app: &App) -> bool;

    /// Lets fan-out tasks write messages while the session sleeps. Does nothing if a response is pending, so
    /// that the response and the messages share one write.
    fn delegate(&self);

    /// Waits for the next event. This method is cancel safe.
    fn changed(&mut self, out: &mut Out) -> impl Future<Output = Self::Change> + Send;

    /// Ends the delegation. Returns true if a partial direct write still needs to be flushed.
    fn undelegate(&mut self) -> bool;

    fn apply(
        &mut self,
        sender: &mut Sender,
        change: Self::Change,
        out: &mut Out,
    ) -> Result<(), Close>;

    /// Rechecks access after a possible change to the client's rights or token.
    fn review(&mut self, sender: &Sender, out: &mut Out);

    /// Whether the client accepts frames other than messages, acks and errors.
    fn is_rich(&self) -> bool;

    fn parse(&self, text: &str) -> Parsed;

    /// Handles a frame. The session handles `ping` and `auth` itself.
    fn take(&mut self, sender: &mut Sender, frame: Parsed, out: &mut Out);

    /// Responds with an error to a frame that belongs to no channel.
    fn refuse(
        &mut self,
        sender: &mut Sender,
        nonce: Option<String>,
        problem: Problem,
        out: &mut Out,
    );

    /// Appends the responses that are already available, so that they share the next flush.
    fn drain(&mut self, sender: &mut Sender, out: &mut Out);
}
