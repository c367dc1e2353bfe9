//! The responding end of a request.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::call::{CallError, CallResult, LOST, OK, REFUSED, ResponseFuture};
use super::frame::{BODY_BYTES_MAX, URGENT};
use super::hello;
use super::mailbox::Mailbox;

/// The maximum length of a refusal's text, so that refusals cannot crowd out responses.
const REFUSAL_BYTES_MAX: usize = 1_024;

/// A handle for responding to one request. Dropping it refuses the request with "dropped".
#[derive(Debug)]
pub struct Reply(Option<To>);

#[derive(Debug)]
enum To {
    Mailbox {
        mailbox: Arc<Mailbox>,
        id: u64,
        is_urgent: bool,
    },
    Local(oneshot::Sender<CallResult>),
}

impl Reply {
    /// Creates a request from a node to itself, whose response uses no connection.
    pub fn local() -> (Self, ResponseFuture) {
        let (sender, receiver) = oneshot::channel();
        (
            Self(Some(To::Local(sender))),
            ResponseFuture::waiting(receiver),
        )
    }

    pub(super) fn over(mailbox: Arc<Mailbox>, id: u64, kind: u8) -> Self {
        let is_urgent = kind & URGENT != 0;
        Self(Some(To::Mailbox {
            mailbox,
            id,
            is_urgent,
        }))
    }

    pub fn ok(self, body: Bytes) {
        self.answer(std::slice::from_ref(&body));
    }

    /// Responds with a body in several parts, to test vectored writes.
    #[cfg(test)]
    pub fn ok_parts(self, parts: Vec<Bytes>) {
        self.answer(&parts);
    }

    pub fn refuse(mut self, why: &str) {
        self.end_with_refusal(why);
    }

    fn answer(mut self, parts: &[Bytes]) {
        let bytes: usize = parts.iter().map(Bytes::len).sum();
        if bytes > BODY_BYTES_MAX {
            return self.end_with_refusal(&format!(
                "an answer of {bytes} bytes is larger than {BODY_BYTES_MAX}"
            ));
        }
        match self.0.take() {
            Some(To::Mailbox {
                mailbox,
                id,
                is_urgent,
            }) => mailbox.answer(id, OK, parts, is_urgent),
            // The caller may have dropped the call.
            Some(To::Local(sender)) => drop(sender.send(Ok(joined(parts)))),
            None => {}
        }
    }

    fn end_with_refusal(&mut self, why: &str) {
        let why = hello::truncate_utf8(why, REFUSAL_BYTES_MAX);
        match self.0.take() {
            Some(To::Mailbox {
                mailbox,
                id,
                is_urgent,
            }) => {
                let why = Bytes::copy_from_slice(why.as_bytes());
                mailbox.answer(id, REFUSED, &[why], is_urgent);
            }
            Some(To::Local(sender)) => drop(sender.send(Err(CallError::Refused(why.to_owned())))),
            None => {}
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.end_with_refusal("dropped");
    }
}

/// Decodes the response in a frame.
pub(super) fn read_answer(status: u8, body: Bytes) -> CallResult {
    match status {
        OK => Ok(body),
        REFUSED => Err(CallError::Refused(
            String::from_utf8_lossy(&body).into_owned(),
        )),
        LOST => Err(CallError::Lost),
        other => Err(CallError::Refused(format!(
            "an answer of the unknown status {other}"
        ))),
    }
}

fn joined(parts: &[Bytes]) -> Bytes {
    match parts {
        [part] => part.clone(),
        parts => parts.concat().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn local_calls_are_answered() {
        let (reply, call) = Reply::local();
        reply.ok_parts(vec![Bytes::from_static(b"a"), Bytes::from_static(b"b")]);
        assert_eq!(call.await, Ok(Bytes::from_static(b"ab")));

        let (reply, call) = Reply::local();
        reply.refuse("no");
        assert_eq!(call.await, Err(CallError::Refused("no".into())));

        let (reply, call) = Reply::local();
        drop(reply);
        assert_eq!(call.await, Err(CallError::Refused("dropped".into())));

        let (reply, call) = Reply::local();
        reply.ok(vec![0; BODY_BYTES_MAX + 1].into());
        assert!(matches!(call.await, Err(CallError::Refused(why)) if why.contains("larger than")));
    }

    #[test]
    fn any_status_and_body_is_an_answer() {
        assert_eq!(
            read_answer(OK, Bytes::from_static(b"x")),
            Ok(Bytes::from_static(b"x"))
        );
        assert_eq!(
            read_answer(REFUSED, Bytes::from_static(b"\xff")),
            Err(CallError::Refused("\u{fffd}".into()))
        );
        assert_eq!(read_answer(LOST, Bytes::new()), Err(CallError::Lost));
        assert!(matches!(
            read_answer(9, Bytes::new()),
            Err(CallError::Refused(_))
        ));
    }
}
