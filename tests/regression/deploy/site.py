"""Checks the documentation: its links, its configurations, the built site, and the commands of its guides."""

import posixpath
import re
import shlex
import shutil
import tomllib
from html.parser import HTMLParser
from urllib.parse import unquote, urlsplit

import common
import pages
from common import ROOT, check, run, step
from pages import DOCS

# The hosts have no init system and no SSH server. `systemd.py` checks the real unit.
STAND_INS = r"""
scp() { cp "${@:1:$#-1}" "$HOMES/$(echo "${!#}" | tr : /)"; }
sudo() { if [ "$1" = -u ]; then runuser -u "$2" -- "${@:3}"; else "$@"; fi; }
systemctl() {
    case "$*" in
    "enable --now chronik" | "start chronik")
        setpriv --reuid chronik --regid chronik --clear-groups \
            chronik-server --config /etc/chronik/chronik.toml >>"$LOG" 2>&1 &
        node=$! ;;
    "stop chronik") kill $node && wait $node ;;
    *) return 1 ;;
    esac
}
"""


def sources():
    return {path.relative_to(DOCS).as_posix(): path.read_text() for path in sorted(DOCS.rglob("*.md"))}


def broken_links(root, links, anchors):
    """`links` and `anchors` are by page, as a path below `root`. Links to other sites are not followed."""
    for page, targets in links.items():
        for target in targets:
            url = urlsplit(target)
            if url.scheme:
                continue
            path = posixpath.normpath(posixpath.join(posixpath.dirname(page), unquote(url.path))) if url.path else page
            if path.startswith(("..", "/")):
                yield f"{page}: {target} leaves the site; name the file in backticks"
            elif not (root / path).exists():
                yield f"{page}: {target} does not exist"
            elif url.fragment and unquote(url.fragment) not in anchors.get(path, ()):
                yield f"{page}: {target} has no such anchor"


def markdown_links(text):
    prose = re.sub(r"`[^`\n]*`", "", pages.FENCE.sub("", text))
    return re.findall(r"\]\(([^)\s]+)\)", prose)


