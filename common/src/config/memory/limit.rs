//! Detects the memory limit of this process.
//!
//! The limit is the smallest of the machine's memory and the limits of the process's cgroup and its
//! ancestors. Both cgroup v1 and v2 are supported, including containers that see their own cgroup as the
//! root. Unreadable files are ignored, for example when `/proc` is not mounted.

use std::fs;
use std::path::Path;
use std::path::PathBuf;

/// The limit to assume if detection fails.
const UNKNOWN: u64 = 1 << 30;

/// Returns this process's memory limit in bytes.
pub fn of_process() -> u64 {
    within(Path::new("/"))
}

/// Like [`of_process`], but reads the system files under `root`.
fn within(root: &Path) -> u64 {
    let machine = read(&root.join("proc/meminfo")).and_then(|text| machine_bytes(&text));
    let groups = read(&root.join("proc/self/cgroup")).unwrap_or_default();
    let mounts = read(&root.join("proc/self/mountinfo")).unwrap_or_default();
    let limits = mounts
        .lines()
        .filter_map(Mount::parse)
        .flat_map(|mount| mount.limits(root, &groups));
    limits.chain(machine).min().unwrap_or(UNKNOWN)
}

/// A mounted cgroup hierarchy that can limit memory.
struct Mount<'a> {
    /// The cgroup that is mounted at `point`.
    group: &'a str,
    point: &'a str,
    /// True for cgroup v2, which has one hierarchy for all controllers.
    is_unified: bool,
}

impl Mount<'_> {
    /// Parses a line of `/proc/self/mountinfo`. Returns `None` for unrelated mounts.
    fn parse(line: &str) -> Option<Mount<'_>> {
        let (mount, source) = line.split_once(" - ")?;
        let mut mount = mount.split(' ').skip(3);
        let (group, point) = (mount.next()?, mount.next()?);
        let mut source = source.split(' ');
        let (kind, options) = (source.next()?, source.next_back()?);
        let is_unified = kind == "cgroup2";
        let is_for_memory = kind == "cgroup" && options.split(',').any(|it| it == "memory");
        (is_unified || is_for_memory).then_some(Mount {
            group,
            point,
            is_unified,
        })
    }

    /// Returns the limits of this process's cgroup and its ancestors.
    fn limits(&self, root: &Path, groups: &str) -> Vec<u64> {
        let names: &[&str] = match self.is_unified {
            // Above `memory.high` the kernel only throttles the process, but a throttled node cannot serve
            // either.
            true => &["memory.high", "memory.max"],
            false => &["memory.limit_in_bytes"],
        };
        let own = groups.lines().find_map(|line| self.own_group(line));
        let own = PathBuf::from(own.unwrap_or_default().trim_start_matches('/'));
        let shown = Path::new(self.group.trim_start_matches('/'));
        let is_shown = |below: &&Path| !below.starts_with("..");
        // If the process's cgroup is outside the mount, only the mount's root can be read.
        let below = own.strip_prefix(shown).ok().filter(is_shown);
        let below = below.unwrap_or(Path::new(""));
        let top = root.join(self.point.trim_start_matches('/'));
        let folders = below.ancestors().map(|folder| top.join(folder));
        let files = folders.flat_map(|folder| names.iter().map(move |name| folder.join(name)));
        // An unlimited cgroup has "max", which fails to parse, or a huge number.
        files
            .filter_map(|file| read(&file)?.trim().parse().ok())
            .collect()
    }

    /// Returns the cgroup path in a line of `/proc/self/cgroup`, if the line belongs to this mount.
    fn own_group<'a>(&self, line: &'a str) -> Option<&'a str> {
        let (number, rest) = line.split_once(':')?;
        let (controllers, group) = rest.split_once(':')?;
        let is_it = match self.is_unified {
            true => number == "0" && controllers.is_empty(),
            false => controllers.split(',').any(|name| name == "memory"),
        };
        is_it.then_some(group)
    }
}

fn machine_bytes(meminfo: &str) -> Option<u64> {
    let mut lines = meminfo.lines();
    let total = lines.find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1_024)
}

fn read(file: &Path) -> Option<String> {
    fs::read_to_string(file).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: (&str, &str) = (
        "proc/meminfo",
        "MemTotal:       16384 kB\nMemFree:        1 kB\n",
    );
    const UNIFIED: (&str, &str) = (
        "proc/self/mountinfo",
        "24 1 0:22 / /proc rw - proc proc rw\n30 24 0:27 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw\n",
    );

    /// What is found where these files are all that the system says.
    fn found(files: &[(&str, &str)]) -> u64 {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        within(root.path())
    }

    #[test]
    fn without_a_limit_it_is_the_machine_s_memory() {
        assert_eq!(found(&[]), UNKNOWN);
        assert_eq!(found(&[MACHINE]), 16 << 20);
        let unlimited = [
            MACHINE,
            UNIFIED,
            ("proc/self/cgroup", "0::/a.service\n"),
            ("sys/fs/cgroup/a.service/memory.max", "max\n"),
        ];
        assert_eq!(found(&unlimited), 16 << 20);
    }

    #[test]
    fn the_least_limit_around_the_process_holds() {
        let group = ("proc/self/cgroup", "0::/system.slice/a.service\n");
        let own = ("sys/fs/cgroup/system.slice/a.service/memory.max", "9000000");
        let around = ("sys/fs/cgroup/system.slice/memory.max", "8000000\n");
        let high = (
            "sys/fs/cgroup/system.slice/a.service/memory.high",
            "7000000",
        );
        let other = ("sys/fs/cgroup/system.slice/b.service/memory.max", "5");
        assert_eq!(found(&[MACHINE, UNIFIED, group, own, other]), 9_000_000);
        assert_eq!(found(&[MACHINE, UNIFIED, group, own, around]), 8_000_000);
        let all = [MACHINE, UNIFIED, group, own, around, high, other];
        assert_eq!(found(&all), 7_000_000);
    }

    #[test]
    fn a_container_finds_its_own_group_at_the_root() {
        let limit = ("sys/fs/cgroup/memory.max", "9000000\n");
        for own in ["0::/\n", "0::/../other\n"] {
            assert_eq!(
                found(&[MACHINE, UNIFIED, ("proc/self/cgroup", own), limit]),
                9_000_000
            );
        }
    }

    #[test]
    fn the_first_version_has_a_tree_of_its_own_for_memory() {
        let mounts = |shown: &str| {
            format!(
                "31 24 0:26 {shown} /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                 32 24 0:27 {shown} /sys/fs/cgroup/memory ro,nosuid master:9 - cgroup cgroup rw,memory\n"
            )
        };
        let own = (
            "proc/self/cgroup",
            "5:cpu,cpuacct:/b\n4:memory:/docker/c1\n",
        );
        let none = (
            "sys/fs/cgroup/memory/memory.limit_in_bytes",
            "9223372036854771712\n",
        );
        let limit = "sys/fs/cgroup/memory/docker/c1/memory.limit_in_bytes";
        let mountinfo = "proc/self/mountinfo";
        let whole = mounts("/");
        let seen = [
            MACHINE,
            (mountinfo, &whole),
            own,
            none,
            (limit, "9000000\n"),
        ];
        assert_eq!(found(&seen), 9_000_000);
        // Where the container's own group is mounted, its path is that of the machine all the same.
        let part = mounts("/docker/c1");
        let limit = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        let seen = [MACHINE, (mountinfo, &part), own, (limit, "9000000\n")];
        assert_eq!(found(&seen), 9_000_000);
    }

    #[test]
    fn this_process_has_some() {
        assert!(of_process() > 1 << 20);
    }
}
