//! The programs as systemd, a container runtime and a package use them: notifications, signals, probes and help files.

use std::fs;
use std::io::Read;
use std::net::TcpStream;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::{self, Command};
use std::time::Duration;

use chronik_local::foreign::run;
use chronik_local::{ChronikOptions, Launch, Listeners, Node, Security, SecurityLevel, wait};
use kafka_protocol::messages::ApiVersionsRequest;
use rustix::process::{Pid, Signal, kill_process};
use xtask::workspace_dir;

use crate::support::wire::Wire;
use crate::support::{bench, chaos, chronikctl, server, test_dir};

const BOUND: Duration = Duration::from_secs(60);

#[test]
fn the_watchdog_disconnects_clients_without_access_to_the_frozen_process() {
    let dir = test_dir();
    let mut cluster = ChronikOptions::new(server(), dir.path())
        .cluster(3)
        .unwrap();
    let node = cluster.node_mut(1);
    let wrapper = workspace_dir().join("tests/regression/clients/python/without_ptrace.py");
    node.set_program(wrapper, &[("WRAPPED_PROGRAM", server().to_str().unwrap())]);
    node.spawn().unwrap();

    let request = ApiVersionsRequest::default();
    for _freeze in 0..2 {
        node.await_listening().unwrap();
        // A watchdog that was about to accept when the node resumed still takes that one client.
        let mut served = wait::until("a connection that the node serves", BOUND, || {
            let mut client = Wire::connect_to(node.kafka_address());
            client.gets_response(0, &request).then_some(client)
        })
        .unwrap();

        node.pause().unwrap();
        // The watchdog has been through all its sockets once it closes a second waiting client.
        for _ in 0..2 {
            let mut waiting = TcpStream::connect(node.kafka_address()).unwrap();
            waiting.set_read_timeout(Some(BOUND)).unwrap();
            assert_eq!(waiting.read(&mut [0]).expect("the end of the stream"), 0);
        }
        node.resume().unwrap();
        assert!(!served.gets_response(0, &request));
    }

    assert!(!read_log(node).contains("the watchdog"));
    node.stop().unwrap();
}

