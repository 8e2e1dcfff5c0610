//! Installs the system packages that a command needs: with apt on Debian and Ubuntu, otherwise it lists them.

use std::env;
use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use xtask::{XtaskError, output, step};

use crate::Outcome;

/// Something that must be on the machine.
#[derive(Clone, Copy)]
pub(crate) struct Requirement {
    /// What it is, for a person who has to install it.
    name: &'static str,
    debian_package: &'static str,
    /// It is present if this program is on the search path.
    program: &'static str,
    /// If there are any, the program must also succeed with these arguments.
    probe: &'static [&'static str],
}

const fn program(program: &'static str, debian_package: &'static str) -> Requirement {
    Requirement {
        name: program,
        debian_package,
        program,
        probe: &[],
    }
}

/// To build the jemalloc of an optimised server.
pub(crate) const TO_BUILD_SERVER: &[Requirement] = &[program("make", "make")];

const OPENSSL_HEADERS: Requirement = Requirement {
    name: "the headers of OpenSSL",
    debian_package: "libssl-dev",
    program: "pkg-config",
    probe: &["--exists", "openssl"],
};

/// To build the server's jemalloc and the librdkafka of `chronik-bench`.
pub(crate) const TO_BUILD: &[Requirement] = &[
    program("g++", "g++"),
    program("make", "make"),
    program("pkg-config", "pkg-config"),
    OPENSSL_HEADERS,
];

/// For `xtask/dist.py`.
pub(crate) const TO_PACKAGE: &[Requirement] = &[
    program("python3", "python3"),
    program("objcopy", "binutils"),
    program("dpkg-deb", "dpkg"),
    program("buildah", "buildah"),
    // buildah needs it unless it runs as root.
    program("newuidmap", "uidmap"),
    program("update-ca-certificates", "ca-certificates"),
    // For the image of the chaos agent.
    program("nft", "nftables"),
    program("ip", "iproute2"),
];

/// For the scripts in `tests/regression/deploy`, which fetch the programs that Debian lacks with `micromamba`.
pub(crate) const TO_VERIFY: &[Requirement] = &[
    Requirement {
        name: "PyYAML",
        debian_package: "python3-yaml",
        program: "env",
        probe: &["/usr/bin/python3", "-c", "import yaml"],
    },
    Requirement {
        name: "confluent-kafka for Python",
        debian_package: "python3-confluent-kafka",
        program: "env",
        probe: &["/usr/bin/python3", "-c", "import confluent_kafka"],
    },
    Requirement {
        name: "venv for the system's Python",
        debian_package: "python3-venv",
        program: "env",
        probe: &["/usr/bin/python3", "-c", "import ensurepip, venv"],
    },
    program("tmux", "tmux"),
    program("kcat", "kcat"),
    program("curl", "curl"),
    program("openssl", "openssl"),
    program("ip", "iproute2"),
    program("nft", "nftables"),
    program("ssh", "openssh-client"),
    program("mkfs.ext4", "e2fsprogs"),
    program("ps", "procps"),
    program("java", "default-jdk-headless"),
    program("mvn", "maven"),
    program("objdump", "binutils"),
    program("podman", "podman"),
    program("crun", "crun"),
    program("systemd-analyze", "systemd"),
    program("socat", "socat"),
    program("shellcheck", "shellcheck"),
    program("man", "man-db"),
    program("prometheus", "prometheus"),
];

/// For the tests of the default run. None of these packages starts a service.
pub(crate) const TO_TEST: &[Requirement] = &[
    program("kcat", "kcat"),
    program("git", "git"),
    program("curl", "curl"),
    program("openssl", "openssl"),
    program("tmux", "tmux"),
    program("mkfs.ext4", "e2fsprogs"),
    program("ip", "iproute2"),
];

/// For any of the other tests.
const TO_TEST_MORE: &[Requirement] = &[
    program("dnsmasq", "dnsmasq-base"),
    Requirement {
        name: "a JDK, version 17 or later",
        debian_package: "default-jdk-headless",
        program: "javac",
        probe: &["--release", "17", "--version"],
    },
    program("mvn", "maven"),
    Requirement {
        name: "Python 3 with venv",
        debian_package: "python3-venv",
        program: "python3",
        probe: &["-c", "import ensurepip, venv"],
    },
];

