//! Secret client properties given to `chronik-bench` appear in nothing that it writes or prints.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::{Broker, bench, test_dir};

const SECRET: &str = "hunter2";
const SHORT_LOAD: &str = "--rate 100 --warmup 100ms --duration 1s";

#[test]
fn results_and_reports_hold_no_secret() {
    let broker = Broker::start();
    let out = broker.dir().join("out");
    let secrets = format!(
        "-X sasl.password={SECRET} -Xsasl.password={SECRET} -X=sasl.password={SECRET} -X sasl.username={SECRET}"
    );
    let load = format!("-b {} {SHORT_LOAD} {secrets}", broker.bootstrap());
    run(&out.join("run"), &load);
    assert!(read_all(&out.join("run")).contains("sasl.password=***"));

    run(&out.join("soak"), &format!("soak {load}"));
    let soak = fs::read_dir(out.join("soak"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    let resume = format!("soak --resume {}", soak.display());
    let repeat = "repeat -X sasl.password";
    assert!(run(&out, &resume).contains(repeat));
    assert!(!run(&out, &format!("{resume} {secrets}")).contains("error:"));
    broker.finish();
}

#[test]
fn error_messages_hold_no_secret() {
    let dir = test_dir();
    let out = dir.path().join("out");
    for property in [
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
