//! What this machine allows. A test that is told "no" returns early, and `cargo xtask test` reports it as skipped.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use xtask::test_log;

/// Containers usually forbid user namespaces, and so does Ubuntu 24.04 for users other than root.
pub(crate) fn can_create_namespaces() -> bool {
    let mut unshare = Command::new("unshare");
    unshare.args(["--user", "--map-root-user", "--mount", "true"]);
    let is_allowed = unshare.output().is_ok_and(|output| output.status.success());
    report(is_allowed, "user namespaces")
}

/// Separate simulated hosts need the TUN device for their network links.
pub(crate) fn can_inject_network_faults() -> bool {
    let tun = File::options().read(true).write(true).open("/dev/net/tun");
    can_create_namespaces() && report(tun.is_ok(), "access to /dev/net/tun")
}

/// Loop devices and disk limits require root.
pub(crate) fn can_inject_disk_faults() -> bool {
    let is_allowed = rustix::process::getuid().is_root() && Path::new("/dev/loop-control").exists();
    report(is_allowed, "root and loop devices")
}

fn report(is_allowed: bool, need: &str) -> bool {
    if !is_allowed {
        println!("{}{need}", test_log::SKIPPED);
    }
    is_allowed
}
