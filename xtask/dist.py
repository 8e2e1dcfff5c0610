"""Packages programs that are already built; `cargo xtask dist` runs it. docs/install.md describes the files."""

import argparse
import gzip
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections import namedtuple
from pathlib import Path

from sbom import Sbom, crate_ref

ROOT = Path(__file__).resolve().parents[1]
DEPLOY = ROOT / "deploy"
IS_LINUX = sys.platform == "linux"
PROGRAMS = ["chronik-server", "chronikctl", "chronik-bench", "chronik-chaos"] if IS_LINUX else ["chronikctl"]
# As Debian and container registries name them, and as Rust does.
ARCHITECTURE, CPU = ("amd64", "x86_64") if platform.machine() == "x86_64" else ("arm64", "aarch64")
COMPLETIONS = {
    "bash": "bash-completion/completions/{}",
    "zsh": "zsh/site-functions/_{}",
    "fish": "fish/vendor_completions.d/{}.fish",
}
# The shared libraries that the programs may load, and the Debian package of each. A C dependency links whatever it
# finds on the build machine, so anything else is refused.
LIBRARIES = {
    "ld-linux-x86-64.so.2": "libc6",
    "ld-linux-aarch64.so.1": "libc6",
    "libc.so.6": "libc6",
    "libm.so.6": "libc6",
    "libgcc_s.so.1": "libgcc-s1",
    "libssl.so.3": "libssl3",
    "libcrypto.so.3": "libssl3",
}
# What the chaos agent runs, and the Debian package of each.
AGENT_TOOLS = {"nft": "nftables", "ip": "iproute2"}

DebianPackage = namedtuple("DebianPackage", ["name", "version", "architecture", "source"])


def run(*command, **options):
    words = [str(word) for word in command]
    try:
        return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True, **options).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"error: {error}")


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")


def copy(source, target, mode=0o644):
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(source, target)
    target.chmod(mode)


def write_archive(directory, out):
    def as_root(entry):
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = "root"
        return entry

    with tarfile.open(out / f"{directory.name}.tar.gz", "w:gz", compresslevel=6) as archive:
        archive.add(directory, directory.name, filter=as_root)


def read_version(built):
    """The version and the commit, which all programs must share."""
    printed = {name: run(built / name, "--version").strip() for name in PROGRAMS}
    found = {re.fullmatch(r"\S+ (\S+)(?: \((.*)\))?", text).groups("unknown") for text in printed.values()}
    if len(found) > 1:
        sys.exit(f"error: the programs are from different builds; build them again: {', '.join(printed.values())}")
    return found.pop()


def stage_programs(built, tree, symbols):
    for name in PROGRAMS:
        program = tree / "bin" / name
        copy(built / name, program, 0o755)
        if IS_LINUX:
            debug = symbols / f"{name}.debug"
            symbols.mkdir(exist_ok=True)
            run("objcopy", "--only-keep-debug", "--compress-debug-sections", program, debug)
            run("objcopy", "--strip-all", "--remove-section=.gnu_debuglink", program)
            run("objcopy", f"--add-gnu-debuglink={debug}", program)
        run(program, "man", tree / "share/man/man1", stderr=subprocess.DEVNULL)
        for shell, path in COMPLETIONS.items():
            # By its bare name, because the script calls the program as it was called here.
            script = run(name, "completions", shell, env={"PATH": str(program.parent)})
            write(tree / "share" / path.format(name), script)


def read_dependency_edges():
    """What each crate depends on. `cargo metadata` would add dependencies that only the features of tests enable."""
    selection = "--workspace" if IS_LINUX else "--package=chronikctl"
    tree = run("cargo", "tree", "--locked", selection, "--edges=normal", "--prefix=depth", "--color=never", cwd=ROOT)

    edges = {}
    ancestors = []
    for depth, name, version in re.findall(r"^(\d+)(\S+) v(\S+)", tree, re.MULTILINE):
        ref = crate_ref(name, version)
        edges.setdefault(ref, set())
        del ancestors[int(depth) :]
        if ancestors:
            edges[ancestors[-1]].add(ref)
        ancestors.append(ref)
    return edges


