//! Finds the memory that this process may use: the machine's, or less if a control group or a
//! resource limit restricts it.

use std::fs;
use std::path::Path;

const GROUPS: &str = "/sys/fs/cgroup";

/// The memory that this process may use; `None` if the system does not report it.
pub fn available() -> Option<u64> {
    lowest(|path| fs::read_to_string(path).ok())
}

/// The lowest of all limits. `read` returns the content of a file, if it exists.
fn lowest(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| total(&text));
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let limits = groups.lines().flat_map(|line| limits(line, &read));
    let resources = read(Path::new("/proc/self/limits")).unwrap_or_default();
    let resources = resources.lines().filter_map(resource_limit);
    machine.into_iter().chain(limits).chain(resources).min()
}

/// The soft limit in a line of `/proc/self/limits`, if it is that of `ulimit -d` or `ulimit -v`.
fn resource_limit(line: &str) -> Option<u64> {
    let names = ["Max data size", "Max address space"];
    let limits = names.iter().find_map(|name| line.strip_prefix(name))?;
    limits.split_whitespace().next()?.parse().ok()
}

fn total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1_024)
}

/// The limits of the group in one line of `/proc/self/cgroup` and of its parents. In a container
/// the line may name the group as the host does, while the group's files are at the top.
fn limits(line: &str, read: &impl Fn(&Path) -> Option<String>) -> Vec<u64> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else {
        return Vec::new();
    };
    let (top, file) = match controllers {
        "" => (Path::new(GROUPS).to_owned(), "memory.max"),
        named if named.split(',').any(|name| name == "memory") => {
            (Path::new(GROUPS).join("memory"), "memory.limit_in_bytes")
        }
        _ => return Vec::new(),
    };
    let group = top.join(group.trim_start_matches('/'));
    let parents = group.ancestors().take_while(|path| path.starts_with(&top));
    // Without a limit the file contains `max`.
    parents
        .filter_map(|path| read(&path.join(file))?.trim().parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMINFO: &str = "MemTotal:        8000000 kB\nMemFree:         1000 kB\n";

    fn available_with(files: &[(&str, &str)]) -> Option<u64> {
        lowest(|path| {
            let found = files.iter().find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_lowest_limit_counts() {
        let (meminfo, groups) = ("/proc/meminfo", "/proc/self/cgroup");
        let machine = Some(8_000_000 * 1_024);
        let unit = "0::/system.slice/meridian@a.service\n";
        for (name, files, expected) in [
            ("nothing is reported", vec![], None),
            ("no groups", vec![(meminfo, MEMINFO)], machine),
            (
                "version 2, a container",
                vec![
                    (meminfo, MEMINFO),
                    (groups, "0::/\n"),
                    ("/sys/fs/cgroup/memory.max", "536870912\n"),
                ],
                Some(536_870_912),
            ),
            (
                "version 2, the limit is on a parent of the unit",
                vec![
                    (meminfo, MEMINFO),
                    (groups, unit),
                    (
                        "/sys/fs/cgroup/system.slice/meridian@a.service/memory.max",
                        "max\n",
                    ),
                    ("/sys/fs/cgroup/system.slice/memory.max", "1073741824\n"),
                ],
                Some(1_073_741_824),
            ),
            (
                "version 1, a container that sees the host's group names",
                vec![
                    (meminfo, MEMINFO),
                    (groups, "9:name=systemd:/docker/7f\n4:cpu,memory:/docker/7f\n"),
                    ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "268435456\n"),
                ],
                Some(268_435_456),
            ),
            (
                "ulimit -d",
                vec![
                    (meminfo, MEMINFO),
                    (
                        "/proc/self/limits",
                        "Max data size      3221225472  unlimited  bytes\n\
                         Max stack size     8388608     unlimited  bytes\n\
                         Max address space  unlimited   unlimited  bytes\n",
                    ),
                ],
                Some(3_221_225_472),
            ),
            (
                "version 1, no limit",
                vec![
                    (meminfo, MEMINFO),
                    (groups, "4:memory:/\n"),
                    (
                        "/sys/fs/cgroup/memory/memory.limit_in_bytes",
                        "9223372036854771712\n",
                    ),
                ],
                machine,
            ),
        ] {
            assert_eq!(available_with(&files), expected, "{name}");
        }
    }
}
