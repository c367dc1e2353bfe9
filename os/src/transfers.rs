//! Sends and receives on many sockets by one system call, where the kernel has `io_uring` and lets us use it.
//!
//! A client on the same machine that has slept wakes at its first byte, and may take the processor when the sender
//! leaves the kernel: after each `send` if there is one for each socket, after all of them if they go together.
//!
//! Containers are often denied `io_uring`. Then it is one system call after the other.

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

/// Most sockets at once.
pub const AT_ONCE_MAX: usize = 32;
/// What does not fit the socket's buffer is left over, and a client that has gone is no signal.
const SEND: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);
const RECEIVE: RecvFlags = RecvFlags::DONTWAIT;

thread_local! {
    /// Of this thread, from its first use on. None if the kernel denies it.
    static URING: RefCell<Option<IoUring>> = RefCell::new(uring().ok());
}

/// What is done on one socket, as far as that is possible at once.
#[derive(Debug)]
pub enum Transfer<'a> {
    Send(BorrowedFd<'a>, &'a [u8]),
    Receive(BorrowedFd<'a>, &'a mut [u8]),
}

/// Bytes, or why there are none.
pub type Transferred = Result<usize, Errno>;

/// How many transfers this thread makes by one system call.
pub fn at_once() -> usize {
    match URING.with_borrow(Option::is_some) {
        true => AT_ONCE_MAX,
        false => 1,
    }
}

/// Makes all transfers, at most `AT_ONCE_MAX` of them, and answers each in its place.
pub fn transfer_all<'a>(
    mut transfers: impl Iterator<Item = Transfer<'a>>,
) -> [Transferred; AT_ONCE_MAX] {
    let mut transfers: [_; AT_ONCE_MAX] = array::from_fn(|_| transfers.next());
    let mut results = [Ok(0); AT_ONCE_MAX];
    let count = transfers.iter().flatten().count();
    let mut done = 0;
    // One alone would save nothing.
    if count > 1
        && let Some(mut ring) = URING.take()
    {
        done = by_uring(&mut ring, &mut transfers, &mut results);
        // Otherwise it is gone, and with it what it has not looked at.
        if done == count {
            URING.set(Some(ring));
        }
    }
    let left = transfers.iter_mut().flatten().zip(&mut results).skip(done);
    for (transfer, result) in left {
        *result = transfer.make();
    }
    results
}

impl Transfer<'_> {
    fn make(&mut self) -> Transferred {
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
    let ring = IoUring::new(AT_ONCE_MAX as u32)?;
    let mut probe = Probe::new();
    ring.submitter().register_probe(&mut probe)?;
    match probe.is_supported(opcode::Send::CODE) && probe.is_supported(opcode::Recv::CODE) {
        true => Ok(ring),
        false => Err(io::ErrorKind::Unsupported.into()),
    }
}

/// Returns how many the kernel has seen to: all, or the first ones if it refuses the others.
#[expect(
    unsafe_code,
    reason = "the kernel is given pointers; there is no safe interface"
)]
fn by_uring(
    ring: &mut IoUring,
    transfers: &mut [Option<Transfer<'_>>],
    results: &mut [Transferred],
) -> usize {
    let mut queued = 0;
    for transfer in transfers.iter_mut().flatten() {
        let entry = transfer.entry().user_data(queued as u64);
        // SAFETY: The kernel reads or writes the bytes between taking a request and completing it. They are borrowed
        // until this function returns, which it does when all that the kernel has taken are complete; the caller
        // drops the ring if that is not all, or after a panic.
        if unsafe { ring.submission().push(&entry) }.is_err() {
            break;
        }
        queued += 1;
    }
    let mut complete = 0;
    loop {
        // Nothing waits here: what may not wait is complete when the kernel has taken it.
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
        let mut pairs: Vec<_> = (0..AT_ONCE_MAX)
            .map(|_| UnixStream::pair().unwrap())
            .collect();
        let bytes: Vec<_> = (0..AT_ONCE_MAX).map(|i| vec![i as u8; i + 1]).collect();
        pairs[1].1 = UnixStream::pair().unwrap().0;
        while rustix::net::send(&pairs[2].0, &[0; 1 << 16], SEND).is_ok() {}
        let sends = pairs.iter().zip(&bytes);
        let sent = transfer_all(sends.map(|(p, b)| Transfer::Send(p.0.as_fd(), b)));
        assert_eq!(sent[1..3], [Err(Errno::PIPE), Err(Errno::AGAIN)]);
        let mut read = vec![[0xff; AT_ONCE_MAX + 1]; AT_ONCE_MAX];
        let rooms = pairs.iter().zip(&mut read);
        let received = transfer_all(rooms.map(|(p, b)| Transfer::Receive(p.1.as_fd(), b)));
        for index in (0..AT_ONCE_MAX).filter(|index| !(1..3).contains(index)) {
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
            .build(AT_ONCE_MAX as u32)
        else {
            // It is denied here.
            return;
        };
        URING.set(Some(disabled));
        check();
        assert!(URING.with_borrow(Option::is_none));
    }
}
