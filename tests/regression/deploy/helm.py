"""Checks the Helm chart: its values, and clusters of real nodes that Kubernetes' own controllers create and update."""

import json
import secrets

import yaml

import common
from common import ROOT, Producer, attempt, check, expect_records, http_get, program, round_trip, run, step, temp_dir
from kubernetes import Kubernetes

CHART = ROOT / "deploy/helm/chronik"
INSECURE = "security.mode=insecure"
TLS = "security.mode=tls,security.tlsSecret=chronik-tls"
USER = "bootstrap.userSecret=chronik-bootstrap"
EXTERNAL = "external.enabled=true,external.host=kafka-{id}.example.com"
MONITORING = "serviceMonitor.enabled=true,prometheusRule.enabled=true"
# Updates are gated only on readiness.
LIGHT = "minReadySeconds=0,config.wal.segment_size=8MiB"
# Values, and a part of the error that they must cause.
REFUSED = [
    ("replicas=3", "set security.mode"),
    ("security.mode=on", "must be one of"),
    ("security.mode=tls", "needs security.tlsSecret"),
    (TLS, "no administrator"),
    (f"{TLS},{USER},security.protocol=ssl", "need security.clientCaSecret"),
    (f"{TLS},security.superUsers[0]=User:CN=admin", "need security.clientCaSecret"),
    (f"{TLS},{USER},security.clientCaSecret=chronik-tls", "another CA"),
    (f"{TLS},{USER},{MONITORING}", "serviceMonitor.tokenSecret"),
    (f"{INSECURE},{USER}", "would ignore"),
    (f"{INSECURE},replicas=2", "two nodes"),
    (f"{INSECURE},replicas=0", "replicas"),
    (f"{INSECURE},replicaCount=3", "replicaCount"),
    (f"{INSECURE},storage.size=100GB", "not match pattern"),
    (f"{INSECURE},config.kafka.listen=:1", "set by the chart"),
    (f"{INSECURE},external.enabled=true", "set external.host"),
    (f"{INSECURE},external.enabled=true,external.host=kafka", "write {id}"),
    (f"{INSECURE},{EXTERNAL}", "external.sourceRanges"),
    (f"{INSECURE},{EXTERNAL},external.type=NodePort,replicas=11", "at most ten"),
]


def helm():
    return program("helm", "kubernetes-helm")


def check_chart(programs):
    """Returns the packaged chart, which must work without the link to the rules."""
    step("helm lint, and bad values are refused")
    for values in [INSECURE, f"{TLS},{USER},{EXTERNAL},{MONITORING},config.admin.metrics_open=true"]:
        run(helm(), "lint", "--strict", CHART, "--set", values)
    for values, error in REFUSED:
        done = attempt(helm(), "template", CHART, "--set", values)
        check(done.returncode != 0 and error in done.stderr, f"{values} was not refused with `{error}`: {done.stderr}")
    version = run(programs / "chronik-server", "--version").split()[1]
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    check(chart["version"] == chart["appVersion"] == version, f"set both versions in Chart.yaml to {version}")
    directory = temp_dir()
    run(helm(), "package", CHART, "--destination", directory)
    return directory / f"chronik-{version}.tgz"


