"""Runs what Docker Compose renders from deploy/compose, without a container engine.

Each service gets namespaces, its volumes, a read-only root, an unprivileged user and its published ports. The
programs are those of this machine, not of the images, and Grafana is not started.
"""

import json
import os
import tomllib
import urllib.parse
from pathlib import Path

import yaml

import common
from common import ROOT, Process, attempt, check, program, run, step, temp_dir, wait_for

USER = 10001
# What the images add to a service.
ENTRYPOINTS = {"chronik": "chronik-server", "prom/prometheus": "prometheus"}
IMAGE_ENVIRONMENT = {"PATH": "/opt/bin:/usr/bin", "HOME": "/tmp", "CHRONIK_NODE_DATA_DIR": "/var/lib/chronik"}


class Container:
    """A service. Like `docker compose up --force-recreate`, each `create` keeps only its named volumes."""

    def __init__(self, name, service, network, programs):
        self.name = name
        self.service = service
        self._network = network
        self._programs = programs
        self._data = temp_dir()
        os.chown(self._data, USER, USER)

    def create(self):
        self._host = self._network.host(self.name)
        root = temp_dir()
        root.chmod(0o755)
        system = ["/usr", "/lib", "/lib64", "/dev", "/proc", "/sys", "/etc/hosts", "/etc/resolv.conf"]
        mounts = {path: (Path(path), True) for path in system if Path(path).exists()}
        mounts["/opt/bin"] = (self._programs, True)
        for tmpfs in self.service["tmpfs"]:
            scratch = temp_dir()
            scratch.chmod(0o1777)
            mounts[tmpfs.split(":")[0]] = (scratch, False)
        for volume in self.service.get("volumes", []):
            source = Path(volume["source"]) if volume["type"] == "bind" else self._data
            mounts[volume["target"]] = (source, volume.get("read_only", False))
        self._host.mount(root, root, read_only=self.service["read_only"])
        for target, (source, read_only) in mounts.items():
            point = root / target[1:]
            (point if source.is_dir() else point.parent).mkdir(parents=True, exist_ok=True)
            point.touch()
            self._host.mount(source, point, read_only)
        environment = IMAGE_ENVIRONMENT | self.service.get("environment", {})
        # Changing the user drops all capabilities.
        self._prefix = [program("chroot"), f"--userspec={USER}:{USER}", root, "/usr/bin/env", "-i"]
        self._prefix += [f"{name}={value}" for name, value in environment.items()]

    def up(self):
        self.create()
        entrypoint = self.service.get("entrypoint") or [ENTRYPOINTS[self.service["image"].split(":")[0]]]
        command = self.service.get("command") or []
        self.process = Process(self.name, *self._prefix, *entrypoint, *command, host=self._host)
        self._proxies = [self._publish(port) for port in self.service["ports"]]

    def _publish(self, port):
        listen = f"TCP-LISTEN:{port['published']},bind={port['host_ip']},reuseaddr,fork"
        target = f"TCP:{self._host.address}:{port['target']}"
        gateway = self._network.gateway
        proxy = Process(f"port {port['published']}", program("socat"), listen, target, host=gateway)
        sockets = [program("ss"), "-Hltn", f"sport = {port['published']}"]
        wait_for(proxy.name, lambda: run(*sockets, host=gateway))
        return proxy

    def down(self):
        self.process.stop()
        for proxy in self._proxies:
            proxy.kill()
        self._host.ip("link delete eth0")
        hosts = self._network.hosts_file
        hosts.write_text(hosts.read_text().replace(f"{self._host.address} {self.name}\n", ""))

    def exec(self, *command, input=""):
        return run(*self._prefix, *command, host=self._host, input=input)

    def is_healthy(self):
        self.process.check_running()
        form, *command = self.service["healthcheck"]["test"]
        check(form == "CMD", f"the health check of {self.name} needs a shell")
        return attempt(*self._prefix, *command, host=self._host).returncode == 0

    def wait_healthy(self):
        wait_for(f"the health check of {self.name}", self.is_healthy)

    def published(self, target):
        port = next(port for port in self.service["ports"] if port["target"] == target)
        return f"{port['host_ip']}:{port['published']}"


def render(project, *options):
    compose = program("docker-compose", "docker-compose")
    done = attempt(compose, *options, "config", "--format", "json", cwd=ROOT / "deploy/compose" / project)
    check(done.returncode == 0 and not done.stderr, f"`docker compose config` objects to {project}: {done.stderr}")
    return json.loads(done.stdout)["services"]


def check_services(services, nodes):
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    for name in [*nodes, "chronikctl"]:
        check(services[name]["image"] == f"chronik:{version}", f"set the image in common.yaml to chronik:{version}")
    for name, service in services.items():
        check(service["read_only"] and service["cap_drop"] == ["ALL"], f"{name} is not restricted")
        check(all(port["host_ip"] == "127.0.0.1" for port in service.get("ports", [])), f"{name} is exposed")
        for volume in service.get("volumes", []):
            # Docker would create an empty directory in its place.
            check(volume["type"] != "bind" or Path(volume["source"]).exists(), f"{volume['source']} is missing")
    data = {services[name]["volumes"][0]["source"] for name in nodes}
    check(len(data) == len(nodes), "nodes share a volume")


