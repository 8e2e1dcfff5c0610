//! Starts an agent through the user's own `ssh`, or on this machine. There is no port, daemon or new credential.

use std::fmt::Debug;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::cluster::HostSettings;
use crate::sys;

/// `ssh` takes the first value of an option, so the inventory's options override these.
const SSH_OPTIONS: [&str; 4] = [
    "-T",
    "-oBatchMode=yes",
    "-oConnectTimeout=30",
    "-oServerAliveInterval=10",
];

/// The current pod of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pod {
    pub(super) uid: String,
    /// The Kubernetes node that runs it.
    pub(super) host: String,
}

/// A way to reach the host of one broker.
pub(super) trait Transport: Debug + Send + Sync {
    fn describe(&self) -> String;

    /// Returns `None` if the broker does not run in a pod.
    fn locate(&self) -> Result<Option<Pod>, String> {
        Ok(None)
    }

    /// Returns a command whose standard input and output reach a new agent.
    ///
    /// On Kubernetes, the agent gets a pod on `host`, which Kubernetes ends after `lifetime`.
    fn prepare(&self, host: Option<&str>, lifetime: Duration) -> Result<Command, String>;

    /// The Kubernetes nodes on which a run may have left something for this broker. `None` if it does not run in a pod.
    fn list_hosts_to_heal(&self) -> Result<Option<Vec<String>>, String> {
        Ok(None)
    }

    /// Requests the eviction of the broker's pod.
    fn evict(&self) -> Result<(), String> {
        Err("the broker does not run in a pod".into())
    }

    /// Removes what `prepare` has created, once the agent has exited.
    fn release(&self) {}

    /// Removes what `prepare` has created in any run, and returns a line for each thing.
    fn remove_leftovers(&self) -> Result<Vec<String>, String> {
        Ok(Vec::new())
    }
}

#[derive(Debug)]
pub(super) struct Local {
    pub(super) settings: HostSettings,
}

impl Transport for Local {
    fn describe(&self) -> String {
        "this machine".into()
    }

    fn prepare(&self, _host: Option<&str>, _lifetime: Duration) -> Result<Command, String> {
        let program = match &self.settings.agent {
            Some(path) => PathBuf::from(path),
            None => std::env::current_exe()
                .map_err(|error| format!("cannot find this program: {error}"))?,
        };

        let mut command = Command::new(&program);
        if self.settings.sudo == Some(true) {
            command = Command::new("sudo");
            command.arg("-n").arg(&program);
        }
        command.arg("agent");
        Ok(command)
    }
}

#[derive(Debug)]
pub(super) struct Ssh {
    pub(super) id: i32,
    pub(super) settings: HostSettings,
    pub(super) upload: bool,
}

impl Ssh {
    fn build_command(&self, script: &str) -> Result<Command, String> {
        let Some(host) = &self.settings.host else {
            return Err(format!(
                "the cluster does not say where the node is; add `node.{} = {{ host = \"...\" }}` to the inventory",
                self.id
            ));
        };

        let mut command = Command::new("ssh");
        command.args(self.settings.options.iter().flatten());
        command.args(SSH_OPTIONS).arg("--").arg(host).arg(script);
        Ok(command)
    }

    fn run_script(&self, script: &str, input: Stdio) -> Result<String, String> {
        let output = self
            .build_command(script)?
            .stdin(input)
            .output()
            .map_err(|error| format!("cannot start ssh: {error}"))?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Uploads go to the home directory, because `/tmp` is often mounted with `noexec`.
    fn upload_prefix(&self) -> String {
        format!(".chronik-chaos-agent.{}.", self.id)
    }
}

impl Transport for Ssh {
    fn describe(&self) -> String {
        match &self.settings.host {
            Some(host) => format!("ssh {host}"),
            None => "ssh".into(),
        }
    }

    fn prepare(&self, _host: Option<&str>, _lifetime: Duration) -> Result<Command, String> {
        let sudo = if self.settings.sudo == Some(true) {
            "sudo -n "
        } else {
            ""
        };
        if !self.upload {
            let program = self.settings.agent.as_deref().unwrap_or("chronik-chaos");
            let quoted = program.replace('\'', r"'\''");
            return self.build_command(&format!("exec {sudo}'{quoted}' agent"));
        }

        let path = format!(
            "./{}{}-{}",
            self.upload_prefix(),
            std::process::id(),
            sys::now_ms()
        );
        let program = File::open("/proc/self/exe")
            .map_err(|error| format!("cannot read this program: {error}"))?;
        let copy =
            format!("umask 077 && cat > {path} && chmod 700 {path} || {{ rm -f {path}; exit 1; }}");
        self.run_script(&copy, program.into())
            .map_err(|error| format!("cannot upload the agent: {error}"))?;

        // The shell outlives the agent, however that ends. It must also survive reporting the end to a closed link.
        self.build_command(&format!("trap '' PIPE; {sudo}{path} agent; rm -f {path}"))
    }

    fn remove_leftovers(&self) -> Result<Vec<String>, String> {
        let prefix = self.upload_prefix();
        let script = format!("find . -maxdepth 1 -name '{prefix}*' -print -exec rm -f '{{}}' +");
        let output = self.run_script(&script, Stdio::null())?;

        let removed = output.lines().filter(|line| line.contains(&prefix));
        Ok(removed
            .map(|path| format!("removed the uploaded agent {path}"))
            .collect())
    }
}
