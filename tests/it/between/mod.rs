//! What stands between a client's program and a node: idle connections, a proxy, a browser.

mod connections;
mod proxy;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Finds a program that `scripts/test-tools.sh` installs. Without it, reports the test as skipped.
pub fn tool(names: &[&str]) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).find_map(|dir| {
        let mut candidates = names.iter().map(|name| dir.join(name));
        candidates.find(|candidate| Path::is_file(candidate))
    });
    if found.is_none() {
        accord_jepsen::skip(format!("none of {names:?} is on the PATH"));
    }
    found
}

/// A program that ends with the test.
pub struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A browser without a window.
pub fn open(browser: &Path, profile: &Path, arguments: &[&str]) -> Running {
    let mut command = Command::new(browser);
    command.args([
        "--headless",
        "--disable-gpu",
        "--disable-quic",
        "--no-first-run",
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
        "--remote-debugging-port=0",
    ]);
    if rustix::process::geteuid().is_root() {
        // It refuses to start for root with it.
        command.arg("--no-sandbox");
    }
    command.arg(format!("--user-data-dir={}", profile.display()));
    command.args(arguments).stdin(Stdio::null());
    command.stdout(Stdio::null()).stderr(Stdio::null());
    Running(command.spawn().unwrap())
}
