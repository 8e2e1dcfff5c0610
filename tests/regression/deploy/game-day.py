"""Follows docs/game-day.md on three hosts behind sshd whose broker ids are 0, 1 and 7, or runs the soak against them."""

import contextlib
import json
import re
from pathlib import Path

import common
from common import check, run, step
from hosts import Hosts

IDS = (0, 1, 7)
LIVENESS, USAGE, REFUSED, INCONCLUSIVE = 1, 2, 3, 4
# The seconds for which the built-in game day lets a partition pause.
PAUSE_MAX = 45

SCENARIO = """name = "{name}"
duration = "10s"
cluster.partitions = 2
workload.rate = 20
expect = {{ recover_max = "5m", elect_max = "{elect_max}", acked_min = 1 }}
{steps}
"""
NO_EFFECT = 'step = [{ at = "1s", fault = "loss", target = "isolate(n0)", for = "2s", with = { percent = 0.0 } }]'
TRANSACTIONS = """workload.transactions = {}
step = [{ at = "5s", fault = "kill", target = "transaction_coordinator", for = "1s" }]"""
OUTAGE = """step = [
  { at = "1s", fault = "kill", target = "n0", for = "5m" },
  { at = "2s", fault = "kill", target = "n7", for = "3s" },
]"""
LONG_KILL = 'step = [{ at = "1s", fault = "kill", target = "n1", for = "10m" }]'
ISOLATION = 'step = [{ at = "1s", fault = "partition", target = "isolate(n1)" }]'
HEAVY_LOSS = 'step = [{ at = "1s", fault = "loss", target = "isolate(leader(0))", with = { percent = 99.99 } }]'
# It ends before Kafka would drop a follower from the ISR.
HARMLESS = 'step = [{ id = "harmless", at = "1s", fault = "storm", target = "n7", for = "25s", with = { count = 1 } }]'
NO_PEERS = """table inet peers {
    chain in { type filter hook input priority 0; tcp sport 9192 drop; tcp dport 9192 drop; }
}
"""


def chaos(hosts, code, text, *arguments, timeout=1800):
    """Requires this exit code and this text, and that the cluster keeps nothing of the run."""
    upload = ["--upload"] if hosts.broker == "kafka" else []
    done = hosts.chaos(*arguments, "--target=staging.toml", *upload, timeout=timeout)
    printed = done.stderr + done.stdout
    print(printed, flush=True)
    check(done.returncode == code and text in printed, f"expected exit code {code} and `{text}`, got {done.returncode}")

    topics = run("kcat", "-b", hosts.bootstrap, "-L", "-m", "60", host=hosts.operator)
    check("chaos" not in topics, f"a topic is left:\n{topics}")


def write_scenario(hosts, name, steps, elect_max="3m"):
    (hosts.dir / f"{name}.toml").write_text(SCENARIO.format(name=name, steps=steps, elect_max=elect_max))
    return f"{name}.toml"


def check_refusals(hosts):
    step("nothing happens without consent, beyond the tolerance, or with a node down")
    pids = {id: hosts.pid(id) for id in (0, 1)}
    chaos(hosts, 0, "tolerates the loss of any 1 of 3", "doctor")
    chaos(hosts, 0, "Plan for game-day", "run", "game-day", "--dry-run")
    chaos(hosts, USAGE, "needs your consent", "run", "game-day")
    chaos(hosts, REFUSED, "orders", "run", "majority-lost", "--yes")

    hosts.stop(7)
    chaos(hosts, REFUSED, "node 7 is down", "run", "game-day", "--yes", "--allow-outage")
    check(all(hosts.pid(id) == pid for id, pid in pids.items()), "a refused run has restarted a broker")
    hosts.start(7)
    hosts.wait_healthy()


def extract_timeline(page):
    """The report's chart as an SVG file of its own, in the light theme and without CSS variables, which many viewers lack."""
    style = re.search(r"<style>(.*?)</style>", page, re.DOTALL)[1]
    rules = "\n".join(line for line in style.splitlines() if re.search(r"^text|^\.leader|fill:|stroke:|opacity:", line))
    rules = re.sub(r"var\((.*?)\)", lambda variable: re.search(rf"{variable[1]}: (#\w+)", style)[1], rules)

    attributes, chart = re.search(r"Timeline</h2>.*?<svg (.*?)>(.*?)</svg>", page, re.DOTALL).groups()
    paper = "<rect class='paper' width='100%' height='100%'/>"
    return f"<svg xmlns='http://www.w3.org/2000/svg' {attributes}><style>\n{rules}\n</style>{paper}{chart}</svg>\n"


