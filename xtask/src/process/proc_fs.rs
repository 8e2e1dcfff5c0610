//! Reads processes and their threads from `/proc`.

use std::fs;

use rustix::process::Pid;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Process {
    pub(super) pid: Pid,
    parent: Pid,
    pub(super) group: Pid,
}

/// Returns the children of a process, then their children, and so on.
pub(super) fn list_descendants(root: Pid) -> Vec<Process> {
    let mut others: Vec<Process> = list_ids("/proc")
        .into_iter()
        .filter_map(|pid| parse_stat(pid, &read(pid, "stat")))
        .collect();

    let mut descendants = Vec::new();
    let mut parents = vec![root];
    while let Some(parent) = parents.pop() {
        for child in others.extract_if(.., |process| process.parent == parent) {
            parents.push(child.pid);
            descendants.push(child);
        }
    }
    descendants
}

pub(super) fn list_threads(pid: Pid) -> Vec<Pid> {
    list_ids(&format!("/proc/{pid}/task"))
}

/// Empty if the process has exited or the file needs root.
pub(super) fn read(pid: Pid, file: &str) -> String {
    let bytes = fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The name in parentheses is followed by the state, the parent and the process group.
fn parse_stat(pid: Pid, stat: &str) -> Option<Process> {
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split(' ').skip(1);
    let parent = parse_pid(fields.next()?)?;
    let group = parse_pid(fields.next()?)?;
    Some(Process { pid, parent, group })
}

fn list_ids(dir: &str) -> Vec<Pid> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| parse_pid(entry.file_name().to_str()?))
        .collect()
}

/// A process that is exiting shows -1 as its group.
fn parse_pid(text: &str) -> Option<Pid> {
    let number: u32 = text.parse().ok()?;
    Pid::from_raw(number.try_into().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_contain_blanks_and_parentheses() {
        let pid = |number| Pid::from_raw(number).unwrap();
        let expected = Process {
            pid: pid(7),
            parent: pid(2),
            group: pid(3),
        };
        assert_eq!(parse_stat(pid(7), "7 (a) b) S 2 3 4"), Some(expected));
        assert_eq!(parse_stat(pid(7), "7 (a) X 0 -1 -1"), None);
    }
}
