//! Secret client properties given to `chronik-bench` appear in nothing that it writes or prints.

use std::fs;
use std::path::Path;
use std::process::Command;

use chronik_local::{Security, wait};

use crate::support::bench_load::Load;
use crate::support::security::{TIMEOUT, secured_options};
use crate::support::{Broker, bench, test_dir};

const SECRET: &str = "hunter2";
const SHORT_LOAD: &str = "--min-free-disk 0 --rate 100 --warmup 100ms --duration 1s";

#[test]
fn a_secured_cluster_is_loaded_and_results_hold_no_secret() {
    let dir = test_dir();
    let (options, security) = secured_options(&dir);
    fs::write(
        security.dir().join("bootstrap-user"),
        format!("admin:{SECRET}"),
    )
    .unwrap();
    fs::write(security.password_file(), SECRET).unwrap();
    let security = Security::open(security.dir(), security.level()).unwrap();
    let broker = Broker::of(options.secured(&security).start().unwrap(), dir);
    let out = broker.dir().join("out");
    let write_config = |name: &str, password: &str| {
        let file = broker.dir().join(name);
        let properties = security.user("admin", password).kafka_properties();
        let lines = properties
            .iter()
            .map(|(key, value)| format!("{key}={}\n", value.expose()));
        fs::write(&file, lines.collect::<String>()).unwrap();
        format!("--client-config {}", file.display())
    };
    let config = write_config("right", SECRET);
    let load = format!("-b {} {SHORT_LOAD} {config}", broker.bootstrap());
    for (name, line) in [
        ("run", format!("{load} --mode e2e")),
        ("connections", format!("{load} --mode connect")),
    ] {
        let printed = run(&out.join(name), &line);
        assert!(!printed.contains("error:"), "{printed}");
        assert!(read_all(&out.join(name)).contains("user.sasl.password"));
    }
    let wrong = write_config("wrong", &format!("{SECRET}!"));
    let line = format!(
        "-b {} {wrong} -X socket.connection.setup.timeout.ms=3000",
        broker.bootstrap()
    );
    assert!(run(&out, &line).contains("error:"));

    // An agent has its own credentials, and serves only callers with its token.
    let token = broker.dir().join("token");
    fs::write(&token, format!("{SECRET}-token")).unwrap();
    let [cert, key] = security.node_paths(1);
    let line = format!(
        "agent --listen 127.0.0.1:0 {config} --token-file {} --cert {} --key {}",
        token.display(),
        cert.display(),
        key.display()
    );
    let agent = Load::subcommand(broker.dir(), &line);
    let address = wait::until("an agent", TIMEOUT, || {
        let log = agent.log();
        Some(
            log.lines()
                .find_map(|line| line.strip_prefix("listening on "))?
                .to_owned(),
        )
    })
    .unwrap();
    let plaintext = format!("{load} --agents {address}");
    assert!(run(&out, &plaintext).contains("error:"));
    let without_token = format!("{plaintext} --agent-ca {}", security.ca().display());
    assert!(run(&out, &without_token).contains("wrong or missing token"));
    let printed = run(
        &out,
        &format!("{without_token} --agent-token-file {}", token.display()),
    );
    assert!(!printed.contains("error:"), "{printed}");
    assert!(!agent.log().contains(SECRET));
    assert!(!agent.result().to_string().contains(SECRET));
    assert!(run(&out, "agent --listen 0.0.0.0:0").contains("--insecure"));
    broker.finish();
}

#[test]
fn error_messages_hold_no_secret() {
    let dir = test_dir();
    let out = dir.path().join("out");
    for property in [
        format!("sasl.password={SECRET}"),
        format!("sasl.pasword.secret={SECRET}"),
        format!("sasl.password:{SECRET}"),
    ] {
        let output = run(&out, &format!("-b 127.0.0.1:1 {SHORT_LOAD} -X {property}"));
        assert!(output.contains("error:"), "{output}");
    }

    let suite = dir.path().join("suite.toml");
    let definition = format!(
        "name = 's'\nabout = ''\ntargets = [{{ name = 't', bootstrap = '127.0.0.1:1' }}]\n\
         workloads = [{{ name = 'w', arguments = '{SHORT_LOAD} -X sasl.password={SECRET}' }}]\n"
    );
    fs::write(&suite, definition).unwrap();
    assert!(run(&out, &format!("suite {}", suite.display())).contains("--client-config"));
}

/// Returns the tool's output, after checking it and all files below `out` for the secret.
fn run(out: &Path, line: &str) -> String {
    fs::create_dir_all(out).unwrap();
    let mut command = Command::new(bench());
    let output = command
        .args(line.split_whitespace())
        .arg("--out")
        .arg(out)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(!printed.contains(SECRET), "{printed}");
    assert!(
        !read_all(out).contains(SECRET),
        "a file below {}",
        out.display()
    );
    printed
}

fn read_all(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .map(|entry| read_all(&entry.unwrap().path()))
            .collect(),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned(),
    }
}
