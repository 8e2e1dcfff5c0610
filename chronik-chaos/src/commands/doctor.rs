//! `doctor`: probes the features that faults need, in its own namespaces, and reports which work on this machine.

use std::path::Path;

use super::CommandResult;
use crate::contain::Controller;
use crate::output;

pub(crate) fn doctor() -> CommandResult {
    let is_root = rustix::process::getuid().is_root();
    let namespaces = can_unshare();
    let row = |what: &str, works: bool, description: &str| {
        output::line(format!(
            "{} {what:<34} {description}",
            if works { "yes" } else { "no " }
        ));
        works
    };

    row(
        "root",
        is_root,
        if is_root {
            ""
        } else {
            "required for disk faults"
        },
    );

    let contained = row(
        "namespaces",
        namespaces,
        "required for every run: user, mount, network, PID",
    );
    let tun = row(
        "/dev/net/tun",
        std::fs::OpenOptions::new()
            .read(true)
            .write(true)
            .open("/dev/net/tun")
            .is_ok(),
        "network faults: partition, delay, loss, duplicate, reorder, bandwidth",
    );

    let loops = row(
        "loop devices",
        is_root && Path::new("/dev/loop-control").exists(),
        "disk faults: power_loss, disk_full, dead_disk",
    );
    let ext4 = row("ext4", kernel_knows("ext4"), "required for disk faults");
    let mkfs = row("mkfs.ext4", finds("mkfs.ext4"), "package e2fsprogs");
    let blkio = row("I/O cgroup", Controller::Disk.find().is_some(), "slow_disk");
    row("CPU cgroup", Controller::Cpu.find().is_some(), "cpu");
    row(
        "memory cgroup",
        Controller::Memory.find().is_some(),
        "memory",
    );
    row("java", finds("java"), "target kafka");

    let missing = [
        (!contained, "all scenarios"),
        (!tun, "network faults"),
        (!(loops && ext4 && mkfs), "disk faults"),
        (!blkio, "slow_disk"),
    ];

    for (_, what) in missing.iter().filter(|(is_missing, _)| *is_missing) {
        output::line(format!("unavailable on this machine: {what}"));
    }
    Ok(if contained { 0 } else { 3 })
}

/// Probes in a child process, because a process cannot leave its namespaces again.
fn can_unshare() -> bool {
    let flags = if rustix::process::getuid().is_root() {
        "-mnp"
    } else {
        "-Umnp"
    };
    let tried = std::process::Command::new("unshare")
        .args([flags, "--fork", "true"])
        .output();
    tried.is_ok_and(|output| output.status.success())
}

fn kernel_knows(file_system: &str) -> bool {
    let known = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
    known.lines().any(|line| line.trim() == file_system)
}

/// Whether a program is in one of the usual directories.
fn finds(program: &str) -> bool {
    let tried = std::process::Command::new(program).arg("-V").output();
    tried.is_ok()
}