class Release:
    """The release `chronik` in a namespace of its own, with the pod security level `restricted`."""

    def __init__(self, kubernetes, chart, namespace):
        self.kubernetes, self.chart, self.namespace = kubernetes, chart, namespace
        self.pods = kubernetes.pods
        self.service = f"chronik.{namespace}.svc.cluster.local"
        self.domain = f"chronik-headless.{namespace}.svc.cluster.local"
        self.bootstrap = ",".join(f"chronik-{id}.{self.domain}:9092" for id in range(3))
        self.client = kubernetes.network.host("client", listed=False)
        self.values = LIGHT
        self.login = []
        self.kcat = []
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        kubernetes.create("v1", "Namespace", {"name": namespace, "labels": labels})

    def kubectl(self, *words, input=""):
        return self.kubernetes.kubectl("--namespace", self.namespace, *words, input=input)

    def get(self, group, path):
        return self.kubernetes.request(f"/apis/{group}/namespaces/{self.namespace}/{path}")

    def create_secret(self, name, files):
        self.kubectl("create", "secret", "generic", name, *(f"--from-file={key}={path}" for key, path in files.items()))

    def ctl(self, *words):
        return self.pods["chronik-0"].exec("chronikctl", *words, *self.login)

    def try_upgrade(self, values):
        command = ["upgrade", "--install", "chronik", self.chart, "--namespace", self.namespace]
        return attempt(helm(), *command, "--set", f"{self.values},{values}", **self.kubernetes.client())

    def upgrade(self, values):
        """Installs or upgrades with these values on top of the earlier ones, and runs the pods until all are updated and ready."""
        done = self.try_upgrade(values)
        check(done.returncode == 0, f"helm refused {values}: {done.stderr}")
        self.values += f",{values}"
        manifest = run(helm(), "get", "manifest", "chronik", "--namespace", self.namespace, **self.kubernetes.client())
        self.kubectl("apply", "--dry-run=server", "--validate=strict", "-f", "-", input=manifest)

        def is_rolled_out():
            current = self.get("apps/v1", "statefulsets/chronik")
            counts = {current["status"].get(key) for key in ["replicas", "updatedReplicas", "readyReplicas"]}
            is_observed = current["status"].get("observedGeneration") == current["metadata"]["generation"]
            return is_observed and counts == {current["spec"]["replicas"]}

        self.wait(f"the rollout of {values}", is_rolled_out)

    def wait(self, what, condition):
        return self.kubernetes.run_pods_until(what, self.namespace, condition)

    def route(self, names):
        """Stands in for kube-proxy and load balancers: each name leads to a ready endpoint of its Service."""

        def find_endpoint(service):
            query = f"endpointslices?labelSelector=kubernetes.io/service-name={service}"
            slices = self.get("discovery.k8s.io/v1", query)["items"]
            endpoints = [endpoint for one in slices for endpoint in one["endpoints"] or []]
            ready = {endpoint["addresses"][0] for endpoint in endpoints if endpoint["conditions"]["ready"]}
            return min(ready & {pod.host.address for pod in self.pods.values()}, default=None)

        lines = [f"{self.wait(service, lambda: find_endpoint(service))} {name}\n" for name, service in names.items()]
        self.kubernetes.network.hosts_file.write_text("".join(lines))

    def check_rolling_update(self, values):
        step(f"{self.namespace}: rolling update under a producer")
        before = {pod.host.address for pod in self.pods.values()}
        self.ctl("topic", "create", "rolling", "--partitions", "6", "--replicas", "3", "--yes")
        producer = Producer(self.bootstrap, "rolling", self.client, self.kcat)
        self.upgrade(values)
        check(not before & {pod.host.address for pod in self.pods.values()}, "a pod was not replaced")
        step(f"{self.namespace}: all {producer.finish()} records were acknowledged and are stored once")
        self.ctl("wait", "healthy", "--within", "100s")

    def uninstall(self):
        run(helm(), "uninstall", "chronik", "--namespace", self.namespace, **self.kubernetes.client())
        self.wait("the pods to end", lambda: not self.pods)


def check_insecure(release):
    step("insecure: three pods in three zones form a cluster through DNS and serve kcat")
    release.upgrade(f"{INSECURE},spread.zones=required")
    release.route({release.service: "chronik"})
    records = round_trip(f"{release.service}:9092", "first", release.client)
    racks = sorted(pod.env["CHRONIK_NODE_RACK"] for pod in release.pods.values())
    check(racks == ["a", "b", "c"], f"the nodes have the racks {racks}")
    budget = "poddisruptionbudgets/chronik"
    release.wait("a budget of one pod", lambda: release.get("policy/v1", budget)["status"]["disruptionsAllowed"] == 1)
    release.check_rolling_update("bootstrap.enabled=false")

    step("insecure: a fourth node joins without a restart of the others, and leaves only once it is decommissioned")
    before = dict(release.pods)
    release.upgrade("replicas=4")
    release.ctl("node", "add", "3", "--yes")
    check("node 3 is still a member" in release.try_upgrade("replicas=3").stderr, "a member was scaled away")
    release.ctl("node", "drain", "3", "--yes")
    release.ctl("node", "decommission", "3", "--yes")
    release.wait("node 3 to be unready", lambda: release.get("apps/v1", "statefulsets/chronik")["status"]["readyReplicas"] == 3)
    release.upgrade("replicas=3")
    check(release.pods == before, "scaling restarted a node")

    step("insecure: an update with a wrong setting stops at the first pod, and goes on once it is corrected")
    check(release.try_upgrade("config.topic.typo=1").returncode == 0, "helm refused a server setting")
    release.wait("node 2 to exit", lambda: "chronik-2" in release.pods and release.pods["chronik-2"].has_bad_configuration())
    check("--topic-typo" in release.pods["chronik-2"].process.tail(), "the log does not name the wrong setting")
    release.upgrade("replicas=3")

    step("insecure: a node whose claim was deleted copies its data from the others")
    wiped = release.pods["chronik-1"]
    release.kubectl("delete", "--wait=false", "pvc/data-chronik-1", "pod/chronik-1")
    release.wait("a new pod", lambda: release.pods.get("chronik-1", wiped) is not wiped)
    release.upgrade("replicas=3")
    release.ctl("wait", "healthy", "--within", "100s")

    step("insecure: the records survive an uninstall and a new install")
    release.uninstall()
    release.upgrade("replicas=3")
    expect_records(release.bootstrap, "first", records, release.client)


