//! The file that standard error is redirected to (`2>>accord.log`), which is reopened after log rotation.

use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;

use rustix::fs::FileType;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use rustix::fs::Stat;
use rustix::fs::fstat;
use rustix::stdio::dup2_stderr;
use rustix::stdio::dup2_stdout;
use rustix::stdio::stderr;
use rustix::stdio::stdout;

pub struct LogFile {
    /// The file's path at process start.
    pub path: PathBuf,
}

impl LogFile {
    /// Returns `None` unless standard error is a regular file with a name.
    pub fn of_stderr() -> Option<LogFile> {
        let path = std::fs::read_link("/proc/self/fd/2").ok()?;
        let named = rustix::fs::stat(&path).ok()?;
        let is_regular = FileType::from_raw_mode(named.st_mode) == FileType::RegularFile;
        (is_regular && refers_to(stderr(), &named)).then_some(LogFile { path })
    }

    /// Reopens the path as standard error, and as standard output too if both shared the file. A missing file
    /// is created with the old file's mode.
    pub fn reopen(&self) -> io::Result<()> {
        let old = fstat(stderr())?;
        // NONBLOCK: opening a named pipe without a reader would never return.
        let flags =
            OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let new = rustix::fs::open(&self.path, flags, Mode::from_raw_mode(old.st_mode))?;
        // Keep the descriptor if the file was not rotated. Other processes may share its offset, and would
        // overwrite lines appended through a new one.
        if refers_to(&new, &old) {
            return Ok(());
        }
        if refers_to(stdout(), &old) {
            dup2_stdout(&new)?;
        }
        Ok(dup2_stderr(&new)?)
    }
}

fn refers_to(descriptor: impl AsFd, file: &Stat) -> bool {
    fstat(descriptor).is_ok_and(|open| (open.st_dev, open.st_ino) == (file.st_dev, file.st_ino))
}
