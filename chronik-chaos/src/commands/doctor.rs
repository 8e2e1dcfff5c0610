//! `doctor`: reports which faults work on this machine, or on each node of a deployed cluster.

use std::path::Path;
use std::time::Duration;

use super::{CommandError, CommandResult, read_inventory};
use crate::agent::protocol::FAULTS;
use crate::cli::DeployedTarget;
use crate::cluster::{Attachment, Inventory, Member};
use crate::contain::Controller;
use crate::output;
use crate::remote::{RemoteNode, in_parallel};
use crate::safety::describe_cluster;
use crate::scenario::Parameters;

pub(crate) fn doctor(target: &DeployedTarget) -> CommandResult {
    if target.target.is_none() && target.context.is_none() {
        return check_this_machine();
    }
    check_cluster(&read_inventory(target)?)
}

fn check_cluster(inventory: &Inventory) -> CommandResult {
    let attachment = Attachment::discover(inventory).map_err(CommandError::remote)?;
    let (description, is_healthy) = describe_cluster(&attachment);
    output::line(description);

    let reports = in_parallel(&attachment.brokers, |member| {
        check_node(&attachment, member)
    });
    for report in &reports {
        let (Ok(text) | Err(text)) = report;
        output::line(format!("\n{text}"));
    }
    Ok(if is_healthy && reports.iter().all(Result::is_ok) {
        0
    } else {
        3
    })
}

fn check_node(attachment: &Attachment, member: &Member) -> Result<String, String> {
    let inventory = &attachment.inventory;
    if inventory.is_protected(member.id) {
        return Ok(format!(
            "n{} is protected, so it gets no agent and no fault",
            member.id
        ));
    }
    if member.address.is_none() {
        return Err(format!("n{} is down", member.id));
    }

    let mut node = RemoteNode::new(
        inventory,
        member.id,
        member.host.as_deref(),
        member.address.as_deref(),
    );
    let mut report = node.describe();
    node.connect(&attachment.cluster_id, Duration::ZERO)
        .map_err(|error| format!("{report}: {error}"))?;
    if let Some(location) = node.last_location() {
        let ports: Vec<String> = location.ports.iter().map(u16::to_string).collect();
        report += &format!(
            ": process {}, ports {}",
            location.process.pid,
            ports.join(", ")
        );
    }

    let refusal_of = |fault| node.refusal(fault, &Parameters::default());
    for faults in FAULTS.chunk_by(|left, right| refusal_of(*left) == refusal_of(*right)) {
        let names: Vec<&str> = faults.iter().map(|fault| fault.name()).collect();
        let line = match refusal_of(faults[0]) {
            None => format!("\n  yes  {}", names.join(", ")),
            Some(reason) => format!("\n  no   {}: {reason}", names.join(", ")),
        };
        report.push_str(&line);
    }
    Ok(report)
}

fn check_this_machine() -> CommandResult {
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
