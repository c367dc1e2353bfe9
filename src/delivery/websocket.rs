//! Encodes WebSocket text frames, so that one encoding serves every socket.

use bytes::Bytes;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::Data;
use tokio_tungstenite::tungstenite::protocol::frame::coding::OpCode;

/// Bytes of frames that are gathered for one flush, if one frame alone is not larger.
pub const FLUSH_BYTES_MAX: usize = 32 << 10;
/// What a server's frame has besides its payload (RFC 6455, section 5.2).
const HEADER_BYTES_MAX: usize = 10;

/// Text frames as they go over a connection, for a task that writes them past its `Wire`.
pub fn bytes_of(frames: &[Bytes]) -> Bytes {
    let mut out = Vec::with_capacity(
        frames
            .iter()
            .map(|frame| HEADER_BYTES_MAX + frame.len())
            .sum(),
    );
    for frame in frames {
        text(frame).format(&mut out).expect("a Vec takes any of it");
    }
    out.into()
}

/// The bytes are known to be UTF-8: they are JSON that was encoded here, or checked when another node sent
/// them. Saying so as a raw frame saves checking them per socket.
pub fn text(frame: &Bytes) -> Frame {
    Frame::message(frame.clone(), OpCode::Data(Data::Text), true)
}
