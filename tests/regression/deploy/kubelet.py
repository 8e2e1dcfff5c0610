"""Runs the Helm chart and the images of `cargo xtask dist` on a real kubelet, under chronik-chaos and through the runbooks."""

import json
import re
import time

import common
import faults
import pages
from common import attempt, check, program, step, temp_dir, wait_for
from helm import CHART, INSECURE, helm, kcat_options
from kubelet_node import TIMEOUT, KubeletCluster, has_condition
from machine import find_one

GUIDE = (pages.DOCS / "kubernetes.md").read_text()
# As in the guide.
NAMESPACE = "kafka"
SMALL = [
    "image.repository=chronik",
    "spread.hosts=preferred",
    "minReadySeconds=1",
    "storage.size=1Gi",
    "resources.requests.cpu=100m",
    "resources.requests.memory=256Mi",
    "config.wal.segment_size=8MiB",
]
# Three for the install, and three that the runbooks replace.
VOLUMES = 6
HEAL = "chronik-chaos heal --target staging.toml --yes"
WATCH = """name = "watch"
duration = "{seconds}s"
cluster.partitions = 3
workload.rate = 15
expect = {{ acked_min = 1, recover_max = "5m", final_max = "2m" }}
"""


def read_guide(heading):
    """The code blocks of the guide from a heading on."""
    return [content for _, content in pages.blocks(GUIDE.partition(f"## {heading}\n")[2])]


class Operator:
    """A host that reaches the pods. It has our programs, kubectl and helm."""

    def __init__(self, cluster, programs):
        self.cluster = cluster
        self.bootstrap = ",".join(f"chronik-{id}.chronik-headless.{NAMESPACE}.svc.cluster.local:9092" for id in range(3))
        self.kcat = []
        self.dir = temp_dir()
        self.host = cluster.network.host("operator", listed=False)

        tools = temp_dir()
        for tool in (helm(), program("kubectl", "kubernetes-client")):
            (tools / tool.name).symlink_to(tool)
        (self.dir / "kubeconfig").write_text(cluster.kubeconfig.read_text())
        variables = [f"PATH={tools}:{programs}:{common.SYSTEM_PATH}", f"HOME={self.dir}", f"KUBECONFIG={self.dir}/kubeconfig"]
        self.host.enter += ["env", "-i", f"--chdir={self.dir}", *variables]
        self.run(f"kubectl config set-context --current --namespace {NAMESPACE}")

    def run(self, script, code=0):
        """Requires the exit code, and returns standard output and error together, like a shell of `pages`."""
        done = attempt("bash", "-e", "-o", "pipefail", "-c", f"exec 2>&1; {script}", host=self.host, timeout=TIMEOUT)
        check(done.returncode == code, f"`{script}` exited with {done.returncode} instead of {code}\n{done.stdout}")
        return done.stdout

    def pod(self, id):
        return self.cluster.request(f"/api/v1/namespaces/{NAMESPACE}/pods/chronik-{id}")

    def list_agent_pods(self):
        return self.cluster.request("/api/v1/namespaces/chaos/pods")["items"]

    def wait_budget(self, disruptions):
        path = f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/chronik"

        def is_reached():
            return self.cluster.request(path)["status"]["disruptionsAllowed"] == disruptions

        wait_for(f"a budget of {disruptions} pods", is_reached, TIMEOUT, interval=1)

    def wait_healthy(self):
        self.wait_budget(1)
        self.run("chronikctl -c staging wait healthy --within 5m")

    def start_run(self, scenario):
        command = ["chronik-chaos", "run", scenario, "--target=staging.toml", "--yes", f"--out={scenario.stem}"]
        self.run(f"rm -rf {scenario.stem}")
        return common.Process(f"chronik-chaos run {scenario.stem}", *command, host=self.host)

    def expect_pass(self, tool):
        wait_for(f"{tool.name} to end", lambda: tool.popen.poll() is not None, 2 * TIMEOUT)
        tool.wait()
        check("Chronik's contract" in tool.log.read_text(), "the run did not recognise Chronik")
        check(not self.list_agent_pods(), "the run has left an agent's pod")
        self.wait_healthy()

    def print_pods(self, failure, *_):
        if failure:
            script = "kubectl get pods -A -o wide; kubectl events -A | tail; kubectl logs --prefix -l app.kubernetes.io/name=chronik"
            print(attempt("sh", "-c", script, host=self.host).stdout)


