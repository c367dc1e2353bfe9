//! Reads many sockets with one system call, using `io_uring` where available.
//!
//! This leaves more CPU time for the nodes that share the machine. Containers often block `io_uring`; the
//! fallback is one system call per socket.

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

/// The maximum number of sockets in a batch.
pub const BATCH_MAX: usize = 32;
const FLAGS: RecvFlags = RecvFlags::DONTWAIT;

thread_local! {
    /// This thread's ring, created on first use. `None` if `io_uring` is unavailable.
    static URING: RefCell<Option<IoUring>> = RefCell::new(uring().ok());
}

/// A non-blocking read from one socket into a buffer.
#[derive(Debug)]
pub struct Receive<'a>(pub BorrowedFd<'a>, pub &'a mut [u8]);

/// The number of bytes read, or the error.
pub type Received = Result<usize, Errno>;

/// Performs up to `BATCH_MAX` reads and returns their results in the same order.
pub fn receive_all<'a>(mut reads: impl Iterator<Item = Receive<'a>>) -> [Received; BATCH_MAX] {
    let mut reads: [_; BATCH_MAX] = array::from_fn(|_| reads.next());
    let mut results = [Ok(0); BATCH_MAX];
    let count = reads.iter().flatten().count();
    let mut done = 0;
    // Batching a single read saves nothing.
    if count > 1
        && let Some(mut ring) = URING.take()
    {
        done = submit_batch(&mut ring, &mut reads, &mut results);
        // After a partial submission, drop the ring to discard its unsubmitted entries.
        if done == count {
            URING.set(Some(ring));
        }
    }
    for (read, result) in reads.iter_mut().flatten().zip(&mut results).skip(done) {
        *result = read.execute();
    }
    results
}

impl Receive<'_> {
    pub fn execute(&mut self) -> Received {
        rustix::net::recv(self.0, &mut *self.1, FLAGS).map(|(received, _)| received)
    }

    fn entry(&mut self) -> Entry {
        let length = u32::try_from(self.1.len()).unwrap_or(u32::MAX);
        opcode::Recv::new(Fd(self.0.as_raw_fd()), self.1.as_mut_ptr(), length)
            .flags(FLAGS.bits().cast_signed())
            .build()
    }
}

fn uring() -> io::Result<IoUring> {
    let ring = IoUring::new(BATCH_MAX as u32)?;
    let mut probe = Probe::new();
    ring.submitter().register_probe(&mut probe)?;
    match probe.is_supported(opcode::Recv::CODE) {
        true => Ok(ring),
        false => Err(io::ErrorKind::Unsupported.into()),
    }
}

/// Submits the reads and returns the number completed. If the kernel rejects a submission, only a prefix
/// completes.
#[expect(
    unsafe_code,
    reason = "io_uring takes raw pointers and has no safe interface"
)]
fn submit_batch(
    ring: &mut IoUring,
    reads: &mut [Option<Receive<'_>>],
    results: &mut [Received],
) -> usize {
    let mut queued = 0;
    for read in reads.iter_mut().flatten() {
        let entry = read.entry().user_data(queued as u64);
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
        // This does not block: the reads are non-blocking, so they complete on submission.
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
    use std::io::Write as _;
    use std::os::fd::AsFd as _;
    use std::os::unix::net::UnixStream;

    /// Socket 0 has no data and socket 1 is closed. Each other socket has its index, repeated that many times.
    fn check() {
        let mut pairs: Vec<_> = (0..BATCH_MAX)
            .map(|_| UnixStream::pair().unwrap())
            .collect();
        for (index, (writer, _)) in pairs.iter_mut().enumerate().skip(2) {
            writer.write_all(&vec![index as u8; index]).unwrap();
        }
        pairs[1].0 = UnixStream::pair().unwrap().0;
        let mut buffers = vec![[0xff; BATCH_MAX]; BATCH_MAX];
        let reads = pairs.iter().zip(&mut buffers);
        let received = receive_all(reads.map(|(pair, buffer)| Receive(pair.1.as_fd(), buffer)));
        assert_eq!(received[..2], [Err(Errno::AGAIN), Ok(0)]);
        for index in 2..BATCH_MAX {
            assert_eq!(received[index], Ok(index));
            assert_eq!(buffers[index][..index], vec![index as u8; index]);
        }
    }

    #[test]
    fn each_socket_gets_its_own_result() {
        check();
        // A thread without `io_uring`.
        URING.set(None);
        check();
    }

    #[test]
    fn a_rejected_batch_falls_back_to_single_reads() {
        let Ok(disabled) = IoUring::builder()
            .setup_r_disabled()
            .build(BATCH_MAX as u32)
        else {
            // `io_uring` is unavailable here.
            return;
        };
        URING.set(Some(disabled));
        check();
        assert!(URING.with_borrow(Option::is_none));
    }
}
