//! Starts an agent through the user's own `kubectl`, in a privileged pod on the host of a broker's pod.
//!
//! A container inside the broker's pod would not do. It cannot kill or pause the first process of that pod, and it dies
//! with the broker while its firewall rules stay.

use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::transport::{Pod, Transport};
use crate::cluster::Kubernetes;
use crate::output;

/// The labels of an agent's pod name its broker, so that `heal` finds it and leaves those of other clusters alone.
const NAMESPACE_LABEL: &str = "chronik-chaos/namespace";
const POD_LABEL: &str = "chronik-chaos/pod";

/// Allows for pulling the image.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// A disruption budget learns from readiness probes that the previous fault is over, and so later than the health gate.
const BUDGET_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct PodTransport {
    settings: Kubernetes,
    broker_pod: String,
    /// The name of the pod that `prepare` has created.
    agent_pod: Mutex<Option<String>>,
}

impl PodTransport {
    pub(super) fn new(settings: &Kubernetes, id: i32) -> PodTransport {
        PodTransport {
            settings: settings.clone(),
            broker_pod: settings.pod.replace("{id}", &id.to_string()),
            agent_pod: Mutex::new(None),
        }
    }

    fn lock_agent_pod(&self) -> MutexGuard<'_, Option<String>> {
        self.agent_pod
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn build_command(&self, namespace: &str) -> Result<Command, String> {
        // For kubectl, an empty name means the current context or namespace.
        if self.settings.context.is_empty() || namespace.is_empty() {
            return Err(
                "`context`, `namespace` and `agent_namespace` in the inventory must not be empty"
                    .into(),
            );
        }

        let mut command = Command::new("kubectl");
        command.arg(format!("--context={}", self.settings.context));
        command.arg(format!("--namespace={namespace}"));
        Ok(command)
    }

    /// Returns the standard output, or kubectl's own error.
    fn run_kubectl(
        &self,
        namespace: &str,
        arguments: &[&str],
        input: &str,
    ) -> Result<String, String> {
        let mut child = self
            .build_command(namespace)?
            .arg("--request-timeout=60s")
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot start kubectl: {error}"))?;

        if let Some(mut stdin) = child.stdin.take() {
            // If kubectl has exited without reading, its own error says why.
            let _ = stdin.write_all(input.as_bytes());
        }

        let ended = child
            .wait_with_output()
            .map_err(|error| format!("cannot wait for kubectl: {error}"))?;
        if !ended.status.success() {
            let errors = String::from_utf8_lossy(&ended.stderr);
            return Err(format!("kubectl: {}", errors.trim().replace('\n', " ")));
        }
        Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
    }

    fn fetch_pod(&self, namespace: &str, name: &str) -> Result<Value, String> {
        let text = self.run_kubectl(namespace, &["get", "--output=json", "--", "pod", name], "")?;
        serde_json::from_str(&text)
            .map_err(|error| format!("kubectl did not describe the pod {name}: {error}"))
    }

    fn list_pods(&self, namespace: &str, selector: &str) -> Result<Vec<Value>, String> {
        let text = self.run_kubectl(namespace, &["get", "pods", "--output=json", selector], "")?;
        let list: Value = serde_json::from_str(&text)
            .map_err(|error| format!("kubectl did not list the pods: {error}"))?;
        Ok(list["items"].as_array().cloned().unwrap_or_default())
    }

    /// Selects the pods of this broker's agents, of any run.
    fn format_agent_selector(&self) -> String {
        format!(
            "--selector={NAMESPACE_LABEL}={},{POD_LABEL}={}",
            self.settings.namespace, self.broker_pod
        )
    }

    fn find_broker_pod(&self) -> Result<Pod, String> {
        let pod = self.fetch_pod(&self.settings.namespace, &self.broker_pod)?;
        let uid = pod["metadata"]["uid"]
            .as_str()
            .ok_or("the broker's pod has no uid")?;
        let host = pod["spec"]["nodeName"]
            .as_str()
            .ok_or("the broker's pod is not scheduled on a host")?;
        Ok(Pod {
            uid: uid.to_owned(),
            host: host.to_owned(),
        })
    }

