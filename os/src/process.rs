//! Process resource usage: memory, CPU time and open files.
//!
//! The values come from `/proc`. They are used by `/metrics`, and by `accord bench` for the nodes that it
//! measures. Unreadable values are omitted, so that the node also runs without `/proc`.

use std::fs;
use std::sync::LazyLock;

use rustix::process::Resource;
use rustix::process::Rlimit;
use rustix::process::getrlimit;
use rustix::process::setrlimit;

/// The clock ticks per second in `/proc/self/stat` (`USER_HZ`). The value does not depend on the kernel's
/// internal tick rate.
pub const TICKS_PER_SECOND: f64 = 100.0;

/// Fields of `/proc/PID/stat`, numbered as in proc_pid_stat(5).
const USER_TICKS: usize = 14;
const SYSTEM_TICKS: usize = 15;
const THREADS: usize = 20;
const START_TICKS: usize = 22;
const VIRTUAL_BYTES: usize = 23;

/// The process start time. It is read once, because setting the clock shifts the kernel's boot time, which
/// would look like a restart.
static START_SECONDS: LazyLock<Option<f64>> = LazyLock::new(|| {
    let read = |path| fs::read_to_string(path).ok();
    start_seconds(&read("/proc/stat")?, &read("/proc/self/stat")?)
});

/// The resource usage of a process, in base units.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub struct Usage {
    pub resident_bytes: Option<u64>,
    pub virtual_bytes: Option<u64>,
    /// The address space limit, or `u64::MAX` if unlimited.
    pub virtual_bytes_max: Option<u64>,
    pub cpu_seconds: Option<f64>,
    pub threads: Option<u64>,
    pub open_fds: Option<u64>,
    pub max_fds: Option<u64>,
    /// The process start time, in Unix seconds.
    pub start_seconds: Option<f64>,
}

impl Usage {
    /// Reads the resource usage of the current process.
    pub fn read() -> Usage {
        Usage {
            open_fds: fs::read_dir("/proc/self/fd")
                .ok()
                .map(|entries| entries.count() as u64),
            max_fds: getrlimit(Resource::Nofile).current,
            virtual_bytes_max: Some(getrlimit(Resource::As).current.unwrap_or(u64::MAX)),
            start_seconds: *START_SECONDS,
            ..Usage::of("self")
        }
    }

    /// Reads the memory, CPU time and thread count of the process with the given id.
    pub fn of(process: &str) -> Usage {
        let read = |file| fs::read_to_string(format!("/proc/{process}/{file}")).unwrap_or_default();
        let stat = read("stat");
        Usage {
            resident_bytes: resident_bytes(&read("status")),
            virtual_bytes: field(&stat, VIRTUAL_BYTES),
            cpu_seconds: cpu_seconds(&stat),
            threads: field(&stat, THREADS),
            ..Usage::default()
        }
    }
}

/// Raises the soft limit on open files to the hard limit, and returns the resulting limit. Each socket needs
/// a file descriptor, and the usual soft limit of 1,024 is far too low for a node.
pub fn raise_open_files() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    if limit.current != limit.maximum && setrlimit(Resource::Nofile, raised).is_err() {
        return limit.current;
    }
    limit.maximum
}

fn resident_bytes(status: &str) -> Option<u64> {
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1_024)
}

fn cpu_seconds(stat: &str) -> Option<f64> {
    let ticks = field(stat, USER_TICKS)? + field(stat, SYSTEM_TICKS)?;
    Some(ticks as f64 / TICKS_PER_SECOND)
}

fn start_seconds(system_stat: &str, stat: &str) -> Option<f64> {
    let mut lines = system_stat.lines();
    let boot = lines.find_map(|line| line.strip_prefix("btime "))?;
    let boot_seconds: f64 = boot.trim().parse().ok()?;
    Some(boot_seconds + field(stat, START_TICKS)? as f64 / TICKS_PER_SECOND)
}

fn field(stat: &str, number: usize) -> Option<u64> {
    // The second field is the program name in parentheses and may contain any character, so count from the
    // last closing parenthesis.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_ascii_whitespace();
    fields.nth(number - 3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_is_understood() {
        let status = "Name:\taccord\nVmPeak:\t  9 kB\nVmRSS:\t    1234 kB\nThreads:\t3\n";
        assert_eq!(resident_bytes(status), Some(1_234 * 1_024));
        assert_eq!(resident_bytes("VmRSS: many kB"), None);
        let stat = "42 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 250 50 0 0 20 0 7 0 150 4096";
        assert_eq!(cpu_seconds(stat), Some(3.0));
        assert_eq!(field(stat, THREADS), Some(7));
        assert_eq!(field(stat, VIRTUAL_BYTES), Some(4_096));
        assert_eq!(start_seconds("ctxt 5\nbtime 1000\n", stat), Some(1_001.5));
        assert_eq!(cpu_seconds("42 (accord"), None);
    }

    #[test]
    fn this_process_has_memory_and_files() {
        let usage = Usage::read();
        assert!(usage.resident_bytes.unwrap() > 0);
        assert!(usage.open_fds.unwrap() > 0);
    }
}