def check_single_node(release):
    step("single: one node serves kcat, and grows to three")
    release.upgrade(f"{INSECURE},replicas=1")
    bootstrap = f"chronik-0.{release.domain}:9092"
    records = round_trip(bootstrap, "first", release.client)

    step("single: the pods that `kubectl scale` adds join the first, and found no clusters of their own")
    release.kubectl("scale", "statefulset/chronik", "--replicas=3")
    release.wait("three ready pods", lambda: release.get("apps/v1", "statefulsets/chronik")["status"].get("readyReplicas") == 3)
    expect_records(f"chronik-2.{release.domain}:9092", "first", records, release.client)

    release.upgrade("replicas=3")
    release.ctl("wait", "healthy", "--within", "100s")
    expect_records(f"chronik-2.{release.domain}:9092", "first", records, release.client)


def check_shared_certificate(release, programs):
    step("shared: nodes with one certificate and all optional objects serve kcat with a login, also from outside")
    files, password = temp_dir(), secrets.token_hex()
    external = {f"kafka-{id}.example.com": f"chronik-{id}-external" for id in range(3)}
    hosts = f"*.{release.domain},{release.service},*.example.com"
    for command in [["create-ca"], ["create-node", "--shared", "--hosts", hosts]]:
        run(programs / "chronikctl", "cert", *command, cwd=files)
    ca = files / "certs/ca.crt"
    release.create_secret("chronik-tls", {"ca.crt": ca, "tls.crt": files / "certs/node.crt", "tls.key": files / "certs/node.key"})
    (files / "user").write_text(f"admin:{password}\n")
    release.create_secret("chronik-bootstrap", {"bootstrap-user": files / "user"})
    define_monitoring_kinds(release.kubernetes)
    optional = f"{EXTERNAL},{MONITORING},serviceMonitor.tokenSecret=chronik-token,networkPolicy.enabled=true"
    release.upgrade(f"{TLS},{USER},{optional},extraEnv[0].name=PASSWORD,extraEnv[0].value={password}")
    release.login = ["--sasl-user", "admin", "--password-from", "env:PASSWORD"]
    sasl = ["sasl.mechanism=SCRAM-SHA-512", "sasl.username=admin", f"sasl.password={password}"]
    release.kcat = kcat_options("sasl_ssl", ca, *sasl)
    release.route({release.service: "chronik"} | external)
    round_trip(f"{release.service}:9092", "inside", release.client, release.kcat)
    round_trip("kafka-0.example.com:9094", "outside", release.client, release.kcat)
    brokers = list_brokers(release, "kafka-0.example.com:9094")
    check(brokers == [f"{name}:9094" for name in external], f"the external listener advertises {brokers}")
    check_monitoring(release, ca)
    release.check_rolling_update("bootstrap.enabled=false")


def check_per_node_certificates(release, programs):
    step("per-node: nodes with their own certificates serve kcat with a client certificate, and advertise node ports")
    files = temp_dir()
    nodes = [["create-node", id, "--hosts", f"chronik-{id}.{release.domain},{release.service}"] for id in range(3)]
    for command in [["create-ca"], *nodes, ["create-client", "admin"]]:
        run(programs / "chronikctl", "cert", *command, cwd=files)
    certs = files / "certs"
    release.create_secret("chronik-tls", {path.name: path for path in [certs / "ca.crt", *certs.glob("node-*")]})
    security = "security.certificates=per-node,security.protocol=ssl,security.superUsers[0]=User:CN=admin"
    external = f"external.enabled=true,external.type=NodePort,external.host=chronik-{{id}}.{release.domain}"
    release.create_secret("same-ca", {"ca.crt": certs / "ca.crt"})
    refused = release.try_upgrade(f"{TLS},{security},security.clientCaSecret=same-ca")
    check("another CA" in refused.stderr, "the CA of the nodes was accepted for clients")

    clients = temp_dir()
    for command in [["create-ca"], ["create-client", "admin"], nodes[0]]:
        run(programs / "chronikctl", "cert", *command, cwd=clients)
    client_certs = clients / "certs"
    release.create_secret("chronik-client-ca", {"ca.crt": client_certs / "ca.crt"})
    release.upgrade(f"{TLS},{security},security.clientCaSecret=chronik-client-ca,{external}")
    check_separate_authorities(release, certs, client_certs)

    identity = [f"ssl.certificate.location={client_certs}/client-admin.crt", f"ssl.key.location={client_certs}/client-admin.key"]
    release.kcat = kcat_options("ssl", certs / "ca.crt", *identity)
    round_trip(release.bootstrap, "first", release.client, release.kcat)
    for id, broker in enumerate(list_brokers(release, f"chronik-0.{release.domain}:9094")):
        port = release.kubectl("get", f"service/chronik-{id}-external", "-o", "jsonpath={.spec.ports[0].nodePort}")
        check(broker == f"chronik-{id}.{release.domain}:{port}", f"node {id} has the port {port} and advertises {broker}")


