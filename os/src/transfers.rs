//! Batches sends and receives on many sockets into one system call, using `io_uring` where available.
//!
//! A sleeping client on the same machine wakes on its first byte, and may preempt the sender when the system
//! call returns. With one `send` per socket, that can happen after every send; with batching, only once per
//! batch.
//!
//! Containers often block `io_uring`. The fallback is one system call per socket.

use std::array;
use std::cell::RefCell;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::fd::BorrowedFd;

use io_uring::IoUring;
use io_uring::Probe;
use io_uring::opcode;
use io_uring::squeue::Entry;
use io_uring::types::Fd;
use rustix::io::Errno;
use rustix::net::RecvFlags;
use rustix::net::SendFlags;

/// The maximum number of transfers in a batch.
pub const BATCH_MAX: usize = 32;
/// Sends never block on a full socket buffer, and never raise `SIGPIPE`.
const SEND: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);
const RECEIVE: RecvFlags = RecvFlags::DONTWAIT;

thread_local! {
    /// This thread's ring, created on first use. `None` if `io_uring` is unavailable.
    static URING: RefCell<Option<IoUring>> = RefCell::new(uring().ok());
}

/// A non-blocking send or receive on one socket. It may transfer only part of the buffer.
#[derive(Debug)]
pub enum Transfer<'a> {
    Send(BorrowedFd<'a>, &'a [u8]),
    Receive(BorrowedFd<'a>, &'a mut [u8]),
}

/// The number of bytes transferred, or the error.
pub type TransferResult = Result<usize, Errno>;

/// Returns the number of transfers that this thread can batch into one system call.
pub fn batch_size() -> usize {
    match URING.with_borrow(Option::is_some) {
        true => BATCH_MAX,
        false => 1,
    }
}

/// Performs up to `BATCH_MAX` transfers and returns their results in the same order.
pub fn transfer_all<'a>(
    mut transfers: impl Iterator<Item = Transfer<'a>>,
) -> [TransferResult; BATCH_MAX] {
    let mut transfers: [_; BATCH_MAX] = array::from_fn(|_| transfers.next());
    let mut results = [Ok(0); BATCH_MAX];
    let count = transfers.iter().flatten().count();
    let mut done = 0;
    // Batching a single transfer saves nothing.
    if count > 1
        && let Some(mut ring) = URING.take()
    {
        done = submit_batch(&mut ring, &mut transfers, &mut results);
        // After a partial submission, drop the ring to discard its unsubmitted entries.
        if done == count {
            URING.set(Some(ring));
        }
    }
    let left = transfers.iter_mut().flatten().zip(&mut results).skip(done);
    for (transfer, result) in left {
        *result = transfer.execute();
    }
    results
}

impl Transfer<'_> {
    fn execute(&mut self) -> TransferResult {
        match self {
            Transfer::Send(socket, bytes) => rustix::net::send(socket, bytes, SEND),
            Transfer::Receive(socket, buffer) => {
                rustix::net::recv(socket, &mut **buffer, RECEIVE).map(|(received, _)| received)
            }
        }
    }

    fn entry(&mut self) -> Entry {
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        match self {
            Transfer::Send(socket, bytes) => {
                opcode::Send::new(Fd(socket.as_raw_fd()), bytes.as_ptr(), length(bytes))
                    .flags(SEND.bits().cast_signed())
                    .build()
            }
            Transfer::Receive(socket, buffer) => {
                let length = length(buffer);
                opcode::Recv::new(Fd(socket.as_raw_fd()), buffer.as_mut_ptr(), length)
                    .flags(RECEIVE.bits().cast_signed())
                    .build()
            }
        }
    }
}

fn uring() -> io::Result<IoUring> {
    let ring = IoUring::new(BATCH_MAX as u32)?;
    let mut probe = Probe::new();
    ring.submitter().register_probe(&mut probe)?;
    match probe.is_supported(opcode::Send::CODE) && probe.is_supported(opcode::Recv::CODE) {
        true => Ok(ring),
        false => Err(io::ErrorKind::Unsupported.into()),
    }
}

/// Submits the transfers and returns the number completed. If the kernel rejects a submission, only a prefix
/// completes.
#[expect(
    unsafe_code,
    reason = "io_uring takes raw pointers and has no safe interface"
)]
fn submit_batch(
    ring: &mut IoUring,
    transfers: &mut [Option<Transfer<'_>>],
    results: &mut [TransferResult],
) -> usize {
    let mut queued = 0;
    for transfer in transfers.iter_mut().flatten() {
        let entry = transfer.entry().user_data(queued as u64);
        // SAFETY: The kernel accesses a buffer only between consuming its entry and completing it. The
        // buffers stay borrowed until this function returns, and it returns only when every consumed entry
        // is complete. The caller drops the ring if unconsumed entries remain, or after a panic.
        if unsafe { ring.submission().push(&entry) }.is_err() {
            break;
        }
        queued += 1;
    }
    let mut complete = 0;
    loop {
        // This does not block: the transfers are non-blocking, so they complete on submission.
        let entered = ring.submit_and_wait(queued - complete);
        for completion in ring.completion() {
            let result = completion.result();
            results[completion.user_data() as usize] =
                usize::try_from(result).map_err(|_| Errno::from_raw_os_error(-result));
            complete += 1;
        }
        let taken = queued - ring.submission().len();
        let is_refused = entered.is_err_and(|error| error.kind() != io::ErrorKind::Interrupted);
        if complete == queued || is_refused && complete == taken {
            return complete;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd as _;
    use std::os::unix::net::UnixStream;

    /// One that is closed, one that is full, and others; those get their number as often as that.
    fn check() {
        let mut pairs: Vec<_> = (0..BATCH_MAX)
            .map(|_| UnixStream::pair().unwrap())
            .collect();
        let bytes: Vec<_> = (0..BATCH_MAX).map(|i| vec![i as u8; i + 1]).collect();
        pairs[1].1 = UnixStream::pair().unwrap().0;
        while rustix::net::send(&pairs[2].0, &[0; 1 << 16], SEND).is_ok() {}
        let sends = pairs.iter().zip(&bytes);
        let sent = transfer_all(sends.map(|(p, b)| Transfer::Send(p.0.as_fd(), b)));
        assert_eq!(sent[1..3], [Err(Errno::PIPE), Err(Errno::AGAIN)]);
        let mut read = vec![[0xff; BATCH_MAX + 1]; BATCH_MAX];
        let rooms = pairs.iter().zip(&mut read);
        let received = transfer_all(rooms.map(|(p, b)| Transfer::Receive(p.1.as_fd(), b)));
        for index in (0..BATCH_MAX).filter(|index| !(1..3).contains(index)) {
            assert_eq!(sent[index], Ok(index + 1));
            assert_eq!(received[index], sent[index]);
            assert_eq!(read[index][..=index], bytes[index]);
        }
        assert_eq!(received[1], Ok(0), "it is closed");
    }

    #[test]
    fn each_socket_has_its_own() {
        check();
        // What threads do that are denied it.
        URING.set(None);
        check();
    }

    #[test]
    fn what_the_ring_refuses_is_done_without_it() {
        let Ok(disabled) = IoUring::builder()
            .setup_r_disabled()
            .build(BATCH_MAX as u32)
        else {
            // It is denied here.
            return;
        };
        URING.set(Some(disabled));
        check();
        assert!(URING.with_borrow(Option::is_none));
    }
}