    fn build_manifest(&self, host: &str, lifetime: Duration) -> Value {
        let deadline_seconds = i32::try_from(lifetime.as_secs()).unwrap_or(i32::MAX);
        let container = json!({
            "name": "agent",
            "image": self.settings.image,
            // The agent itself is started with `kubectl exec`, so that its timer process survives it.
            "command": ["chronik-chaos", "agent", "--idle"],
            "securityContext": { "privileged": true, "runAsUser": 0 },
            "terminationMessagePolicy": "FallbackToLogsOnError",
        });

        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "generateName": format!("chronik-chaos-{}-", self.broker_pod),
                "labels": { NAMESPACE_LABEL: self.settings.namespace, POD_LABEL: self.broker_pod },
            },
            "spec": {
                "nodeName": host,
                "hostPID": true,
                // Brokers often have hosts of their own, which are tainted.
                "tolerations": [{ "operator": "Exists" }],
                "restartPolicy": "Never",
                // The pod ends by itself a minute after its agent. This bound is for a tool or an agent that hangs.
                "activeDeadlineSeconds": deadline_seconds,
                "automountServiceAccountToken": false,
                "enableServiceLinks": false,
                "containers": [container],
            },
        })
    }

    /// Returns the name that Kubernetes has given the pod.
    fn create_agent_pod(&self, host: &str, lifetime: Duration) -> Result<String, String> {
        let namespace = &self.settings.agent_namespace;
        let arguments = [
            "create",
            "--filename=-",
            "--validate=false",
            "--output=jsonpath={.metadata.name}",
        ];
        self.run_kubectl(namespace, &arguments, &self.build_manifest(host, lifetime).to_string())
            .map_err(|error| {
                format!(
                    "cannot create the agent's pod: {error}; the namespace {namespace} must exist and allow privileged pods \
                     (docs/kubernetes.md#game-days)"
                )
            })
    }

    fn await_agent_pod(&self, name: &str) -> Result<(), String> {
        let namespace = &self.settings.agent_namespace;
        let begun = Instant::now();
        while !check_running(&self.fetch_pod(namespace, name)?["status"])? {
            if begun.elapsed() > START_TIMEOUT {
                return Err(format!(
                    "the agent's pod {name} does not start; see `kubectl events --namespace {namespace}`"
                ));
            }
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// `selection` is the name of a pod, or a selector. Returns a line for each deleted pod.
    fn delete_agent_pods(&self, selection: &str) -> Result<Vec<String>, String> {
        let namespace = &self.settings.agent_namespace;
        let arguments = [
            "delete",
            "pod",
            selection,
            "--ignore-not-found",
            "--output=name",
            "--timeout=60s",
        ];
        let deleted = self.run_kubectl(namespace, &arguments, "")?;
        Ok(deleted
            .lines()
            // kubectl prints "No resources found" on standard output too.
            .filter(|line| line.starts_with("pod/"))
            .map(|pod| format!("deleted {pod} in the namespace {namespace}"))
            .collect())
    }
}

impl Transport for PodTransport {
    fn describe(&self) -> String {
        format!("pod {}/{}", self.settings.namespace, self.broker_pod)
    }

    fn locate(&self) -> Result<Option<Pod>, String> {
        self.find_broker_pod().map(Some)
    }

    /// The broker's pod may have moved since the run, or be missing. The pods of the run's agents show where it was.
    fn list_hosts_to_heal(&self) -> Result<Option<Vec<String>>, String> {
        let mut pods = self.list_pods(
            &self.settings.agent_namespace,
            &self.format_agent_selector(),
        )?;
        let by_name = format!("--field-selector=metadata.name={}", self.broker_pod);
        pods.extend(self.list_pods(&self.settings.namespace, &by_name)?);

        let mut hosts: Vec<String> = pods
            .iter()
            .filter_map(|pod| pod["spec"]["nodeName"].as_str())
            .map(str::to_owned)
            .collect();
        hosts.sort();
        hosts.dedup();
        Ok(Some(hosts))
    }

    fn prepare(&self, host: Option<&str>, lifetime: Duration) -> Result<Command, String> {
        let host = host.ok_or("the host of the broker's pod is unknown")?;
        let name = self.create_agent_pod(host, lifetime)?;
        *self.lock_agent_pod() = Some(name.clone());
        self.await_agent_pod(&name)?;

        let mut command = self.build_command(&self.settings.agent_namespace)?;
        command.args([
            "exec",
            "--stdin",
            "--container=agent",
            name.as_str(),
            "--",
            "chronik-chaos",
            "agent",
        ]);
        Ok(command)
    }

    /// Unlike a deletion, an eviction respects the disruption budget.
    fn evict(&self) -> Result<(), String> {
        let namespace = &self.settings.namespace;
        let broker = self.find_broker_pod()?;
        let path = format!(
            "--raw=/api/v1/namespaces/{namespace}/pods/{}/eviction",
            self.broker_pod
        );
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": self.broker_pod },
            // A repeated request must not hit a pod that has replaced this one.
            "deleteOptions": { "preconditions": { "uid": broker.uid } },
        });

        let begun = Instant::now();
        while let Err(error) = self.run_kubectl(
            namespace,
            &["create", path.as_str(), "--filename=-"],
            &eviction.to_string(),
        ) {
            if !error.contains("TooManyRequests") || begun.elapsed() > BUDGET_TIMEOUT {
                return Err(format!("cannot evict the pod: {error}"));
            }
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn release(&self) {
        let Some(name) = self.lock_agent_pod().take() else {
            return;
        };
        if let Err(error) = self.delete_agent_pods(&name) {
            output::stderr_line(format!(
                "the agent's pod {name} may be left, and `heal --target` removes it: {error}"
            ));
        }
    }

    fn remove_leftovers(&self) -> Result<Vec<String>, String> {
        self.delete_agent_pods(&self.format_agent_selector())
    }
}

/// The ids of the brokers for which a run has left an agent's pod. `heal` needs them if no broker responds.
pub(crate) fn list_ids_with_agents(settings: &Kubernetes) -> Result<Vec<i32>, String> {
    let selector = format!("--selector={NAMESPACE_LABEL}={}", settings.namespace);
    let agents = PodTransport::new(settings, 0).list_pods(&settings.agent_namespace, &selector)?;
    Ok(agents
        .iter()
        .filter_map(|agent| agent["metadata"]["labels"][POD_LABEL].as_str())
        .filter_map(|name| parse_pod_name(&settings.pod, name))
        .collect())
}

/// Returns the broker's id, or `None` for a pod of another cluster.
fn parse_pod_name(pattern: &str, name: &str) -> Option<i32> {
    let (prefix, suffix) = pattern.split_once("{id}")?;
    name.strip_prefix(prefix)?
        .strip_suffix(suffix)?
        .parse()
        .ok()
}

/// Returns whether an agent's pod with this status runs, or an error if waiting will not help.
fn check_running(status: &Value) -> Result<bool, String> {
    let container = &status["containerStatuses"][0]["state"];
    if container["running"].is_object() {
        return Ok(true);
    }

    let waiting = &container["waiting"];
    if let Some(reason) = waiting["reason"].as_str()
        && reason.contains("Image")
    {
        let message = waiting["message"].as_str().unwrap_or(reason);
        return Err(format!(
            "the host cannot pull the agent's image; check `image` in the inventory: {message}"
        ));
    }

    if matches!(status["phase"].as_str(), Some("Failed" | "Succeeded")) {
        // A pod that the kubelet has rejected has no container.
        let message = container["terminated"]["message"]
            .as_str()
            .or(status["message"].as_str());
        return Err(format!(
            "the agent's pod has ended: {}",
            message.unwrap_or("no reason is given")
        ));
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pod_that_may_still_start_is_waited_for() {
        let with_state = |state: Value| json!({ "containerStatuses": [{ "state": state }] });
        assert_eq!(check_running(&Value::Null), Ok(false));
        assert_eq!(
            check_running(&with_state(json!({ "running": {} }))),
            Ok(true)
        );

        let creating = with_state(json!({ "waiting": { "reason": "ContainerCreating" } }));
        assert_eq!(check_running(&creating), Ok(false));

        let unknown_image = with_state(json!({ "waiting": { "reason": "ErrImagePull" } }));
        assert!(
            check_running(&unknown_image)
                .unwrap_err()
                .contains("check `image`")
        );

        let rejected = json!({ "phase": "Failed", "message": "too many pods" });
        assert!(
            check_running(&rejected)
                .unwrap_err()
                .contains("too many pods")
        );
    }

    #[test]
    fn the_pods_of_another_release_have_no_id() {
        assert_eq!(parse_pod_name("chronik-{id}", "chronik-12"), Some(12));
        assert_eq!(parse_pod_name("chronik-{id}", "chronik-eu-1"), None);
        assert_eq!(parse_pod_name("chronik-{id}", "chronik-2-1"), None);
    }

    #[test]
    fn the_current_context_is_never_used() {
        let settings = Kubernetes {
            namespace: "kafka".into(),
            ..Kubernetes::default()
        };
        let error = PodTransport::new(&settings, 0).locate().unwrap_err();
        assert!(error.contains("must not be empty"), "{error}");
    }
}