def check_separate_authorities(release, node_certs, client_certs):
    step("per-node: the CA of the clients cannot make a node, and the CA of the nodes cannot make an administrator")
    for port, name, trusted in [(9192, "node-0", node_certs), (9292, "client-admin", client_certs)]:
        for certs in [node_certs, client_certs]:
            # In TLS 1.2, a client learns during the handshake that its certificate is refused.
            connect = ["s_client", "-tls1_2", "-connect", f"chronik-1.{release.domain}:{port}"]
            identity = ["-cert", certs / f"{name}.crt", "-key", certs / f"{name}.key"]
            done = attempt(program("openssl"), *connect, *identity, host=release.client)
            check((done.returncode == 0) == (certs == trusted), f"port {port} misjudged {certs}/{name}.crt: {done.stderr}")


def kcat_options(protocol, ca, *more):
    settings = [f"security.protocol={protocol}", f"ssl.ca.location={ca}", "ssl.endpoint.identification.algorithm=https"]
    return [word for setting in [*settings, *more] for word in ["-X", setting]]


def list_brokers(release, bootstrap):
    listing = run(program("kcat"), "-b", bootstrap, "-m", "30", *release.kcat, "-L", "-J", host=release.client)
    brokers = sorted(broker["name"] for broker in json.loads(listing)["brokers"])
    check(len(brokers) == 3, f"{bootstrap} lists {brokers}")
    return brokers


def define_monitoring_kinds(kubernetes):
    """The Prometheus Operator's kinds, without its schemas."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind in ["ServiceMonitor", "PrometheusRule"]:
        group, plural = "monitoring.coreos.com", f"{kind.lower()}s"
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
        kubernetes.create("apiextensions.k8s.io/v1", "CustomResourceDefinition", {"name": f"{plural}.{group}"}, spec=spec)
    kubernetes.kubectl("wait", "--for=condition=Established", "--timeout=100s", "crd", "--all")


def check_monitoring(release, ca):
    step("shared: the rules are those of deploy/prometheus, and every node can be scraped as the ServiceMonitor says")
    sources = [ROOT / "deploy/prometheus" / name for name in ["recording-rules.yml", "alerts.yml"]]
    groups = [group for source in sources for group in yaml.safe_load(source.read_text())["groups"]]
    rule = release.get("monitoring.coreos.com/v1", "prometheusrules/chronik")
    check(rule["spec"]["groups"] == groups, "the PrometheusRule differs from deploy/prometheus")
    monitor = release.get("monitoring.coreos.com/v1", "servicemonitors/chronik")["spec"]
    selector = ",".join(f"{label}={value}" for label, value in monitor["selector"]["matchLabels"].items())
    services = release.kubectl("get", "services", "--selector", selector, "-o", "name").split()
    check(services == ["service/chronik-headless"], f"the ServiceMonitor selects {services}")
    release.ctl("role", "set", "prometheus", "viewer", "--yes")
    token = release.ctl("token", "create", "prometheus", "--user", "prometheus", "--yes").strip()
    endpoint = monitor["endpoints"][0]
    address = f"{endpoint['tlsConfig']['serverName']}:9292"
    url = f"{endpoint['scheme']}://{address}/metrics"
    for name, pod in release.pods.items():
        options = ["--cacert", ca, "--resolve", f"{address}:{pod.host.address}"]
        check(http_get(url, *options, host=release.client) is None, f"{name} serves metrics without a login")
        release.wait(f"the metrics of {name}", lambda: http_get(url, *options, "--oauth2-bearer", token, host=release.client))


def check_all(args):
    chart = check_chart(args.bin)
    step("starting etcd, the API server, the controller manager, the scheduler and CoreDNS")
    kubernetes = Kubernetes(args.bin)
    checks = {
        "insecure": check_insecure,
        "single": check_single_node,
        "shared": lambda release: check_shared_certificate(release, args.bin),
        "per-node": lambda release: check_per_node_certificates(release, args.bin),
    }
    for namespace, check_release in checks.items():
        if args.only in [None, namespace]:
            release = Release(kubernetes, chart, namespace)
            check_release(release)
            release.uninstall()


if __name__ == "__main__":
    releases = ["insecure", "single", "shared", "per-node"]
    common.main(check_all, options=lambda parser: parser.add_argument("--only", choices=releases, help="one release"))