def prepare_security(operator):
    """Follows the guide. Returns the arguments for helm, and those for `chronikctl context add`."""
    commands, values = read_guide("Install a secured cluster")[:2]
    operator.run(commands)
    password = (operator.dir / "private/admin.password").read_text().strip()
    # In place of the prompt for the password in `kubectl exec -it`.
    login = {"CHRONIKCTL_SASL_USER": "admin", "CHRONIKCTL_PASSWORD_FROM": "env:PASSWORD", "PASSWORD": password}
    variables = [{"name": name, "value": value} for name, value in login.items()]
    (operator.dir / "values.yaml").write_text(f"{values}extraEnv: {json.dumps(variables)}\n")

    sasl = ["sasl.mechanism=SCRAM-SHA-512", "sasl.username=admin", f"sasl.password={password}"]
    operator.kcat = kcat_options("sasl_ssl", "certs/ca.crt", *sasl)
    return "--values values.yaml", "--tls-ca certs/ca.crt --sasl-user admin --password-from file:private/admin.password"


def install(operator, is_secured):
    if is_secured:
        values, login = prepare_security(operator)
    else:
        operator.run(f"kubectl create namespace {NAMESPACE}")
        values = f"--set {INSECURE}"
        login = ""
    operator.run(f"kubectl label namespace {NAMESPACE} pod-security.kubernetes.io/enforce=restricted")
    operator.run(f"helm install chronik {CHART} {values} --set {','.join(SMALL)}; kubectl rollout status statefulset/chronik")
    operator.run(f"chronikctl context add staging -b {operator.bootstrap} {login}")
    operator.run("chronikctl -c staging topic create orders --partitions 3 --yes")
    operator.wait_healthy()

    commands, inventory = read_guide("Game days")[:2]
    operator.run(commands)
    version = operator.run("chronik-chaos --version").split()[1]
    for shown, ours in {'"eu"': '"test"', "REGISTRY/": "", "VERSION": version}.items():
        inventory = inventory.replace(shown, ours)
    (operator.dir / "staging.toml").write_text(inventory)


def check_doctor(operator):
    printed = operator.run("chronik-chaos doctor --target staging.toml")
    step(printed)
    check(set(re.findall(r"  no  +(\w+)", printed)) == {"slow_disk"}, "doctor does not allow all other faults")

    plan = operator.run("chronik-chaos run rolling-restart --target staging.toml --dry-run")
    check("restart n0" in plan, f"a built-in scenario does not use the chart's node ids:\n{plan}")

    operator.run("""sed 's/"chaos"/"kafka"/' staging.toml > restricted.toml""")
    operator.run("sed 's/chronik-{id}/chronik-0/' staging.toml > wrong-pod.toml")
    for inventory, advice in {"restricted": "allow privileged pods", "wrong-pod": "does not belong to the pod"}.items():
        printed = operator.run(f"chronik-chaos doctor --target {inventory}.toml", code=3)
        check(advice in printed, f"doctor does not say `{advice}`:\n{printed}")
    check(not operator.list_agent_pods(), "doctor has left an agent's pod")


def check_fault(operator, name):
    before = operator.pod(0)
    operator.expect_pass(operator.start_run(faults.write_scenario(operator, name, 0, 12)))
    after = operator.pod(0)

    proof = json.loads(find_one(operator.dir / name, "*/schedule.jsonl").read_text())["proof"]
    step(f"  {proof}")
    if name == "restart":
        check(before["metadata"]["uid"] != after["metadata"]["uid"], "the pod was not replaced")
    else:
        check(re.search(faults.CASES[name].proof, proof), "the proof is not that of this fault")
    if name == "kill":
        ended = after["status"]["containerStatuses"][0]["lastState"]
        check(ended.get("terminated", {}).get("exitCode") == 137, f"the kubelet saw no SIGKILL: {ended}")


def cut_off(operator, id):
    """Starts a run that isolates a node for an hour, and returns it once Kubernetes has noticed."""
    tool = operator.start_run(faults.write_scenario(operator, "partition", id, 3600))

    def is_unready():
        tool.check_running()
        return not has_condition(operator.pod(id), "Ready")

    wait_for(f"node {id} to be unready", is_unready, TIMEOUT, interval=1)
    return tool


def check_budget(operator):
    """While a node is cut off, no other pod can be evicted. Then the tool dies, and the fault must end by itself."""
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "chronik-2"}})
    evict = f"echo '{eviction}' | kubectl create -f - --raw /api/v1/namespaces/{NAMESPACE}/pods/chronik-2/eviction"
    operator.run(f"{evict}?dryRun=All")

    tool = cut_off(operator, 1)
    operator.wait_budget(0)
    refusal = operator.run(evict, code=1)
    check("disruption budget" in refusal, refusal)
    step(f"  {refusal.strip()}")

    tool.kill()
    operator.wait_healthy()
    deadlines = [pod["spec"]["activeDeadlineSeconds"] for pod in operator.list_agent_pods()]
    check(deadlines and all(3600 < seconds < 3 * 3600 for seconds in deadlines), f"the agents' deadlines are {deadlines}")
    operator.run("kubectl wait pods --all --namespace chaos --for=jsonpath={.status.phase}=Succeeded --timeout=5m")
    operator.run(HEAL)
    check(not operator.list_agent_pods(), "heal has left an agent's pod")


