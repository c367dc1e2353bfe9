//! Expected responses for tests. They are built from the released tags, independently of the operations.

use bincode::Encode;

use crate::channel::{Posted, Scheduled};
use crate::response::tag;
use crate::{Channel, EncodedResult, OpResult, Operation, Response, Server};

macro_rules! responses {
    ($($name:ident($($field:ident: $type:ty)?) = $tag:ident;)+) => {
        $(pub fn $name($($field: $type)?) -> Response {
            applied(tag::$tag, &($($field,)?))
        })+
    };
}

responses! {
    posted(posted: Posted) = POSTED;
    head_mismatch(head: u64) = HEAD_MISMATCH;
    key_reused() = KEY_REUSED;
    server_created(server: Server) = SERVER_CREATED;
    channel_created(channel: Channel) = CHANNEL_CREATED;
    no_such_server() = NO_SUCH_SERVER;
    no_nodes() = NO_NODES;
    done() = DONE;
    scheduled(scheduled: Scheduled) = SCHEDULED;
    not_found() = NOT_FOUND;
    superseded() = SUPERSEDED;
    not_due() = NOT_DUE;
    too_many_jobs() = TOO_MANY_JOBS;
    too_many_scheduled() = TOO_MANY_SCHEDULED;
    banned() = BANNED;
}

/// Returns the output in a response, if it is an output of the operation `O`.
pub fn output<O: Operation>(response: &Response) -> Option<O::Output> {
    let Response::Applied(result) = response else {
        return None;
    };
    let result: OpResult<O> = result.decode::<O>().ok()?;
    result.ok()
}

fn applied(tag: u8, fields: &impl Encode) -> Response {
    Response::Applied(EncodedResult::tagged(tag, fields))
}