def find_crates():
    """The programs and the crates that they depend on, without those of only tests and build scripts."""
    target = f"{CPU}-unknown-linux-gnu" if IS_LINUX else f"{CPU}-apple-darwin"
    metadata = json.loads(run("cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", target, cwd=ROOT))
    packages = {crate_ref(package["name"], package["version"]): package for package in metadata["packages"]}
    edges = read_dependency_edges()

    pending = [ref for ref, package in packages.items() if package["name"] in PROGRAMS]
    reached = set()
    while pending:
        if (ref := pending.pop()) not in reached:
            reached.add(ref)
            pending += edges[ref]
    return [packages[ref] | {"depends_on": edges[ref]} for ref in sorted(reached)]


def collect_licences(crates):
    """Each licence text once, after the crates that carry it. Subdirectories hold those of bundled C libraries."""
    users = {}
    for crate in crates:
        directory = Path(crate["manifest_path"]).parent
        files = [file for depth in ("*", "*/*", "*/*/*") for file in sorted(directory.glob(depth))]
        is_licence = re.compile(r"(licen[cs]e|copying|copyright|notice)(?!.*\.rs$)", re.IGNORECASE).match
        texts = [file.read_text("utf-8", "replace").strip() for file in files if file.is_file() and is_licence(file.name)]
        for text in texts or [f"Licensed under {crate['license']}; see {crate['repository']}"]:
            users.setdefault(text, {})[f"{crate['name']} {crate['version']}"] = None
    return "".join(f"{'=' * 80}\n{', '.join(names)}\n{'=' * 80}\n\n{text}\n\n" for text, names in users.items())


def stage_documents(tree, crates):
    documents = tree / "share/doc/chronik"
    for name in ("LICENSE", "CHANGELOG.md"):
        copy(ROOT / name, documents / name)
    write(documents / "THIRD-PARTY-LICENSES", collect_licences(crate for crate in crates if crate["source"]))
    if IS_LINUX:
        for file in (DEPLOY / "chronik.toml", DEPLOY / "systemd/chronik.service"):
            copy(file, tree / "share/chronik" / file.name)
        for name in ("orders.py", "orders_fixed.py"):
            copy(ROOT / "tests/regression/clients/python" / name, tree / "share/chronik/examples" / name)
        # The last one is a link, which `rglob` does not follow.
        for name in ("compose", "prometheus", "grafana", "helm", "helm/chronik/prometheus"):
            for file in (DEPLOY / name).rglob("*.*"):
                copy(file, tree / "share/chronik" / file.relative_to(DEPLOY))


def list_libraries(directory):
    """The paths of the shared libraries that the programs in a directory load, the loader included."""
    listing = run("ldd", *directory.iterdir())
    return sorted({Path(path) for path in re.findall(r"(/\S+) \(0x", listing)})


def find_libraries(tree):
    libraries = list_libraries(tree / "bin")
    if unknown := [str(path) for path in libraries if path.name not in LIBRARIES]:
        sys.exit(f"error: the programs load {', '.join(unknown)}; remove the dependency, or add it to LIBRARIES in {__file__}")
    return libraries


def find_glibc_floor(tree):
    versions = re.findall(r"GLIBC_2\.(\d+)", run("objdump", "--private-headers", *(tree / "bin").iterdir()))
    return f"2.{max(map(int, versions))}"


