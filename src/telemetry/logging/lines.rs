//! A bounded queue of log lines, drained by a dedicated writer thread.
//!
//! The reader may be slow, stuck or gone, and the disk may be full. Lines are then dropped and counted. A
//! thread that logs never blocks and never gets an error.
//!
//! `tracing-appender` is similar, but does not fit:
//! - It limits lines, not bytes, and does not count lines that fail to be written.
//! - It treats a full non-blocking pipe as broken.
//! - It can be flushed only once, by dropping its guard, which panics if standard output is closed too.

use std::os::fd::AsFd;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::time::Duration;

use rustix::event::PollFd;
use rustix::event::PollFlags;
use rustix::event::poll;
use rustix::io::Errno;

/// The queue's capacity. The batch being written can be equally large. This holds about 10,000 lines, more
/// than a node logs while a log reader restarts, and is small next to the node's other buffers.
const WAITING_BYTES_MAX: usize = 2 << 20;

/// A queue of log lines that never blocks its producers.
pub struct Lines {
    state: Mutex<Backlog>,
    /// Notified when lines are queued, and when a batch has been written.
    changed: Condvar,
}

struct Backlog {
    waiting: Vec<u8>,
    is_writing: bool,
    lost: u64,
    /// The value of `lost` at the last report.
    reported: u64,
}

impl Lines {
    pub const fn new() -> Lines {
        Lines {
            state: Mutex::new(Backlog {
                waiting: Vec::new(),
                is_writing: false,
                lost: 0,
                reported: 0,
            }),
            changed: Condvar::new(),
        }
    }

    /// Queues one or more complete lines, or drops them if the queue is full.
    pub fn push(&self, lines: &[u8]) {
        let mut state = self.state();
        if state.waiting.len() + lines.len() > WAITING_BYTES_MAX {
            state.lost += count(lines);
            return;
        }
        state.waiting.extend_from_slice(lines);
        drop(state);
        self.changed.notify_all();
    }

    /// Returns the number of lines lost since the process started.
    pub fn lost(&self) -> u64 {
        self.state().lost
    }

    /// Waits up to `within` for all queued lines to be written or lost.
    pub fn flush(&self, within: Duration) {
        let is_pending = |state: &mut Backlog| state.is_writing || !state.waiting.is_empty();
        let waited = self
            .changed
            .wait_timeout_while(self.state(), within, is_pending);
        drop(waited);
    }

    /// Runs the writer loop forever. `write` returns the number of bytes that it wrote. When writing recovers
    /// after a loss, the loop calls `on_gap` with the total number of lost lines.
    pub fn run_writer(&self, mut write: impl FnMut(&[u8]) -> usize, on_gap: impl Fn(u64)) {
        let mut is_torn = false;
        loop {
            let batch = self.next();
            let mut written = 0;
            // Terminate a partially written line, so that the next line starts cleanly.
            if !is_torn || write(b"\n") == 1 {
                written = write(&batch);
                is_torn = batch[..written].last().is_some_and(|last| *last != b'\n');
            }
            let mut state = self.state();
            state.lost += count(&batch[written..]);
            let gets_through = written == batch.len() && state.waiting.is_empty();
            let lost = state.lost;
            let should_report = gets_through && lost > state.reported;
            if should_report {
                state.reported = lost;
            }
            drop(state);
            if should_report {
                on_gap(lost);
            }
        }
    }

    /// Marks the previous batch as written, waits for more lines, and takes all of them.
    fn next(&self) -> Vec<u8> {
        let mut state = self.state();
        state.is_writing = false;
        self.changed.notify_all();
        let is_idle = |state: &mut Backlog| state.waiting.is_empty();
        let waited = self.changed.wait_while(state, is_idle);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_writing = true;
        std::mem::take(&mut state.waiting)
    }

    fn state(&self) -> MutexGuard<'_, Backlog> {
        // No code panics while holding this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn count(lines: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', lines).count() as u64
}