/// A package that starts a service of the same name, now and at every boot. It is installed only for the tests that run
/// its program, and its service is then disabled: Alertmanager would take ports 9093 and 9094 from local clusters.
struct Service {
    name: &'static str,
    /// The beginnings of the names of those tests.
    tests: &'static [&'static str],
}

const SERVICES: [Service; 3] = [
    Service {
        name: "haproxy",
        tests: &["tenants::identity::"],
    },
    Service {
        name: "prometheus",
        tests: &["monitoring::", "bench::canary::"],
    },
    Service {
        name: "prometheus-alertmanager",
        tests: &["monitoring::"],
    },
];

/// Programs that some tests run, but that the table of requirements does not name.
const OTHER_TEST_PROGRAMS: [&str; 7] = [
    "java",
    "promtool",
    "amtool",
    "go",
    "node",
    "npm",
    "micromamba",
];

/// To build librdkafka's own tests, which skip some cases without these headers.
pub(crate) const TO_RUN_CLIENT_SUITES: &[Requirement] = &[
    Requirement {
        name: "the headers of RapidJSON",
        debian_package: "rapidjson-dev",
        program: "test",
        probe: &["-f", "/usr/include/rapidjson/document.h"],
    },
    Requirement {
        name: "the headers of zstd",
        debian_package: "libzstd-dev",
        program: "test",
        probe: &["-f", "/usr/include/zstd.h"],
    },
];

/// Must have the major version of the compiler's LLVM (`rustc -vV`) to read its profiles.
pub(crate) const LLVM_COV: &str = "llvm-cov-22";
pub(crate) const TO_MEASURE_COVERAGE: &[Requirement] = &[program(LLVM_COV, "llvm-22")];

/// Returns what these tests need in addition to [`TO_TEST`], given that they are not in the default run.
pub(crate) fn for_tests<'a>(names: impl Iterator<Item = &'a str>) -> Vec<Requirement> {
    let names = Vec::from_iter(names);
    if names.is_empty() {
        return Vec::new();
    }

    let mut requirements = TO_TEST_MORE.to_vec();
    for service in SERVICES {
        if names.iter().any(|name| service.is_needed_by(name)) {
            requirements.push(service.requirement());
        }
    }
    requirements
}

pub(crate) fn for_all_tests() -> Vec<Requirement> {
    let services = SERVICES.map(|service| service.requirement());
    [TO_BUILD, TO_TEST, TO_TEST_MORE, &services].concat()
}

/// Returns a search path on which the programs that the default run does not install fail. A test that needs one of them
/// then fails on its author's machine, and not only on that of a newcomer.
pub(crate) fn hide_programs_of_other_tests() -> Result<OsString, XtaskError> {
    const SCRIPT: &str = "#!/bin/sh\n\
        echo \"the default run does not install ${0##*/}: remove this test from default-tests.txt\" >&2\n\
        exit 127\n";

    let dir = step::work_dir("hidden-programs")?;
    let required = TO_TEST_MORE.iter().map(|requirement| requirement.program);
    let services = SERVICES.iter().map(|service| service.name);
    for program in required.chain(services).chain(OTHER_TEST_PROGRAMS) {
        let path = dir.join(program);
        fs::write(&path, SCRIPT)
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o755)))
            .map_err(XtaskError::file("write", path))?;
    }

    let mut search_path = dir.into_os_string();
    search_path.push(":");
    search_path.push(step::search_path());
    Ok(search_path)
}

impl Service {
    fn is_needed_by(&self, test: &str) -> bool {
        self.tests.iter().any(|prefix| test.starts_with(prefix))
    }

    fn requirement(&self) -> Requirement {
        program(self.name, self.name)
    }
}

