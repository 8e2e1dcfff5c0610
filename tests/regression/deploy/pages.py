"""Reads the Markdown pages of `docs/`, and types their `console` blocks into real shells.

The notation is that of the runbooks: `$` is the operator's machine and `node2$` the host of node 2, `# exit 10` gives an
exit code other than success, and `..` in the output matches anything. In addition, `nodes$` is every node's host, and a
`toml` block that begins with `# NAME.toml` is saved under that name. Unlike in a runbook, no command is retried.
"""

import re
import textwrap

import common
from common import check

DOCS = common.ROOT / "docs"
FENCE = re.compile(r"^ *```([^\n]*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
PROMPT = re.compile(r"^(|nodes|node\d+)\$ ((?:.*\\\n)*.*)\n", re.MULTILINE)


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
        check(found == code, f"`{command}` exited with {found} instead of {code}\n{output.read_text()}")
        return output.read_text()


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
                output = shell.run(command, int(code[1]) if code else 0)
                check(_is_shown(shown, output), f"`{command}` printed\n{output}but the page shows\n{shown}")
            count += 1
    check(count, "the page has no commands")
    common.step(f"  {count} commands did what the page shows")


def follow_quick_start(unpacked):
    """Executes the quick start in the directory of an unpacked archive, with nothing else of ours on the path."""
    common.step("follow the quick start")
    shell = Shell(common.Host("laptop", "127.0.0.1"), unpacked)
    shell.run("command -v chronikctl chronik-server", code=1)
    follow((DOCS / "quick-start.md").read_text(), {"": [shell]})
    shell.process.kill()