/// Writes `bytes` to `out`, blocking as needed, until it finishes or fails. Returns the number of bytes
/// written.
pub fn write(out: impl AsFd, bytes: &[u8]) -> usize {
    let mut written = 0;
    while written < bytes.len() {
        match rustix::io::write(&out, &bytes[written..]) {
            Ok(0) => break,
            Ok(more) => written += more,
            Err(Errno::INTR) => {}
            // Another process may have made the shared descriptor non-blocking. If `poll` fails, the next
            // write reports the error.
            Err(Errno::AGAIN) => drop(poll(&mut [PollFd::new(&out, PollFlags::OUT)], None)),
            Err(_) => break,
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::io::pipe;
    use std::panic::AssertUnwindSafe;
    use std::panic::catch_unwind;
    use std::sync::Arc;
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    /// No test fails because the machine is slow, unless it is this slow.
    const PATIENCE: Duration = Duration::from_secs(60);

    /// Lines that go to `out`, the number of lost ones among them.
    fn lines_to(out: impl AsFd + Send + Sync + 'static) -> Arc<Lines> {
        let lines = Arc::new(Lines::new());
        let writing = Arc::clone(&lines);
        thread::spawn(move || {
            let report_gap = |lost| writing.push(format!("{lost} lost\n").as_bytes());
            writing.run_writer(|bytes| write(&out, bytes), report_gap);
        });
        lines
    }

    #[test]
    fn lines_arrive_in_order() {
        let (mut reader, writer) = pipe().unwrap();
        let lines = lines_to(writer);
        lines.push(b"one\n");
        lines.push(b"two\nthree\n");
        let mut read = [0; 14];
        reader.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"one\ntwo\nthree\n");
        lines.flush(PATIENCE);
        assert_eq!(lines.lost(), 0);
    }

    #[test]
    fn lines_are_lost_where_the_reader_has_gone_or_the_disk_is_full() {
        let (reader, gone) = pipe().unwrap();
        drop(reader);
        let full = std::fs::File::options().write(true).open("/dev/full");
        for out in [gone.into(), std::os::fd::OwnedFd::from(full.unwrap())] {
            let lines = lines_to(out);
            lines.push(b"one\ntwo\n");
            lines.push(b"three\n");
            lines.flush(PATIENCE);
            assert_eq!(lines.lost(), 3);
        }
    }

    #[test]
    fn a_stuck_reader_blocks_no_writer_and_learns_what_it_missed() {
        let (mut reader, writer) = pipe().unwrap();
        // Both kinds of pipes: the second writes what it can and says that the rest has to wait.
        for is_blocking in [true, false] {
            let flags = rustix::fs::fcntl_getfl(&writer).unwrap();
            let flags = match is_blocking {
                true => flags,
                false => flags | rustix::fs::OFlags::NONBLOCK,
            };
            rustix::fs::fcntl_setfl(&writer, flags).unwrap();
            let lines = lines_to(writer.try_clone().unwrap());
            let line = [&[b'.'; 1_023][..], b"\n"].concat();
            let mut pushed = 0;
            while lines.lost() < 10 {
                lines.push(&line);
                pushed += 1;
            }
            let mut read = vec![0; (pushed - 10) * line.len()];
            reader.read_exact(&mut read).unwrap();
            assert!(read == line.repeat(pushed - 10));
            let mut last = [0; 8];
            reader.read_exact(&mut last).unwrap();
            assert_eq!(&last, b"10 lost\n");
        }
    }

    #[test]
    fn what_follows_a_torn_line_begins_anew() {
        let (sender, written) = mpsc::sync_channel(0);
        let lines = Arc::new(Lines::new());
        let writing = Arc::clone(&lines);
        // How many bytes each write accepts.
        let mut accepted = [6, 0, 1, 0, 1, 100, 100].into_iter();
        thread::spawn(move || {
            let write = |bytes: &[u8]| {
                let written = bytes.len().min(accepted.next().unwrap());
                sender.send(bytes[..written].to_vec()).unwrap();
                written
            };
            writing.run_writer(write, |_| {});
        });
        let mut log = Vec::new();
        for line in ["one\ntwo\n", "three\n", "four\n", "five\n", "six\n"] {
            lines.push(line.as_bytes());
            log.push(written.recv().unwrap());
            while log.last().is_some_and(|last| last == b"\n") {
                log.push(written.recv().unwrap());
            }
        }
        assert_eq!(log.concat(), b"one\ntw\nf\nsix\n");
        assert_eq!(lines.lost(), 4);
    }

    #[test]
    fn a_writer_that_panicked_can_begin_again() {
        let (sender, written) = mpsc::sync_channel(1);
        let lines = Arc::new(Lines::new());
        let writing = Arc::clone(&lines);
        thread::spawn(move || {
            let write = |bytes: &[u8]| sender.send(bytes.to_vec()).map_or(0, |()| bytes.len());
            let fails = || writing.run_writer(write, |_| panic!("planted"));
            assert!(catch_unwind(AssertUnwindSafe(fails)).is_err());
            writing.run_writer(write, |_| {});
        });
        for line in [b"one\n", b"two\n", b"six\n"] {
            lines.push(line);
            assert_eq!(written.recv().unwrap(), line);
            // Too many at once.
            lines.push(&vec![b'\n'; WAITING_BYTES_MAX + 1]);
        }
    }
}