def check_grafana(service):
    sources = {volume["target"]: Path(volume["source"]) for volume in service["volumes"]}
    provider = yaml.safe_load((sources["/etc/grafana/provisioning/dashboards"] / "chronik.yml").read_text())
    dashboards = provider["providers"][0]["options"]["path"]
    check(dashboards in sources, f"no dashboards are mounted at {dashboards}")
    home = Path(service["environment"]["GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH"])
    check(str(home.parent) == dashboards and (sources[dashboards] / home.name).exists(), f"{home} is missing")
    datasource = yaml.safe_load(sources["/etc/grafana/provisioning/datasources/prometheus.yml"].read_text())
    return datasource["datasources"][0]["url"]


def check_chronikctl(where, chronikctl):
    topic = f"chronikctl-{where}"
    chronikctl("wait", "healthy", "--within=2m")
    chronikctl("topic", "create", topic, "--yes")
    chronikctl("produce", topic, input="hello\n")
    check("hello" in chronikctl("consume", topic), f"chronikctl ({where}) did not read its record")


def check_project(project, programs):
    services = render(project, "--profile", "*")
    names = sorted(render(project))
    check_services(services, names)
    datasource = check_grafana(services["grafana"])
    step(f"{project}: renders without warnings; `up` starts {', '.join(names)}")

    network = common.Network()
    host, application = network.gateway, network.host("application")
    containers = {name: Container(name, service, network, programs) for name, service in services.items()}
    nodes = [containers[name] for name in names]
    for node in nodes:
        node.up()
        if node is not nodes[-1]:
            # Its peers' names do not resolve yet.
            node.process.wait_http("http://127.0.0.1:9292/healthz")
            check(not node.is_healthy(), f"{node.name} is healthy before the cluster has formed")
    for node in nodes:
        node.wait_healthy()
        check("CHRONIK_" not in node.process.log.read_text(), f"{node.name} warns about a variable")
    step(f"{project}: every node passes its health check")

    inside = ",".join(f"{name}:9092" for name in names)
    outside = ",".join(node.published(19092) for node in nodes)
    common.expect_records(outside, "inside", common.round_trip(inside, "inside", application), host)
    common.expect_records(inside, "outside", common.round_trip(outside, "outside", host), application)
    step(f"{project}: kcat works from a container and from the host")

    home = dict.fromkeys(["XDG_CONFIG_HOME", "XDG_STATE_HOME"], temp_dir())
    tool = containers["chronikctl"]
    tool.create()

    def on_host(*words, input=""):
        return run(programs / "chronikctl", *words, host=host, env=home, input=input)

    def in_container(*words, input=""):
        return tool.exec(*tool.service["entrypoint"], *words, input=input)

    on_host("consume", "outside")
    admin = ",".join(node.published(9292) for node in nodes)
    on_host("context", "add", "compose", "--admin", admin, "--server", outside)
    on_host("context", "use", "compose")
    check_chronikctl("host", on_host)
    check_chronikctl("run", in_container)
    # The only command that needs every node's advertised admin address.
    in_container("bundle", "create", "--save", "/tmp/bundle.tar.gz")
    check_chronikctl("exec", lambda *words, input="": nodes[-1].exec("chronikctl", *words, input=input))
    step(f"{project}: chronikctl works from the host, from its own container and from a node's")

    producers = [
        common.Producer(inside, "restart-inside", application),
        common.Producer(outside, "restart-outside", host),
    ]
    for node in nodes:
        node.down()
        node.up()
        node.wait_healthy()
    records = sum(producer.finish() for producer in producers)
    step(f"{project}: nodes were recreated on new addresses, gated on health checks; no record of {records} is lost")

    prometheus = containers["prometheus"]
    prometheus.up()
    prometheus.exec("promtool", "check", "config", "/etc/prometheus/prometheus.yml")
    prometheus.wait_healthy()

    def query(url, source, expression):
        body = common.http_get(f"{url}/api/v1/query?query={urllib.parse.quote(expression)}", host=source)
        return body and json.loads(body)["data"]["result"]

    scraped = f'sum(up{{job="chronik",cluster="compose"}}) == {len(nodes)}'
    wait_for("a scrape of every node", lambda: query(f"http://{prometheus.published(9090)}", host, scraped))
    wait_for("a recording rule", lambda: query(datasource, application, '{__name__=~".+:.+"}'))
    step(f"{project}: Prometheus scrapes every node, and serves the recording rules at Grafana's data source")
    for container in [prometheus, *nodes]:
        container.down()


def check_all(args):
    # The unprivileged user must be able to enter the mount points.
    os.umask(0o022)
    for project in ["one-node", "three-nodes"]:
        check_project(project, args.bin)


if __name__ == "__main__":
    common.main(check_all)
