"""Checks the archive and the Debian package: content, SBOM, glibc floor, first pages, and the package's life under systemd."""

import json
import re
import tarfile
from pathlib import Path

import common
import pages
from common import check, run, step
from machine import Machine, find_one

PROGRAMS = ["chronik-server", "chronikctl", "chronik-bench", "chronik-chaos"]
# As docs/install.md promises.
GLIBC_MINOR = 34
KAFKA = "127.0.0.1:9092"
CONFIG = "/etc/chronik/chronik.toml"
VALIDATOR = "cyclonedx-python-lib[json-validation]==11.14.0"


def check_archive(args):
    step("verify the checksums and unpack the archive")
    listed = [line.rpartition(":")[0] for line in run("sha256sum", "--check", "SHA256SUMS", cwd=args.dist).splitlines()]
    check(sorted(listed) == sorted(file.name for file in args.dist.glob("chronik*")), "SHA256SUMS lacks a file")
    name = find_one(args.dist, "*-debug.tar.gz").name.removesuffix("-debug.tar.gz")
    directory = common.temp_dir()
    for archive in (name, f"{name}-debug"):
        run("tar", "-xzf", args.dist / f"{archive}.tar.gz", cwd=directory)
    tree = directory / name
    check((tree / "README.md").is_file(), "the archive has no README.md")
    files = ["doc/chronik/LICENSE", "chronik/chronik.toml", "chronik/chronik.service", "chronik/prometheus/alerts.yml"]
    for program in PROGRAMS:
        path = tree / "bin" / program
        check(run(path, "--version") == run(args.bin / program, "--version"), f"{program} is from another build")
        headers = run("objdump", "--private-headers", "--section-headers", path)
        check(".debug_line" not in headers and ".gnu_debuglink" in headers, f"the symbols of {program} are not separate")
        check((directory / f"{name}-debug/{program}.debug").is_file(), f"{program} has no debug symbols")
        needed = max(map(int, re.findall(r"GLIBC_2\.(\d+)", headers)))
        check(needed <= GLIBC_MINOR, f"{program} needs glibc 2.{needed}; build releases on Debian 12 or Ubuntu 22.04")
        files += [f"man/man1/{program}.1", f"zsh/site-functions/_{program}", f"fish/vendor_completions.d/{program}.fish"]
        completion = tree / "share/bash-completion/completions" / program
        run("bash", "-c", f"source {completion} && complete -p {program}")
        check("chronik-dist-" not in completion.read_text(), f"the completion of {program} names the build directory")
    missing = [file for file in files if not (tree / "share" / file).is_file()]
    check(not missing, f"the archive lacks {missing}")
    check("librdkafka" in (tree / "share/doc/chronik/THIRD-PARTY-LICENSES").read_text(), "a licence is missing")
    return tree


def list_image_packages(file):
    """The names of the Debian packages that are registered in the layers of an image."""
    paths = []
    with tarfile.open(file) as image:
        for layer in json.load(image.extractfile("manifest.json"))[0]["Layers"]:
            with tarfile.open(fileobj=image.extractfile(layer)) as files:
                paths += map(Path, files.getnames())
    return {path.name for path in paths if path.parent.name == "status.d"}


def check_sbom(args):
    step("validate the SBOM, and compare it with the images")
    file = find_one(args.dist, "*.cdx.json")
    python = common.python_with("cyclonedx", VALIDATOR)
    run(python, "-I", Path(__file__).with_name("validate_sbom.py"), file, timeout=600)

    sbom = json.loads(file.read_text())
    components = {component["bom-ref"]: component for component in sbom["components"]}
    edges = {entry["ref"]: entry["dependsOn"] for entry in sbom["dependencies"]}
    used = {ref for targets in edges.values() for ref in targets}
    check(used == set(components), f"the components and the dependency graph differ in {used ^ set(components)}")

    def list_dependencies(name):
        refs = [ref for ref, component in components.items() if component["name"] == name]
        return {components[target]["name"] for ref in refs for target in edges[ref]}

    for user, dependency in [("chronik-core", "raft"), ("rdkafka-sys", "librdkafka"), ("zstd-sys", "zstd")]:
        check(dependency in list_dependencies(user), f"the SBOM does not say that {user} depends on {dependency}")
    check("proptest" not in list_dependencies("chronik-core"), "the SBOM lists a dependency of the tests")

    for image, pattern in [("chronik", "*-image.tar"), ("chronik-chaos-agent", "*-chaos-agent.tar")]:
        listed = list_dependencies(image) - set(PROGRAMS)
        present = list_image_packages(find_one(args.dist, pattern))
        check(present and listed == present, f"the image {image} has {present}, but the SBOM lists {listed}")


def check_deb(args):
    machine = Machine(args.dist)
    deb = f"/mnt/{find_one(args.dist, '*.deb').name}"
    step("install the package: nothing starts")
    machine.shell(f"dpkg --install {deb}")
    check(machine.shell("dpkg --verify chronik") == "", "installed files differ from the package")
    check(machine.shell("stat -c '%U %a' /var/lib/chronik") == "chronik 750", "the data directory is not private")
    check((machine.unit("ActiveState"), machine.unit("UnitFileState")) == ("inactive", "disabled"), "it started by itself")
    machine.shell(f"man --where {' '.join(PROGRAMS)}")

    step("start the node with the example configuration")
    machine.shell(f"echo '# edited' >> {CONFIG}; systemctl enable --now chronik")
    machine.wait_ready()
    records = common.round_trip(KAFKA, "kept", machine)

    step("upgrade: the node keeps running and the edited configuration stays")
    pid = machine.unit("MainPID")
    machine.shell(f"""dpkg-deb --raw-extract {deb} /tmp/next
        sed -i 's/^Version: .*/&+1/' /tmp/next/DEBIAN/control
        echo '# new' >> /tmp/next{CONFIG}
        dpkg-deb -Znone --build /tmp/next /tmp/next.deb""")
    printed = machine.shell("dpkg --force-confold --install /tmp/next.deb")
    check(machine.unit("MainPID") == pid and "rolling-restart" in printed, f"the upgrade restarted the node\n{printed}")
    machine.shell(f"grep '# edited' {CONFIG}; grep '# new' {CONFIG}.dpkg-dist; systemctl restart chronik")
    machine.wait_ready()
    common.expect_records(KAFKA, "kept", records, machine)

    step("remove: the node stops and the configuration stays")
    machine.shell(f"dpkg --remove chronik; grep '# edited' {CONFIG}; test ! -e /usr/bin/chronik-server")
    check(machine.unit("ActiveState") == "inactive", "the node did not stop cleanly")

    step("purge and install again: the records are still there")
    machine.shell(f"dpkg --purge chronik; test ! -e {CONFIG}; dpkg --install {deb}")
    check(machine.unit("UnitFileState") == "disabled", "the purge left the unit enabled")
    machine.shell("systemctl start chronik")
    machine.wait_ready()
    common.expect_records(KAFKA, "kept", records, machine)


def body(args):
    check_sbom(args)
    pages.follow_first_pages(check_archive(args))
    check_deb(args)


common.main(body, dist=True)