def write_deb(tree, root, version, libraries, glibc, out):
    for name in ("bin", "share"):
        shutil.copytree(tree / name, root / "usr" / name)
    share = root / "usr/share"
    (share / "zsh/site-functions").rename(share / "zsh/vendor-completions")
    (share / "doc/chronik/LICENSE").rename(share / "doc/chronik/copyright")
    for page in list((share / "man/man1").iterdir()):
        Path(f"{page}.gz").write_bytes(gzip.compress(page.read_bytes(), mtime=0))
        page.unlink()
    (share / "chronik/chronik.service").unlink()
    copy(DEPLOY / "systemd/chronik.service", root / "lib/systemd/system/chronik.service")
    copy(DEPLOY / "chronik.toml", root / "etc/chronik/chronik.toml")
    copy(DEPLOY / "debian/needrestart.conf", root / "etc/needrestart/conf.d/chronik.conf")

    files = sorted(file.relative_to(root) for file in root.rglob("*") if file.is_file())
    control = root / "DEBIAN"
    write(control / "conffiles", "".join(f"/{file}\n" for file in files if file.parts[0] == "etc"))
    write(control / "md5sums", run("md5sum", *(file for file in files if file.parts[0] != "etc"), cwd=root))
    for script in ("postinst", "prerm", "postrm"):
        copy(DEPLOY / "debian" / script, control / script, 0o755)
    packages = ", ".join(sorted({LIBRARIES[path.name] for path in libraries}))
    fields = {
        # For dpkg, only a tilde sorts a release candidate before its release.
        "version": version.replace("-", "~"),
        "architecture": ARCHITECTURE,
        "size": sum((root / file).stat().st_size for file in files) // 1024,
        "libraries": packages.replace("libc6", f"libc6 (>= {glibc})"),
    }
    write(control / "control", (DEPLOY / "debian/control").read_text().format(**fields))
    run("dpkg-deb", "--root-owner-group", "-Zxz", "-z1", "--build", root, out / f"chronik_{version}_{ARCHITECTURE}.deb")


def stage_libraries(root, other_packages):
    """Adds the libraries of an image's programs. Returns the Debian packages from which the image takes files."""
    packages = set(other_packages)
    for library in list_libraries(root / "usr/bin"):
        copy(library, root / library.relative_to("/"), 0o755)
        # By pattern: dpkg knows a file under either /lib or /usr/lib.
        packages.add(run("dpkg-query", "--search", f"*/{CPU}-linux-gnu/{library.name}").split(": ")[0])
    described = []
    for package in sorted(packages):
        name = package.split(":")[0]
        copy(Path("/usr/share/doc", name, "copyright"), root / "usr/share/doc" / name / "copyright")
        # Vulnerability scanners read this directory and os-release.
        write(root / "var/lib/dpkg/status.d" / name, run("dpkg-query", "--status", package))
        fields = run("dpkg-query", "--show", "--showformat=${Version} ${Architecture} ${source:Package}", package)
        described.append(DebianPackage(name, *fields.split()))
    copy("/etc/os-release", root / "etc/os-release")
    return described


def stage_system_files(root):
    """Adds what a base image would provide."""
    # Not the build machine's bundle, which may trust local authorities.
    authorities = sorted(Path("/usr/share/ca-certificates/mozilla").iterdir())
    write(root / "etc/ssl/certs/ca-certificates.crt", "".join(f"{file.read_text().strip()}\n" for file in authorities))
    # Where the OpenSSL of chronik-bench looks.
    (root / "usr/lib/ssl").mkdir(parents=True)
    (root / "usr/lib/ssl/cert.pem").symlink_to("/etc/ssl/certs/ca-certificates.crt")
    write(root / "etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n")
    # chronikctl keeps its contexts and its journal in the home directory, which must not be the data directory.
    write(root / "etc/passwd", "root:x:0:0::/:/sbin/nologin\nchronik:x:10001:10001::/tmp:/sbin/nologin\n")
    write(root / "etc/group", "root:x:0:\nchronik:x:10001:\n")
    (root / "tmp").mkdir()
    (root / "tmp").chmod(0o1777)


def stage_image(tree, context):
    root = context / "rootfs"
    shutil.copytree(tree / "bin", root / "usr/bin")
    shutil.copytree(tree / "share/doc", root / "usr/share/doc")
    (context / "empty").mkdir()
    copy(DEPLOY / "container/Dockerfile", context / "Dockerfile")
    stage_system_files(root)
    return stage_libraries(root, ["ca-certificates"])