def check_deleted_agent(operator):
    """The firewall rules are in the broker's pod, but must go with the agent's."""
    tool = cut_off(operator, 1)
    operator.run("kubectl delete pods --all --namespace chaos")
    operator.wait_healthy()

    wait_for("the run to end", lambda: tool.popen.poll() is not None, TIMEOUT)
    check(tool.popen.returncode != 0 and "aborted" in tool.log.read_text(), "the run did not abort")
    printed = operator.run(HEAL)
    check("nothing was left behind" in printed, printed)


def check_missing_pod(operator):
    """`heal` cleans up after a killed run, although the pod of its victim no longer exists."""
    cut_off(operator, 2).kill()
    operator.run("kubectl scale statefulset/chronik --replicas=2; kubectl wait --for=delete pod/chronik-2 --timeout=5m")
    operator.run(HEAL)
    check(not operator.list_agent_pods(), "heal has left an agent's pod")

    operator.run("kubectl scale statefulset/chronik --replicas=3")
    operator.wait_healthy()


def check_update(operator):
    """The StatefulSet's controller replaces every pod while a run without faults checks the records."""
    # A run has a fixed duration, which must cover the update however busy this machine is.
    begun = time.monotonic()
    operator.run("kubectl delete pod chronik-2; kubectl rollout status statefulset/chronik")
    operator.wait_healthy()
    seconds = 30 + 6 * round(time.monotonic() - begun)
    scenario = operator.dir / "watch.toml"
    scenario.write_text(WATCH.format(seconds=seconds))

    def has_records():
        tool.check_running()
        consume = ["kcat", "-b", operator.bootstrap, *operator.kcat, "-C", "-t", "chaos", "-c", "1", "-e", "-f", "%o"]
        return attempt(*consume, "-X", "allow.auto.create.topics=false", host=operator.host).stdout

    before = {operator.pod(id)["status"]["podIP"] for id in range(3)}
    tool = operator.start_run(scenario)
    wait_for("the run to write", has_records, TIMEOUT, interval=1)
    begun = time.monotonic()
    operator.run(f"helm upgrade chronik {CHART} --reuse-values --set bootstrap.enabled=false")
    operator.run("kubectl rollout status statefulset/chronik")
    tool.check_running()
    step(f"  the update took {time.monotonic() - begun:.0f} s of the run's {seconds} s")

    check(not before & {operator.pod(id)["status"]["podIP"] for id in range(3)}, "a pod was not replaced")
    operator.expect_pass(tool)


def check_runbooks(operator):
    pages.follow((pages.DOCS / "kubernetes-runbooks.md").read_text(), {"": [operator]})
    check('"orders-' in (operator.dir / "orders-0.jsonl").read_text(), "the export has no records")
    operator.run("tar -xf chronik-2.tar; chronik-server wal verify data")


FAULTS = ["kill", "restart", "partition", "pause", "loss", "delay", "disk_full"]
OTHER_PARTS = {
    "doctor": check_doctor,
    "budget": check_budget,
    "deleted-agent": check_deleted_agent,
    "missing-pod": check_missing_pod,
    "update": check_update,
    "runbooks": check_runbooks,
}


def body(args):
    step("starting the control plane, containerd and the kubelet")
    cluster = KubeletCluster([find_one(args.dist, "*-image.tar"), find_one(args.dist, "*-chaos-agent.tar")], VOLUMES)
    operator = Operator(cluster, args.bin)
    common.cleanup.push(operator.print_pods)

    step("installing the chart")
    install(operator, args.secure)
    records = common.round_trip(operator.bootstrap, "orders", operator.host, operator.kcat)

    for part in args.only:
        step(part)
        if part in FAULTS:
            check_fault(operator, part)
        else:
            OTHER_PARTS[part](operator)
        common.expect_records(operator.bootstrap, "orders", records, operator.host, operator.kcat)


def add_options(parser):
    parts = [*FAULTS, *OTHER_PARTS]
    parser.add_argument("--secure", action="store_true", help="install the chart with TLS and logins")
    parser.add_argument("--only", nargs="+", choices=parts, default=parts, help="only these parts")


if __name__ == "__main__":
    common.main(body, dist=True, options=add_options)
