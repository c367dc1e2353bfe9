//! Encodes WebSocket text frames, so that one encoding serves every socket.

use bytes::Bytes;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::Data;
use tokio_tungstenite::tungstenite::protocol::frame::coding::OpCode;

/// The maximum size of the frames in one flush. A single frame may exceed it.
pub const FLUSH_BYTES_MAX: usize = 32 << 10;
/// The maximum size of a server frame's header (RFC 6455, section 5.2).
const HEADER_BYTES_MAX: usize = 10;

/// Encodes text frames in wire format, for direct writes that bypass the socket's `Wire`.
pub fn encode_frames(frames: &[Bytes]) -> Bytes {
    let mut out = Vec::with_capacity(
        frames
            .iter()
            .map(|frame| HEADER_BYTES_MAX + frame.len())
            .sum(),
    );
    for frame in frames {
        text(frame)
            .format(&mut out)
            .expect("writing to a Vec cannot fail");
    }
    out.into()
}

/// Encodes only the header of a text frame whose payload has this size.
pub fn encode_header(payload_bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES_MAX);
    let empty = text(&Bytes::new());
    let written = empty.header().format(payload_bytes as u64, &mut out);
    written.expect("writing to a Vec cannot fail");
    out
}

/// Wraps a payload in a raw text frame, which skips UTF-8 validation for each socket. The payload must be
/// valid UTF-8: either this node encoded it as JSON, or validated it on receipt from a peer.
pub fn text(frame: &Bytes) -> Frame {
    Frame::message(frame.clone(), OpCode::Data(Data::Text), true)
}
