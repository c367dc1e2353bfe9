//! What /proc says about a process.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use crate::wait::{TimedOut, wait_until};

/// Time for every thread of a process to stop: one may be in the middle of a sync.
const STOP_WITHIN: Duration = Duration::from_secs(10);

/// The state letter of each thread, such as `S`, `D` or `T`; empty if there is no such process.
pub fn thread_states(pid: u32) -> Vec<char> {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else {
        return Vec::new();
    };
    threads
        .flatten()
        .filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok())
        .filter_map(|stat| state_of(&stat))
        .collect()
}

/// The inode of the IPv4 TCP socket that is connected from port `from` to port `to`.
pub fn socket_inode(from: SocketAddr, to: SocketAddr) -> Option<u64> {
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let [from, to] = [from, to].map(|address| format!(":{:04X}", address.port()));
    table.lines().find_map(|line| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let is_it = fields.next()?.ends_with(&from) && fields.next()?.ends_with(&to);
        is_it.then(|| fields.nth(6)?.parse().ok())?
    })
}

/// Whether the process has this socket open.
pub fn has_socket(pid: u32, inode: u64) -> bool {
    let Ok(descriptors) = std::fs::read_dir(format!("/proc/{pid}/fd")) else {
        return false;
    };
    let name = format!("socket:[{inode}]");
    descriptors
        .flatten()
        .any(|entry| std::fs::read_link(entry.path()).is_ok_and(|it| it == Path::new(&name)))
}

/// Waits until every thread is stopped; how many there are.
pub async fn all_stopped(pid: u32) -> Result<usize, TimedOut> {
    wait_until("all threads to be stopped", STOP_WITHIN, || async {
        let states = thread_states(pid);
        if !states.is_empty() && states.iter().all(|state| *state == 'T') {
            Ok(states.len())
        } else {
            Err(format!("the states are {states:?}"))
        }
    })
    .await
}

/// The third field; the second is a name in parentheses that may itself hold some.
fn state_of(stat: &str) -> Option<char> {
    stat.rsplit_once(')')?.1.trim_start().chars().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_parentheses_does_not_hide_the_state() {
        assert_eq!(state_of("12 (a) b) R 1 2"), Some('R'));
        assert_eq!(state_of("nonsense"), None);
    }

    #[tokio::test]
    async fn a_stopped_process_is_seen_to_be_stopped() {
        let mut child = std::process::Command::new("sleep")
            .arg("600")
            .spawn()
            .unwrap();
        let pid = rustix::process::Pid::from_child(&child);
        rustix::process::kill_process(pid, rustix::process::Signal::STOP).unwrap();
        assert_eq!(all_stopped(child.id()).await.unwrap(), 1);
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(thread_states(child.id()).is_empty());
    }
}
