"""Checks the GitHub workflows without running them: actionlint, pinned actions, permissions and the commands they call."""

import re

import yaml

import common
from common import ROOT, check, program, run, step

MAY_WRITE = {("release", "draft"), ("publish", "registry")}


def check_actions(files):
    for file in files:
        for action in re.findall(r"uses: (\S+)", file.read_text()):
            check(re.fullmatch(r"\./.+|.+@[0-9a-f]{40}", action), f"{file.name}: pin {action} to a commit")


def check_jobs(name, workflow):
    check(workflow.get("permissions") == {"contents": "read"}, f"{name} needs `permissions: contents: read`")
    for job_name, job in workflow["jobs"].items():
        where = f"{name}, job {job_name}"
        writes = "write" in str(job.get("permissions"))
        check(not writes or (name, job_name) in MAY_WRITE, f"{where} may write")
        check("uses" in job or "timeout-minutes" in job, f"{where} has no time limit")
        if "self-hosted" in job.get("runs-on", ""):
            # YAML 1.1 reads the key `on` as true.
            check(set(workflow[True]) <= {"schedule", "workflow_dispatch"}, f"{where} runs pull requests on our machine")
        for action in job.get("steps", []):
            if action.get("uses", "").startswith("actions/checkout@"):
                check(not writes, f"{where} has both the sources and a token that may write")
                check(action.get("with", {}).get("persist-credentials") is False, f"{where} stores its token")


def check_commands(text):
    variants = re.search(r"enum Command \{(.*?)\n\}", (ROOT / "xtask/src/main.rs").read_text(), re.DOTALL)[1]
    commands = {name.lower() for name in re.findall(r"^    (\w+)", variants, re.MULTILINE)}
    unknown = set(re.findall(r"run: cargo xtask (\S+)", text)) - commands
    check(not unknown, f"xtask has no command {unknown}")


def list_steps(tier):
    """Returns the steps of a tier without the builds, which run whenever a step needs them."""
    source = (ROOT / "xtask/src/regress/steps.rs").read_text()
    table = re.search(r"const STEPS.*?\n\];", source, re.DOTALL)[0]

    steps = set()
    for row in table.split("Step::")[1:]:
        named = re.search(r"in_tiers\(&\[(.*?)\]", row)
        tiers = named[1].lower().split(", ") if named else ["nightly"]
        if tier in tiers:
            steps.add(re.search(r'"(.*?)"', row)[1])
    return steps - {"build", "build-chaos"}


def check_tier(tier, files):
    selected = set()
    for file in files:
        text = file.read_text()
        if f"--tier {tier} --only" in text:
            for names in re.findall(r'(?:only: "?|--only )([a-z][\w,-]*)', text):
                selected.update(names.split(","))

    steps = list_steps(tier)
    check(steps <= selected, f"add to the matrix of {tier}.yml: {', '.join(sorted(steps - selected))}")
    check(selected <= steps, f"the {tier} tier has no step {', '.join(sorted(selected - steps))}")


def check_all(_args):
    files = sorted(ROOT.glob(".github/workflows/*.yml"))
    run(program("actionlint", "actionlint"), "-shellcheck", program("shellcheck"), *files, cwd=ROOT)
    step(f"actionlint and shellcheck accept {', '.join(file.stem for file in files)}")
    check_actions(ROOT.glob(".github/**/*.yml"))
    for file in files:
        check_jobs(file.stem, yaml.safe_load(file.read_text()))
    step("actions are pinned, jobs have time limits, and only the jobs that draft and publish a release may write")
    text = "".join(file.read_text() for file in files)
    check_commands(text)
    check_tier("nightly", files)
    check_tier("weekly", files)
    step("every xtask command exists, and every step of the nightly and weekly tiers is in a workflow")


if __name__ == "__main__":
    common.main(check_all)
