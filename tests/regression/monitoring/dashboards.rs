//! What Grafana makes of the dashboards, judged by their JSON.

use std::collections::BTreeSet;
use std::fs;

use chronik_admin::lag::Status;
use serde_json::Value;
use xtask::workspace_dir;

use super::{find_panel, load_dashboards, read};
use crate::support::choice;

#[test]
fn the_dashboards_are_fresh() {
    for (path, text) in xtask::dashboards::files() {
        if choice("CHRONIK_BLESS").is_some() {
            fs::write(workspace_dir().join(&path), &text).unwrap();
        }

        // Compared as values: the order of keys depends on the features of serde_json.
        let kept: Value = serde_json::from_str(&read(&path)).unwrap();
        let generated: Value = serde_json::from_str(&text).unwrap();
        assert!(
            kept == generated,
            "{path} is stale; write it again with: cargo xtask docs"
        );
    }
}

#[test]
fn a_tile_is_green_only_if_it_is_known_to_be_fine() {
    for (title, fine, broken, colour) in [
        ("Nodes down", 0.0, 1.0, "red"),
        ("Metadata leaders", 1.0, 0.0, "red"),
        ("Offline partitions", 0.0, 37.0, "red"),
        ("Under min ISR", 0.0, 1.0, "red"),
        ("Under-replicated", 0.0, 1.0, "orange"),
        ("Groups in trouble", 0.0, 1.0, "orange"),
    ] {
        let tile = find_panel(title);
        assert_eq!(colour_of(&tile, Some(fine)), "green", "{title}");
        assert_eq!(colour_of(&tile, Some(broken)), colour, "{title}");
        assert_ne!(colour_of(&tile, None), "green", "{title}");
    }
}

/// Grafana takes the last step that the value has reached. The first step has no value, and every value reaches it.
fn colour_of(tile: &Value, value: Option<f64>) -> &str {
    let defaults = &tile["fieldConfig"]["defaults"];
    assert_eq!(defaults["color"]["mode"], "thresholds");
    let steps = defaults["thresholds"]["steps"].as_array().unwrap();
    let reached = steps.iter().rfind(|step| step["value"].as_f64() <= value);
    reached.unwrap()["color"].as_str().unwrap()
}

#[test]
fn the_table_of_groups_has_a_colour_for_every_status() {
    let table = find_panel("Lagging groups");
    let colours = table
        .pointer("/fieldConfig/overrides/0/properties/0/value/0/options")
        .unwrap();
    for status in Status::ALL {
        let colour = colours[status.name()]["color"].as_str().unwrap();
        assert_eq!(colour == "green", status == Status::Ok);
    }
}

#[test]
fn a_dashboard_defines_exactly_the_variables_that_it_uses() {
    let mut all = BTreeSet::new();
    for dashboard in load_dashboards() {
        let panels = dashboard["panels"].to_string();
        let variables = dashboard["templating"]["list"].as_array().unwrap();
        for name in ["cluster", "node", "topic", "group"] {
            let is_defined = variables.iter().any(|variable| variable["name"] == name);
            assert_eq!(is_defined, panels.contains(&format!("${name}")), "{name}");
            if is_defined {
                all.insert(name);
            }
        }
    }
    assert_eq!(all.len(), 4);
}

#[test]
fn the_panels_are_in_rows_and_fill_the_grid_without_overlap() {
    for dashboard in load_dashboards() {
        assert_eq!(dashboard["panels"][0]["type"], "row");

        let mut next = (0, 0);
        for panel in dashboard["panels"].as_array().unwrap() {
            let [x, y, width, height] =
                ["x", "y", "w", "h"].map(|key| panel["gridPos"][key].as_u64().unwrap());
            assert_eq!((x, y), next, "{panel}");
            next = if x + width == 24 {
                (0, y + height)
            } else {
                (x + width, y)
            };
        }
        assert_eq!(next.0, 0);
    }
}
