"""The software bill of materials of a release, as CycloneDX JSON. `dist.py` says what the release contains."""

import json
import platform
import re
import sys
import uuid
from datetime import datetime, timezone
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote


class Library(NamedTuple):
    """A C library whose sources are part of a crate, and which is linked into the programs."""

    name: str
    github_owner: str
    licence: str
    # The file in the crate that states the version, and a pattern that finds the version or each of its parts.
    version_file: str
    version_pattern: str = r"#define \w+_VERSION_(?:MAJOR|MINOR|RELEASE|PATCH) +(\d+)"


# Every crate that links native code must be here, so that a new one is not left out unnoticed.
BUNDLED = {
    "libz-sys": [Library("zlib", "madler", "Zlib", "src/zlib/zlib.h", r'#define ZLIB_VERSION "(.+)"')],
    # OpenSSL is loaded from the system.
    "openssl-sys": [],
    "rdkafka-sys": [
        Library("librdkafka", "confluentinc", "BSD-2-Clause", "Cargo.toml", r'name = "rdkafka-sys"\nversion = ".+\+(.+)"'),
        Library("cjson", "DaveGamble", "MIT", "librdkafka/src/cJSON.h"),
        Library("lz4", "lz4", "BSD-2-Clause", "librdkafka/src/lz4.h"),
        Library("nanopb", "nanopb", "Zlib", "librdkafka/src/nanopb/pb.h", r'#define NANOPB_VERSION "nanopb-(.+)"'),
        Library("xxhash", "Cyan4973", "BSD-2-Clause", "librdkafka/src/rdxxhash.h"),
    ],
    # Its C code is maintained in the crate, and has no version of its own.
    "ring": [],
    "tikv-jemalloc-sys": [
        Library("jemalloc", "jemalloc", "BSD-2-Clause", "Cargo.toml", r'name = "tikv-jemalloc-sys"\nversion = ".+\+([\d.]+)'),
    ],
    "zstd-sys": [Library("zstd", "facebook", "BSD-3-Clause OR GPL-2.0-only", "zstd/lib/zstd.h")],
}


def crate_ref(name, version):
    return f"{name}@{version}"


def read_checksums(lock_file):
    """The SHA-256 of each crate's archive in the registry."""
    entries = re.findall(r'name = "(.+)"\nversion = "(.+)"\nsource = ".+"\nchecksum = "(.+)"', lock_file.read_text())
    return {crate_ref(name, version): checksum for name, version, checksum in entries}


class Sbom:
    """Components, each under a reference that is unique in the document, and what each of them depends on."""

    def __init__(self, name, version, commit):
        self._root = name
        self._version = version
        self._components = {}
        self._edges = {}
        self._add(name, "application", "chronik", version)["properties"] = [{"name": "chronik:commit", "value": commit}]

    def _add(self, ref, kind, name, version):
        self._edges.setdefault(ref, set())
        return self._components.setdefault(ref, {"bom-ref": ref, "type": kind, "name": name, "version": version})

    def add_crates(self, crates, programs, lock_file):
        """`crates` are packages of `cargo metadata`, with the references of their dependencies in `depends_on`."""
        checksums = read_checksums(lock_file)
        for crate in crates:
            name = crate["name"]
            ref = crate_ref(name, crate["version"])
            component = self._add(ref, "library", name, crate["version"])
            self._edges[ref].update(crate["depends_on"])

            if name in programs:
                component["type"] = "application"
                self._edges[self._root].add(ref)
            if crate["license"]:
                # Older crates write a slash where SPDX has OR.
                component["licenses"] = [{"expression": re.sub(r" */ *", " OR ", crate["license"])}]
            # Our own crates are not published, so a package URL would name a stranger's crate.
            if crate["source"]:
                component["purl"] = f"pkg:cargo/{name}@{quote(crate['version'])}"
                component["hashes"] = [{"alg": "SHA-256", "content": checksums[ref]}]

            if crate["links"] and name not in BUNDLED:
                sys.exit(f"error: the crate {name} links native code; add its libraries to BUNDLED in {__file__}")
            for library in BUNDLED.get(name, []):
                self._edges[ref].add(self._add_library(library, Path(crate["manifest_path"]).parent))

    def _add_library(self, library, crate_dir):
        file = crate_dir / library.version_file
        text = file.read_text("utf-8", "replace") if file.is_file() else ""
        version = ".".join(re.findall(library.version_pattern, text))
        if not version:
            sys.exit(f"error: the version of {library.name} is not in {file}; correct BUNDLED in {__file__}")

        purl = f"pkg:generic/{library.name}@{version}"
        self._add(purl, "library", library.name, version).update(
            purl=purl,
            licenses=[{"expression": library.licence}],
            externalReferences=[{"type": "vcs", "url": f"https://github.com/{library.github_owner}/{library.name}"}],
        )
        return purl

    def add_image(self, name, programs, packages):
        """`packages` are the Debian packages from which the image takes files."""
        ref = f"image:{name}"
        self._add(ref, "container", name, self._version)
        self._edges[self._root].add(ref)
        self._edges[ref].update(crate_ref(program, self._version) for program in programs)

        system = platform.freedesktop_os_release()
        distro = f"{system['ID']}-{system.get('VERSION_ID', 'unstable')}"
        for package in packages:
            # Debian files its advisories under the source package, which scanners take from `upstream`.
            qualifiers = f"arch={package.architecture}&distro={distro}&upstream={quote(package.source)}"
            purl = f"pkg:deb/{system['ID']}/{quote(package.name)}@{quote(package.version, safe=':')}?{qualifiers}"
            self._add(purl, "library", package.name, package.version).update(
                purl=purl,
                licenses=[{"license": {"name": f"see /usr/share/doc/{package.name}/copyright in the image"}}],
            )
            self._edges[ref].add(purl)

    def to_json(self):
        document = {
            "bomFormat": "CycloneDX",
            "specVersion": "1.6",
            "serialNumber": uuid.uuid4().urn,
            "version": 1,
            "metadata": {
                "timestamp": datetime.now(timezone.utc).isoformat(timespec="seconds"),
                "component": self._components[self._root],
            },
            "components": [component for ref, component in sorted(self._components.items()) if ref != self._root],
            "dependencies": [{"ref": ref, "dependsOn": sorted(targets)} for ref, targets in sorted(self._edges.items())],
        }
        return json.dumps(document, indent=2) + "\n"