def stage_agent_image(tree, context):
    root = context / "rootfs"
    copy(tree / "bin/chronik-chaos", root / "usr/bin/chronik-chaos", 0o755)
    shutil.copytree(tree / "share/doc", root / "usr/share/doc")
    for name, package in AGENT_TOOLS.items():
        tool = shutil.which(name, path="/usr/sbin:/usr/bin:/sbin:/bin")
        if not tool:
            sys.exit(f"error: the image of the chaos agent needs `{name}`; install the package {package}")
        copy(tool, root / "usr/bin" / name, 0o755)
    # nft looks up the names of protocols here.
    write(root / "etc/protocols", "tcp 6 TCP\n")
    (root / "run").mkdir()
    copy(DEPLOY / "container/agent.Dockerfile", context / "Dockerfile")
    return stage_libraries(root, AGENT_TOOLS.values())


def write_image(context, version, commit, file):
    """The image gets the name of its context directory."""
    # Storage of its own leaves the user's images alone. Only Docker's format has a health check.
    buildah = ["buildah", "--root", context.parent / "storage", "--runroot", context.parent / "run", "--storage-driver=vfs"]
    options = ["--format=docker", "--isolation=chroot", "--quiet"]
    arguments = [f"--build-arg=VERSION={version}", f"--build-arg=COMMIT={commit}"]
    run(*buildah, "build", *options, *arguments, f"--tag=docker-archive:{file}:{context.name}:{version}", context)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, help="directory with the programs")
    parser.add_argument("--out", type=Path, required=True, help="directory for the files; earlier ones are replaced")
    parser.add_argument("--only-images", action="store_true", help="write no archives and no Debian package")
    args = parser.parse_args()
    built, out = args.bin.resolve(), args.out.resolve()
    os.umask(0o022)
    version, commit = read_version(built)
    name = f"chronik-{version}-linux-{ARCHITECTURE}" if IS_LINUX else f"chronikctl-{version}-macos-{ARCHITECTURE}"
    out.mkdir(parents=True, exist_ok=True)
    for earlier in [*out.glob("chronik*"), *out.glob("SHA256SUMS")]:
        earlier.unlink()

    with tempfile.TemporaryDirectory(prefix="chronik-dist-") as work:
        work = Path(work)
        tree, symbols = work / name, work / f"{name}-debug"
        crates = find_crates()
        sbom = Sbom(name, version, commit)
        sbom.add_crates(crates, PROGRAMS, ROOT / "Cargo.lock")
        stage_programs(built, tree, symbols)
        stage_documents(tree, crates)
        if not args.only_images:
            if IS_LINUX:
                copy(ROOT / "xtask/archive-readme.md", tree / "README.md")
            write_archive(tree, out)
        if IS_LINUX:
            libraries, glibc = find_libraries(tree), find_glibc_floor(tree)
            print(f"The programs need glibc {glibc} or later.", flush=True)
            if not args.only_images:
                write_archive(symbols, out)
                write_deb(tree, work / "deb", version, libraries, glibc, out)
            sbom.add_image("chronik", PROGRAMS, stage_image(tree, work / "chronik"))
            write_image(work / "chronik", version, commit, out / f"{name}-image.tar")
            sbom.add_image("chronik-chaos-agent", ["chronik-chaos"], stage_agent_image(tree, work / "chronik-chaos-agent"))
            write_image(work / "chronik-chaos-agent", version, commit, out / f"{name}-chaos-agent.tar")
    write(out / f"{name}.cdx.json", sbom.to_json())

    files = sorted(out.glob("chronik*"))
    write(out / "SHA256SUMS", "".join(f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files))
    for file in files:
        print(f"{file.stat().st_size / 1e6:7.1f} MB  {file}")


if __name__ == "__main__":
    main()
