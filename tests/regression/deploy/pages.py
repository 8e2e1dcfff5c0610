"""Reads the Markdown pages of `docs/`, and types their `console` blocks into real shells.

The notation is that of the runbooks: `$` is the operator's machine and `node2$` the host of node 2, `# exit 10` gives an
exit code other than success, and `..` in the output matches anything. In addition, `nodes$` is every node's host, and a
`toml` block that begins with `# NAME.toml` is saved under that name. Unlike in a runbook, no command is retried.
The dashboard and a command with `--tui` get a terminal.
"""

import re
import shlex
import textwrap

import common
from common import check

DOCS = common.ROOT / "docs"
FENCE = re.compile(r"^ *```([^\n]*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
PROMPT = re.compile(r"^(|nodes|node\d+)\$ ((?:.*\\\n)*.*)\n", re.MULTILINE)
FIRST_PAGES = ["README.md", "quick-start.md", "cookbook.md"]
# chronik-bench ends with this code after a complete run on a machine that was too busy for a valid measurement.
INVALID_MEASUREMENT = 6


def blocks(text):
    """The language and the content of each code block."""
    return [(language, textwrap.dedent(content)) for language, content in FENCE.findall(text)]


class Shell:
    """One bash on a host, so that variables and the directory last. Its PID namespace ends all that it has started."""

    def __init__(self, host, directory):
        self.files = common.temp_dir()
        isolate = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]
        environment = ["env", "-i", f"--chdir={directory}", f"HOME={common.temp_dir()}", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"]
        self.process = common.Process(f"the shell of {host.name}", *isolate, *environment, "bash", "-o", "pipefail", host=host)

    def run(self, command, code=0):
        """Requires the exit code, and returns standard output and error together."""
        output, status = self.files / "output", self.files / "status"
        output.unlink(missing_ok=True)
        status.write_text("")
        self.process.popen.stdin.write(f"{{ {command}\n}} </dev/null >{output} 2>&1; echo $? >{status}\n".encode())
        self.process.popen.stdin.flush()
        found = int(common.wait_for(f"`{command}`", lambda: self.process.check_running() or status.read_text()))
        _check_exit(command, found, code, output.read_text())
        return output.read_text()

    def run_in_terminal(self, command, code=0):
        """Like `run`, but returns the last screen. It quits the dashboard once that shows the cluster's nodes."""
        files = common.temp_dir()
        status = files / "status"
        status.write_text("")
        tmux = f"tmux -u -S {files}/socket"
        # `cat` keeps the terminal open after the command, so that its screen can be read.
        script = shlex.quote(f"{command}\necho $? >{status}; cat")
        self.run(f"{tmux} new-session -d -x 120 -y 40 sh -c {script}")

        if command.startswith("chronikctl tui"):
            common.wait_for("the dashboard", lambda: status.read_text() or "nodes 3/3" in self.run(f"{tmux} capture-pane -p"))
            self.run(f"{tmux} send-keys q")
        found = int(common.wait_for(f"`{command}`", status.read_text))

        screen = self.run(f"{tmux} capture-pane -p -J && {tmux} kill-server")
        _check_exit(command, found, code, screen)
        return screen


def _check_exit(command, found, expected, output):
    if command.startswith("chronik-bench ") and found == INVALID_MEASUREMENT:
        common.step("  the benchmark ran, but calls its measurement invalid")
        return
    check(found == expected, f"`{command}` exited with {found} instead of {expected}\n{output}")


def _is_shown(shown, output):
    """Whether each shown line is part of its own line of the output, in order, ignoring the width of white space."""
    lines = (" ".join(line.split()) for line in output.splitlines())
    expected = [" ".join(line.split()) for line in shown.splitlines() if line.strip() not in ("", "..")]
    patterns = [".*".join(re.escape(piece.strip()) for piece in line.split("..")) for line in expected]
    return all(any(re.search(pattern, line) for line in lines) for pattern in patterns)


def follow(text, shells):
    """Executes a page. `shells` maps each prompt, without its `$`, to a list of shells."""
    count = 0
    for language, content in blocks(text):
        if language == "toml" and (name := re.match(r"# (\S+\.toml)\n", content)):
            shells[""][0].run(f"cat >{name[1]} <<'END'\n{content}END")
        if language != "console":
            continue
        before, *parts = PROMPT.split(content)
        check(not before, f"a console block does not begin with a prompt: {before}")
        for prompt, command, shown in zip(parts[::3], parts[1::3], parts[2::3]):
            code = re.search(r"# exit (\d+)$", command)
            for shell in shells[prompt]:
                needs_terminal = command.startswith("chronikctl tui") or "--tui" in command
                run = shell.run_in_terminal if needs_terminal else shell.run
                output = run(command, int(code[1]) if code else 0)
                check(_is_shown(shown, output), f"`{command}` printed\n{output}but the page shows\n{shown}")
            count += 1
    check(count, "the page has no commands")
    common.step(f"  {count} commands did what the page shows")


def follow_first_pages(unpacked):
    """Executes each of the first pages in the directory of an unpacked archive, with nothing else of ours on the path."""
    for page in FIRST_PAGES:
        common.step(f"follow docs/{page}")
        shell = Shell(common.Host("laptop", "127.0.0.1"), unpacked)
        shell.run("command -v chronikctl chronik-server", code=1)
        follow((DOCS / page).read_text(), {"": [shell]})
        shell.process.kill()