def check_runs(hosts, picture):
    step("the game day of the guide")
    pids = {id: hosts.pid(id) for id in IDS}
    chaos(hosts, 0, f"checked against {hosts.broker.title()}'s contract", "run", "game-day", "--yes", "--seed=7")
    check(all(hosts.pid(id) != pid for id, pid in pids.items()), "the rolling restart has left out a broker")
    run_dir = hosts.dir / ".chronik/chaos/game-day-7"
    result = json.loads((run_dir / "result.json").read_text())
    check(result["election_ms"] <= result["gap_ms"], "the election includes the time that the agent took")
    if picture:
        picture.write_text(extract_timeline((run_dir / "report.html").read_text()))

    step("a fault without an effect does not pass")
    chaos(hosts, INCONCLUSIVE, "no proven effect", "run", write_scenario(hosts, "no-effect", NO_EFFECT), "--yes")

    step("transactions")
    chaos(hosts, 0, "PASS", "run", write_scenario(hosts, "exactly-once", TRANSACTIONS), "--yes")
    check("chaos" not in hosts.ctl("group", "list"), "the consumer group is left")

    step("an outage that the user has allowed")
    chaos(hosts, 0, "WILL STOP", "run", write_scenario(hosts, "outage", OUTAGE), "--yes", "--allow-outage")


def check_second_failure(hosts):
    step("a node that loses its peers during a fault aborts the run, although it still answers clients")
    scenario = write_scenario(hosts, "long-kill", LONG_KILL)
    tool = hosts.start_chaos("run", scenario, "--duration=10m", "--yes", "--target=staging.toml")
    common.wait_for("the fault", lambda: hosts.pid(1) is None, interval=1)
    run("nft", "--file", "-", input=NO_PEERS, host=hosts.nodes[0])
    common.wait_for("the abort", lambda: "no contact with the metadata quorum, although" in tool.log.read_text())

    hosts.nodes[0].shell("nft delete table inet peers")
    await_verdict(tool, "INCONCLUSIVE")
    check(tool.popen.returncode == INCONCLUSIVE, f"the run exited with {tool.popen.returncode}")


@contextlib.contextmanager
def application(hosts):
    """Runs an independent producer on `orders`, and requires that it pauses no longer than the game day's plan allows."""
    python = common.python_with("timed-producer", "confluent-kafka==2.16.1")
    script = Path(__file__).with_name("timed_producer.py")
    producer = common.Process("the application", python, script, hosts.bootstrap, host=hosts.operator)
    yield
    producer.popen.stdin.close()
    producer.wait()
    pause = float(producer.tail(1))
    step(f"the application's longest pause: {pause} s")
    check(pause <= PAUSE_MAX, f"the plan allowed only {PAUSE_MAX} s")


def check_way_back(hosts):
    step("a broker that could not be started again is not killed")
    machine = hosts.nodes[1]
    drop_in = f"/etc/systemd/system/{hosts.broker}.service.d/broken.conf"
    machine.write(drop_in, "[Service]\nExecStart=\nExecStart=/opt/removed/broker\n")
    machine.shell("systemctl daemon-reload")
    chaos(hosts, REFUSED, "/opt/removed/broker does not exist", "run", write_scenario(hosts, "kill", LONG_KILL), "--yes")
    machine.shell(f"rm {drop_in}; systemctl daemon-reload")


def check_isolation(hosts):
    step("an isolation that cannot include the controller needs --allow-outage")
    scenario = write_scenario(hosts, "isolation", ISOLATION, f"{PAUSE_MAX}s")
    hosts.nodes[1].shell("grep -v controller /mnt/hosts > /etc/hosts")
    chaos(hosts, REFUSED, "node 1 cannot be cut off from its controllers", "run", scenario, "--yes")
    chaos(hosts, 0, "WILL STOP", "run", scenario, "--dry-run", "--allow-outage")
    hosts.nodes[1].shell("cp /mnt/hosts /etc/hosts")

    step("so does a long one, because librdkafka stays with a fenced broker that still answers")
    chaos(hosts, REFUSED, "keeps telling its clients", "run", scenario, "--duration=1m", "--yes")

    step("the controller fences an isolated broker, and no other")
    with application(hosts):
        tool = hosts.start_chaos("run", scenario, "--duration=25s", "--yes", "--target=staging.toml", "--upload")

        def is_fenced():
            tool.check_running()
            metadata = json.loads(run("kcat", "-b", "node-0:9092", "-L", "-J", "-m", "60", host=hosts.operator))
            return {broker["id"] for broker in metadata["brokers"]} == {0, 7}

        common.wait_for("broker 1 to be fenced", is_fenced, timeout=900, interval=2)
        await_verdict(tool, "PASS")