#[test]
fn systemd_is_notified_without_a_quorum_and_sighup_does_not_stop_the_node() {
    let dir = test_dir();
    let mut cluster = ChronikOptions::new(server(), dir.path())
        .cluster(3)
        .unwrap();
    let node = cluster.node_mut(1);

    // The path of a socket is limited to 107 bytes, which the test directory may exceed.
    let short = tempfile::tempdir().unwrap();
    let path = short.path().join("notify").display().to_string();
    let name = format!("chronik-test-{}", process::id());
    for (variable, address) in [
        (path.clone(), SocketAddr::from_pathname(&path)),
        (format!("@{name}"), SocketAddr::from_abstract_name(&name)),
    ] {
        let manager = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        manager.set_read_timeout(Some(BOUND)).unwrap();
        let receive = || {
            let mut state = [0; 64];
            let length = manager.recv(&mut state).expect("a notification");
            String::from_utf8_lossy(&state[..length]).into_owned()
        };
        node.set_program(server(), &[("NOTIFY_SOCKET", &variable)]);
        node.spawn().unwrap();
        assert_eq!(receive(), "READY=1");
        TcpStream::connect(node.kafka_address()).expect("the listener is bound");

        let count_hangups = |node: &Node| read_log(node).matches("SIGHUP").count();
        let before = count_hangups(node);
        let pid = Pid::from_raw(node.pid().unwrap().cast_signed()).unwrap();
        kill_process(pid, Signal::HUP).unwrap();
        wait::until("a log line about SIGHUP", BOUND, || {
            (count_hangups(node) > before).then_some(())
        })
        .unwrap();

        node.await_listening().unwrap();
        node.stop().unwrap();
        assert_eq!(receive(), "STOPPING=1");
    }

    assert!(read_log(node).contains(r#""commit":"#));
}

#[test]
fn the_probe_tells_alive_from_ready_frozen_and_dead() {
    let dir = test_dir();
    let options = ChronikOptions::new(server(), dir.path());
    let listeners = [(); 3].map(|()| Listeners::free().unwrap());
    let launch = options.launches(&listeners).unwrap().remove(0);
    let mut cluster = options.cluster_at(&listeners).unwrap();
    cluster.spawn(&[1]).unwrap();
    cluster.await_listening(&[1]).unwrap();
    assert_eq!(probe(&launch, &[]), (0, "alive\n".to_owned()));

    assert_probe_fails(&launch, &["--ready"], "status 503");
    cluster.spawn(&[2, 3]).unwrap();
    wait::until("a positive probe of readiness", BOUND, || {
        (probe(&launch, &["--ready"]).0 == 0).then_some(())
    })
    .unwrap();
    cluster.node(1).pause().unwrap();
    assert_probe_fails(&launch, &[], "no response");
    cluster.node_mut(1).kill().unwrap();
    assert_probe_fails(&launch, &[], "no response");

    // Docker reserves the exit code 2.
    assert_probe_fails(&launch, &["--config", "missing.toml"], "missing.toml");
}

#[test]
fn the_probe_reaches_a_tls_port_through_a_wildcard_address() {
    let dir = test_dir();
    let security = Security::open(&dir.path().join("certs"), SecurityLevel::Full).unwrap();
    let options = ChronikOptions::new(server(), dir.path()).secured(&security);
    let listeners = Listeners::free().unwrap();
    let mut launch = options.launch(listeners).unwrap();
    let admin = listeners.admin.to_string();
    let listen = launch.args.iter_mut().find(|word| **word == *admin);
    *listen.unwrap() = format!("0.0.0.0:{}", listeners.admin.port()).into();

    let _node = launch.spawn().unwrap();
    wait::until("a positive probe of readiness", BOUND, || {
        (probe(&launch, &["--ready"]).0 == 0).then_some(())
    })
    .unwrap_or_else(|failed| panic!("{failed}: {}", launch.log_tail()));
    assert_eq!(probe(&launch, &[]).0, 0);
    assert_probe_fails(&launch, &["--admin-tls", "off"], "requires TLS");
}

#[test]
fn every_program_has_a_version_completions_and_man_pages() {
    let dir = test_dir();
    for program in [server(), chronikctl(), bench(), chaos()] {
        let name = program.file_name().unwrap().to_str().unwrap();
        let output = |arguments: &[&str]| {
            let mut command = Command::new(&program);
            run(name, command.args(arguments).current_dir(dir.path())).unwrap()
        };
        let version = format!("{name} {} (", env!("CARGO_PKG_VERSION"));
        assert!(output(&["--version"]).starts_with(&version), "{name}");

        for shell in ["bash", "zsh", "fish"] {
            let script = output(&["completions", shell]);
            assert!(script.contains(name), "{name} {shell}");
            fs::write(dir.path().join(format!("{name}.{shell}")), script).unwrap();
        }

        output(&["man", "pages"]);
        for page in [format!("pages/{name}.1"), format!("pages/{name}-man.1")] {
            assert!(dir.path().join(&page).is_file(), "{page}");
        }
    }

    let script = "source ./chronik-server.bash; COMP_WORDS=(chronik-server probe --rea); COMP_CWORD=2; \
                  _chronik__server chronik-server --rea probe; echo $COMPREPLY";
    let mut bash = Command::new("bash");
    let completed = run("bash", bash.args(["-c", script]).current_dir(dir.path()));
    assert_eq!(completed.unwrap(), "--ready\n");
}

fn read_log(node: &Node) -> String {
    fs::read_to_string(node.log()).unwrap()
}

/// Probes with the flags and the environment of a node. Returns the exit code and the output.
fn probe(node: &Launch, flags: &[&str]) -> (i32, String) {
    let mut command = Command::new(&node.program);
    command.arg("probe").args(&node.args).args(flags);
    let output = command.envs(node.next_environment()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat());
    (output.status.code().unwrap(), text.unwrap())
}

fn assert_probe_fails(node: &Launch, flags: &[&str], reason: &str) {
    let (code, text) = probe(node, flags);
    assert!(code == 1 && text.contains(reason), "{code}: {text}");
}
