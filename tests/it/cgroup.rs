//! A memory cgroup for a node under test.
//!
//! It is a new child of the test's own cgroup, or of a delegated one. No existing cgroup's settings change.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Names the directory of a delegated cgroup whose children have the memory controller. Cgroup v2 needs one, because it
/// gives that controller to no child of a cgroup with processes.
const PARENT_VARIABLE: &str = "ACCORD_TEST_CGROUP";
const MOUNT: &str = "/sys/fs/cgroup";

/// Dropping it removes the cgroup, whose processes must have ended.
pub struct Cgroup {
    directory: PathBuf,
}

impl Cgroup {
    /// Creates a cgroup with this limit and without swap. The error says why this machine does not allow one.
    pub fn create(limit_bytes: usize) -> Result<Cgroup, String> {
        let delegated = std::env::var_os(PARENT_VARIABLE).map(PathBuf::from);
        let parent = delegated.or_else(own_directory);
        let parent = parent.ok_or(format!(
            "no memory cgroup is visible; set {PARENT_VARIABLE}"
        ))?;
        let directory = parent.join(format!("accord-test-{}", std::process::id()));
        let refusal = |error: std::io::Error| {
            let parent = parent.display();
            format!("cannot limit memory below {parent}: {error}; set {PARENT_VARIABLE}")
        };
        fs::create_dir(&directory).map_err(refusal)?;
        let cgroup = Cgroup { directory };
        let (limit, swap) = match cgroup.directory.join("memory.max").exists() {
            true => ("memory.max", "memory.swap.max"),
            false => ("memory.limit_in_bytes", "memory.swappiness"),
        };
        cgroup.set(limit, limit_bytes).map_err(refusal)?;
        // A kernel without swap has no such file.
        let _ = cgroup.set(swap, 0);
        let [shell, arguments @ ..] = cgroup.prefix();
        let probe = std::process::Command::new(shell)
            .args(arguments)
            .arg("true")
            .status();
        match probe.map_err(refusal)?.success() {
            true => Ok(cgroup),
            false => Err(format!(
                "no process may enter a cgroup below {}",
                parent.display()
            )),
        }
    }

    /// Returns the words that run the command after them in this cgroup.
    pub fn prefix(&self) -> [String; 4] {
        let script = r#"echo $$ > "$0/cgroup.procs" && exec "$@""#;
        ["sh", "-c", script, self.directory.to_str().unwrap()].map(str::to_owned)
    }

    pub fn contains(&self, process: u32) -> bool {
        lists(&self.directory, process)
    }

    /// Writes a setting. It creates no file, so it fails in a directory that is not a cgroup.
    fn set(&self, name: &str, value: usize) -> std::io::Result<()> {
        let mut file = fs::File::options()
            .write(true)
            .open(self.directory.join(name))?;
        file.write_all(value.to_string().as_bytes())
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.directory) {
            eprintln!("cannot remove {}: {error}", self.directory.display());
        }
    }
}

/// Returns the directory of this process's memory cgroup, in v1 or else in v2.
fn own_directory() -> Option<PathBuf> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let path_after = |marker| groups.lines().find_map(|line| line.split_once(marker));
    let directory = match path_after(":memory:/") {
        Some((_, path)) => Path::new(MOUNT).join("memory").join(path),
        None => Path::new(MOUNT).join(path_after("0::/")?.1),
    };
    // In a container, the same path can lead to another cgroup.
    lists(&directory, std::process::id()).then_some(directory)
}

fn lists(directory: &Path, process: u32) -> bool {
    let processes = fs::read_to_string(directory.join("cgroup.procs"));
    processes.is_ok_and(|text| text.lines().any(|line| line.parse() == Ok(process)))
}