def check_watch(hosts):
    step("a partition of the user that commits nothing ends the fault, although Metadata shows it as healthy")
    scenario = write_scenario(hosts, "watch", HARMLESS, "8s")
    with application(hosts):
        tool = hosts.start_chaos("run", scenario, "--duration=30s", "--yes", "--target=staging.toml")
        common.wait_for("the fault", lambda: "harmless storm" in tool.log.read_text())
        run("nft", "--file", "-", input=NO_PEERS.replace("9192", "9094"), host=hosts.nodes[0])
        common.wait_for("the heal", lambda: "harmless has" in tool.log.read_text())
        hosts.nodes[0].shell("nft delete table inet peers")
        await_verdict(tool, "LIVENESS")
    check(re.search("aborting and healing: .*partition orders/", tool.log.read_text()), "the abort does not name the user's topic")


def check_stale_leader(hosts):
    step("a replaced leader that still takes requests ends the fault")
    # The plan expects no outage from packet loss. Kafka replaces the leader after nine seconds, well within the limit.
    scenario = write_scenario(hosts, "stale-leader", HEAVY_LOSS, "20s")
    chaos(hosts, LIVENESS, "unavailable for more than 20s", "run", scenario, "--duration=1m", "--yes")


def await_verdict(tool, verdict):
    common.wait_for("the end of the run", lambda: tool.popen.poll() is not None, timeout=900)
    print(tool.log.read_text(), flush=True)
    check(re.search(f"^{verdict} ", tool.log.read_text(), re.MULTILINE), f"the verdict is not {verdict}")


def check_dedicated_controller(hosts):
    check_isolation(hosts)
    check_watch(hosts)
    check_stale_leader(hosts)
    step("the game day of the guide, beside an application")
    with application(hosts):
        chaos(hosts, 0, "all topics: the longest pause was", "run", "game-day", "--yes", "--seed=7")


def check_soak(hosts, minutes):
    step(f"{minutes} minutes of the soak")
    steady_pid = hosts.pid(0)
    arguments = ["run", "soak", f"--duration={minutes}m", "--yes"]
    chaos(hosts, 0, "not checked: the nodes' logs", *arguments, timeout=minutes * 60 + 1800)

    figures = json.loads((hosts.dir / ".chronik/chaos/figures.json").read_text())
    check(figures["restarts"] > 0 and figures["memory_peak_mib"] > 0 and figures["records_reread"] > 0, str(figures))
    check(hosts.pid(0) == steady_pid, "the soak has restarted the node that it watches for leaks")


def add_options(parser):
    parser.add_argument("--broker", choices=["chronik", "kafka"], default="chronik")
    parser.add_argument("--controller", action="store_true", help="run only the cases for Kafka with a dedicated controller")
    parser.add_argument("--soak", type=int, metavar="MINUTES", help="run only the soak; its first restart is in minute 3")
    parser.add_argument("--picture", type=Path, metavar="FILE", help="write the chart of the report, as in docs/game-day.svg")


def check_game_day(args):
    hosts = Hosts(args.bin, "kafka" if args.controller else args.broker, ids=IDS, controller=args.controller)
    run("chronikctl", "context", "add", "staging", "-b", hosts.bootstrap, host=hosts.operator)
    (hosts.dir / "staging.toml").write_text(f'context = "staging"\nssh = {{ unit = "{hosts.broker}", sudo = true }}\n')

    if args.soak:
        check_soak(hosts, args.soak)
    elif args.controller:
        check_dedicated_controller(hosts)
        check_way_back(hosts)
    else:
        check_refusals(hosts)
        check_runs(hosts, args.picture)
        if args.broker == "chronik":
            check_second_failure(hosts)

    hosts.wait_healthy()
    common.wait_for("the hosts to be as they were", lambda: not hosts.leftovers(), interval=1)


common.main(check_game_day, options=add_options)