pub(crate) fn install_missing(requirements: &[Requirement]) -> Outcome {
    let missing = missing(requirements);
    if missing.is_empty() {
        return Ok(());
    }
    if find("apt-get").is_none() {
        return Err(install_by_hand(&missing));
    }

    let packages: Vec<&str> = missing
        .iter()
        .map(|requirement| requirement.debian_package)
        .collect();
    let install = format!("apt-get install {}", packages.join(" "));
    let is_root = rustix::process::getuid().is_root();
    output::line(&format!("This machine lacks {}.", names(&missing)));
    if !is_root && !can_use_sudo() {
        return Err(XtaskError::Refused(format!(
            "packages are missing, and you cannot use sudo. Run this as root, then repeat your command:\n\n    \
             apt-get update && apt-get install --yes --no-install-recommends {}",
            packages.join(" ")
        )));
    }

    step::run("apt-get update", apt(is_root).arg("update"))?;
    let options = ["install", "--yes", "--no-install-recommends"];
    step::run(&install, apt(is_root).args(options).args(&packages))?;

    // Only what was installed just now: a service that the machine already had stays as it is.
    for service in SERVICES
        .iter()
        .filter(|service| packages.contains(&service.name))
    {
        disable_service(service.name)?;
    }

    match self::missing(requirements).as_slice() {
        [] => Ok(()),
        still_missing => Err(install_by_hand(still_missing)),
    }
}

/// sudo may be missing, may not know this user, or may have no terminal on which to ask for the password.
fn can_use_sudo() -> bool {
    let status = Command::new("sudo")
        .args(["env", "true"])
        .stdin(Stdio::null())
        .status();
    status.is_ok_and(|status| status.success())
}

/// Debian's own tools work with any init system, and also in a container where none is running.
fn disable_service(service: &str) -> Outcome {
    step::run(
        &format!("stop {service}"),
        root_command("invoke-rc.d").args([service, "stop"]),
    )?;
    step::run(
        &format!("disable {service}"),
        root_command("update-rc.d").args([service, "disable"]),
    )?;
    Ok(())
}

fn missing(requirements: &[Requirement]) -> Vec<&Requirement> {
    requirements
        .iter()
        .filter(|requirement| !requirement.is_present())
        .collect()
}

impl Requirement {
    fn is_present(&self) -> bool {
        let Some(program) = find(self.program) else {
            return false;
        };
        self.probe.is_empty()
            || Command::new(program)
                .args(self.probe)
                .stdin(Stdio::null())
                .output()
                .is_ok_and(|output| output.status.success())
    }
}

pub(crate) fn find(program: &str) -> Option<PathBuf> {
    env::split_paths(&step::search_path())
        .map(|dir| dir.join(program))
        .find(|path| path.is_file())
}

/// A program that runs as root and keeps our search path, which sudo would replace.
pub(crate) fn root_command(program: &str) -> Command {
    let mut path = OsString::from("PATH=");
    path.push(step::search_path());
    let mut command = as_root(rustix::process::getuid().is_root());
    command.arg("env").arg(path).arg(program);
    command
}

fn as_root(is_root: bool) -> Command {
    Command::new(if is_root { "env" } else { "sudo" })
}

fn apt(is_root: bool) -> Command {
    let mut command = as_root(is_root);
    if !is_root {
        command.arg("env");
    }
    command.args(["DEBIAN_FRONTEND=noninteractive", "apt-get"]);
    command
}

fn names(missing: &[&Requirement]) -> String {
    let names: Vec<&str> = missing.iter().map(|requirement| requirement.name).collect();
    names.join("; ")
}

fn install_by_hand(missing: &[&Requirement]) -> XtaskError {
    XtaskError::Refused(format!(
        "install these with your package manager, then repeat the command: {}",
        names(missing)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_installed_only_for_the_tests_that_run_it() {
        let count_services = |requirements: &[Requirement]| {
            let packages = requirements
                .iter()
                .map(|requirement| requirement.debian_package);
            packages
                .filter(|package| SERVICES.iter().any(|service| service.name == *package))
                .count()
        };

        assert_eq!(count_services(&[TO_BUILD, TO_TEST].concat()), 0);
        assert_eq!(
            count_services(&for_tests(["ctl::raft::status"].into_iter())),
            0
        );
        assert_eq!(
            count_services(&for_tests(["monitoring::files::rules"].into_iter())),
            2
        );
        assert_eq!(count_services(&for_all_tests()), SERVICES.len());
    }

    #[test]
    fn a_program_is_missing_if_it_is_not_on_the_path_or_fails_its_probe() {
        let probed = |name, probe| Requirement {
            name,
            debian_package: "dash",
            program: "sh",
            probe,
        };

        let requirements = [
            program("sh", "dash"),
            program("no-such-program", "none"),
            probed("working", &["-c", "true"]),
            probed("too old", &["-c", "false"]),
        ];
        assert_eq!(names(&missing(&requirements)), "no-such-program; too old");
    }
}