def markdown_anchors(text):
    headings = re.findall(r"^#+ (.*)", pages.FENCE.sub("", text), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def check_sources():
    step("check the links of the Markdown sources")
    texts = sources()
    links = {page: markdown_links(text) for page, text in texts.items()}
    anchors = {page: markdown_anchors(text) for page, text in texts.items()}
    problems = list(broken_links(DOCS, links, anchors))
    problems += [f"{page} is not in SUMMARY.md" for page in texts if page not in ["SUMMARY.md", *links["SUMMARY.md"]]]
    outer = {path.name: path.read_text() for path in ROOT.glob("*.md")}
    anchors = {f"docs/{page}": found for page, found in anchors.items()}
    anchors |= {page: markdown_anchors(text) for page, text in outer.items()}
    problems += broken_links(ROOT, {page: markdown_links(text) for page, text in outer.items()}, anchors)
    check(not problems, "\n".join(problems))


def console_blocks(path):
    return [content for language, content in pages.blocks(path.read_text()) if language == "console"]


def check_front_pages():
    step("compare the commands of README.md with those of docs/README.md, which are executed")
    executed = console_blocks(DOCS / "README.md")
    check(console_blocks(ROOT / "xtask/archive-readme.md") == executed, "xtask/archive-readme.md has other commands than docs/README.md")

    # A clone starts and stops its cluster with xtask. All that is done with the cluster must be the same.
    tour = [command for command in program_commands(executed) if not command.startswith("chronikctl cluster ")]
    check(program_commands(console_blocks(ROOT / "README.md")) == tour, "README.md has other commands than docs/README.md")


def program_commands(blocks):
    return [command for block in blocks for _, command in pages.PROMPT.findall(block) if command.startswith("chronik")]


def is_known_command(programs, command):
    """A program reads its arguments in order, so it refuses an unknown subcommand or flag before it gets to `--help`."""
    program, *arguments = shlex.split(command)
    return common.attempt(programs / program, *arguments, "--help").returncode == 0


def our_names(page):
    """What stands in backticks in the last column of a page's tables."""
    cells = re.findall(r"\|([^|\n]*)\|$", (DOCS / page).read_text(), re.MULTILINE)
    names = re.findall(r"`([^`]+)`", "".join(cells))
    check(names, f"{page} has no table")
    return names


def check_translations(programs):
    step("check our commands, flags and settings in the tables for users of other tools")
    for wrong in ("chronikctl topic lisst", "chronikctl topic list --sorted", "chronik-bench --rates 1"):
        check(not is_known_command(programs, wrong), f"`{wrong}` is accepted")

    settings = re.findall(r"^\| `([^`]+)`", (DOCS / "config.md").read_text(), re.MULTILINE)
    for page in ("from-rpk.md", "from-chronik-stream.md"):
        for name in our_names(page):
            if name.startswith("chronik"):
                check(is_known_command(programs, name), f"{page}: `{name}` has an unknown subcommand or flag")
            else:
                check(name.partition(" = ")[0] in settings, f"{page}: `{name}` is not in config.md")


def check_configurations(programs):
    step("pass every toml block through `config check`; other TOML is marked `toml,ignore`")
    found = [(page, block) for page, text in sources().items() for kind, block in pages.blocks(text) if kind == "toml"]
    check(found, "no toml block was found")
    for page, block in found:
        done = check_configuration(programs, block)
        check(done.returncode == 0, f"{page}:\n{block}{done.stdout}{done.stderr}")
    check(check_configuration(programs, "[node]\nidd = 1\n").returncode != 0, "an unknown key is accepted")


def check_configuration(programs, block):
    """Creates the files that the block names. A fragment gets the certificate and the peer listener that it assumes."""
    directory = common.temp_dir()
    block = block.replace('"/etc/chronik/', f'"{directory}/').replace('"/var/lib/chronik', f'"{directory}/data')
    if list(tomllib.loads(block)) == ["cluster"] and "peers" in block:
        block += '[peer]\nlisten = "0.0.0.0:9192"\n'
    config = tomllib.loads(block)
    (directory / "chronik.toml").write_text(block)
    environment = {}
    listeners = [config.get("kafka", {}), *config.get("listener", {}).values()]
    is_public = '"0.0.0.0:' in block or any("ssl" in listener.get("protocol", "") for listener in listeners)
    if "tls" in config or is_public:
        node = config.get("node", {}).get("id", 1)
        hosts = ",".join({"localhost", "127.0.0.1", *re.findall(r'(?:advertised = "|@)([\w.-]+):\d+"', block)})
        run(programs / "chronikctl", "cert", "create-ca", cwd=directory)
        run(programs / "chronikctl", "cert", "create-node", node, "--hosts", hosts, cwd=directory)
        (directory / "certs/bootstrap-user").write_text("admin:an example password\n")
        if "tls" not in config:
            files = {"CERT": f"node-{node}.crt", "KEY": f"node-{node}.key", "CA": "ca.crt"}
            environment = {f"CHRONIK_TLS_{key}": directory / "certs" / file for key, file in files.items()}
    if config.get("node", {}).get("id") == "ordinal":
        # The name of this machine need not end with a number.
        environment["CHRONIK_NODE_ID"] = 1
    command = [programs / "chronik-server", "--config", "chronik.toml", "config", "check"]
    return common.attempt(*command, cwd=directory, env=environment)


class Html(HTMLParser):
    def __init__(self, text):
        super().__init__()
        self.links, self.anchors = [], set()
        self.feed(text)

    def handle_starttag(self, tag, attributes):
        self.links += [value for name, value in attributes if name in ("href", "src")]
        self.anchors |= {value for name, value in attributes if name == "id"}


def check_site(site):
    step(f"build the site into {site}, and check its links")
    built = common.attempt(common.program("mdbook", "mdbook"), "build", "--dest-dir", site, ROOT)
    # It only warns about a page that it renders wrongly, such as one with `<NAME>` outside of backticks.
    check(built.returncode == 0 and "WARN" not in built.stderr, f"mdbook:\n{built.stderr}")
    # The page for a missing address has links from the root of the web server.
    files = [path for path in site.rglob("*.html") if path.name != "404.html"]
    parsed = {path.relative_to(site).as_posix(): Html(path.read_text()) for path in files}
    links = {page: html.links for page, html in parsed.items()}
    problems = list(broken_links(site, links, {page: html.anchors for page, html in parsed.items()}))
    check(not problems, "\n".join(problems))


def guide_for(count):
    """The deployment guide, changed as its sections on one and five nodes say."""
    text = (DOCS / "deployment.md").read_text()
    if count == 3:
        return text
    sections = re.findall(r"^\[cluster\]\n[^`]*", text, re.MULTILINE)
    by_count = {section.count("@"): section for section in sections}
    text = text.replace(by_count[3], by_count[count])
    text = text.replace("in 1 2 3;", f"in {' '.join(str(node + 1) for node in range(count))};")
    text = text.replace("--expect-nodes 3", f"--expect-nodes {count}").replace("3/3", f"{count}/{count}")
    if count == 1:
        text = re.sub(r",chronik-[23]:\d+", "", text).partition("## 6. Stop a node")[0]
    return text


def follow_deployment(programs, count):
    step(f"follow the deployment guide with {count} node(s)")
    network, homes = common.Network(), common.temp_dir()

    def open_shell(name):
        host, files = network.host(name), common.temp_dir()
        for directory in (homes / name, files / "etc", files / "work", files / "lib"):
            directory.mkdir()
        layers = f"lowerdir=/etc,upperdir={files}/etc,workdir={files}/work"
        run("mount", "-t", "overlay", "overlay", "-o", layers, "/etc", host=host)
        host.mount(network.hosts_file, "/etc/hosts")
        host.mount(programs, "/usr/local/bin")
        host.mount(files / "lib", "/var/lib")
        shell = pages.Shell(host, homes / name)
        shell.run(f"PATH=/usr/local/bin:$PATH HOMES={homes} LOG={shell.process.log}{STAND_INS}")
        return shell

    shells = {"": [open_shell("operator")], "nodes": []}
    for node in range(1, count + 1):
        shell = open_shell(f"chronik-{node}")
        # What the package does.
        shell.run("id chronik || useradd --system --user-group chronik")
        shell.run("mkdir -p /etc/chronik && install -d -o chronik -g chronik /var/lib/chronik")
        shells[f"node{node}"] = [shell]
        shells["nodes"].append(shell)
    pages.follow(guide_for(count), shells)
    for shell in shells["nodes"]:
        shell.run("systemctl stop chronik && rm -r /var/lib/chronik")


def follow_first_pages(programs):
    """Lays the files out as the archive does. `package.py` follows the same pages with the real archive."""
    unpacked = common.temp_dir()
    (unpacked / "bin").symlink_to(programs)
    shutil.copytree(ROOT / "tests/regression/clients/python", unpacked / "share/chronik/examples")
    pages.follow_first_pages(unpacked)


def add_options(parser):
    parser.add_argument(
        "--only",
        choices=["sources", "site", "first-pages"],
        help="sources: needs neither root nor mdbook; site: builds it; first-pages: runs the front page, quick start and cookbook",
    )


def body(args):
    if args.only in (None, "sources"):
        check_sources()
        check_front_pages()
        check_translations(args.bin)
        check_configurations(args.bin)
    if args.only in (None, "site"):
        # The whole check runs as root, whose files would be in the way of the next build.
        check_site(ROOT / "target/site" if args.only else common.temp_dir())
    if args.only in (None, "first-pages"):
        follow_first_pages(args.bin)
    if args.only is None:
        for count in (3, 1, 5):
            follow_deployment(args.bin, count)


if __name__ == "__main__":
    common.main(body, options=add_options)
