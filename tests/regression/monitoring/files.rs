//! The shipped files are valid, tested, documented, and link to pages that exist.

use std::fmt::Write as _;
use std::process::Command;

use xtask::workspace_dir;

use super::{ALERTS, CANARY_ALERTS, read};
use crate::support::drive;

#[test]
fn prometheus_and_alertmanager_accept_their_files_and_the_rule_tests_pass() {
    for line in [
        "promtool check config --lint-fatal prometheus.yml",
        "promtool check rules --lint-fatal recording-rules.yml alerts.yml canary-alerts.yml",
        "promtool test rules alerts.test.yml canary-alerts.test.yml",
        "amtool check-config alertmanager.yml",
    ] {
        let (program, arguments) = line.split_once(' ').unwrap();
        let mut command = Command::new(program);
        command.current_dir(workspace_dir().join("deploy/prometheus"));
        drive(line, command.args(arguments.split(' ')));
    }
}

#[test]
fn every_alert_has_a_rule_test_a_runbook_and_a_row_in_the_guide() {
    check_alerts(ALERTS, "docs/monitoring.md");
    check_alerts(CANARY_ALERTS, "docs/canary.md");
}

fn check_alerts(rule_file: &str, guide: &str) {
    let alerts = read(rule_file);
    let tests = read(&rule_file.replace(".yml", ".test.yml"));
    let mut table = "| alert | severity | after | meaning |\n|---|---|---|---|\n".to_owned();
    for alert in alerts.split("- alert: ").skip(1) {
        let name = alert.lines().next().unwrap();
        let find = |key| alert.lines().find_map(|line| line.trim().strip_prefix(key));
        let [severity, summary, _, runbook] =
            ["severity: ", "summary: ", "description: ", "runbook: docs/"]
                .map(|key| find(key).unwrap_or_else(|| panic!("{name} lacks `{key}`")));

        let mut cases = tests.split("- name: ");
        let case = cases.find(|case| case.lines().next() == Some(name));
        let case = case.unwrap_or_else(|| panic!("{name} has no rule test"));
        let fires = format!("severity=\"{severity}\"");
        assert!(case.contains(&fires), "{name} never fires as {severity}");
        assert!(case.contains("exp_samples: []"), "{name} always fires");

        let (page, anchor) = runbook.split_once('#').unwrap_or((runbook, ""));
        let page = read(&format!("docs/{page}")).to_lowercase();
        let heading = format!("# {}", anchor.replace('-', " "));
        assert!(page.contains(&heading), "{name}: {runbook}");

        let after = find("for: ").unwrap_or("0s");
        let row = format!("| [{name}]({runbook}) | {severity} | {after} | {summary} |");
        writeln!(table, "{row}").unwrap();
    }

    let is_fresh = read(guide).contains(&format!("{table}\n"));
    assert!(is_fresh, "{guide} needs this table:\n{table}");
}
