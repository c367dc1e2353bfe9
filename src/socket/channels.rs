//! What a session needs of its channels, be they [one](super::single) or [many](super::multiplex).

use std::sync::Arc;

use bytes::Bytes;

use super::sender::Sender;
use crate::delivery::Outlet;
use crate::delivery::encode::Framing;
use crate::ops::app::App;
use crate::protocol::close::Close;
use crate::protocol::problem::Problem;
use crate::protocol::request::Parsed;

/// Frames for the next flush.
pub type Out = Vec<Bytes>;

/// In the order in which a turn of the session calls them.
pub trait Channels: Send + 'static {
    const FRAMING: Framing;
    /// What [`Channels::changed`] has waited for.
    type Change: Send;

    /// Before the first turn, and only without TLS: messages may be written past the session.
    fn seat(&mut self, outlet: &Arc<Outlet>);

    /// Gathers what the client has not got yet, up to about one flush. True if there is more at once.
    fn gather(&mut self, app: &App, out: &mut Out) -> bool;

    /// All of `out` is written.
    fn flushed(&mut self, out: &mut Out);

    /// Whether no send waits for its answer.
    fn is_answered(&self) -> bool;

    /// Whether the next frame of the client is read.
    fn may_send(&self, app: &App) -> bool;

    /// Has others write messages while the session sleeps, unless an answer is to come: that leaves with them.
    fn delegate(&self);

    /// May be dropped and called again at will.
    fn changed(&mut self, out: &mut Out) -> impl Future<Output = Self::Change> + Send;

    /// The reverse of delegating. True if others have left something that must be flushed.
    fn take_back(&mut self) -> bool;

    fn apply(
        &mut self,
        sender: &mut Sender,
        change: Self::Change,
        out: &mut Out,
    ) -> Result<(), Close>;

    /// The sender's rights or token may have changed.
    fn review(&mut self, sender: &Sender, out: &mut Out);

    /// Whether the client understands more than messages, acks and errors.
    fn is_rich(&self) -> bool;

    fn parse(&self, text: &str) -> Parsed;

    /// Any frame but `ping` and `auth`, which are the session's.
    fn take(&mut self, sender: &mut Sender, frame: Parsed, out: &mut Out);

    /// Answers a frame that concerns no channel with an error.
    fn refuse(
        &mut self,
        sender: &mut Sender,
        nonce: Option<String>,
        problem: Problem,
        out: &mut Out,
    );

    /// Takes the answers that are there already into the same turn.
    fn drain(&mut self, sender: &mut Sender, out: &mut Out);
}
