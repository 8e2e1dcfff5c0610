//! Checks the exact output of the same result in every format.

use serde_json::json;

use super::*;

fn report() -> Report {
    let rows = vec![
        json!({"node": 1, "state": "ready"}),
        json!({"node": 12, "state": "gone"}),
    ];
    let columns = [
        Column::number("node"),
        Column::text("state"),
        Column::text("note").wide(),
    ];
    let mut table = Table::new(&columns);
    table.row(vec![
        1.into(),
        Cell::toned(Tone::Good, "ready"),
        "a\tb".into(),
    ]);
    table.row(vec![
        12.into(),
        Cell::toned(Tone::Bad, "gone"),
        Cell::none(),
    ]);

    Report {
        rows: Rows::Field("nodes"),
        headlines: vec![(Tone::Strong, "cluster c".to_owned())],
        tables: vec![table],
        footers: vec![(Tone::Plain, "2 nodes".to_owned())],
        ..Report::of("NodeList", "c", &json!({ "nodes": rows }))
    }
}

fn printer(format: Format) -> Printer {
    Printer {
        format,
        headers: true,
        ..Printer::default()
    }
}

fn text(printer: &Printer) -> String {
    printer.render(&report()).unwrap()
}

#[test]
fn tables_are_aligned_without_trailing_spaces() {
    let expected = "cluster c\n\nNODE  STATE\n   1  ready\n  12  gone\n\n2 nodes\n";
    assert_eq!(text(&printer(Format::Table)), expected);
    assert!(text(&printer(Format::Wide)).contains("NODE  STATE  NOTE\n"));
}

#[test]
fn lines_are_truncated_by_visible_width() {
    let narrow = Printer {
        width: Some(8),
        paint: Paint { is_on: true },
        ..printer(Format::Table)
    };
    let text = text(&narrow);
    assert!(
        text.contains("\x1b[1mNODE\x1b[0m\x1b[1m  S\x1b[0m>\n"),
        "{text:?}"
    );
}

#[test]
fn tsv_and_jsonl_print_one_row_per_line() {
    let expected = "node\tstate\tnote\n1\tready\ta b\n12\tgone\t-\n";
    assert_eq!(text(&printer(Format::Tsv)), expected);
    let lines = text(&printer(Format::Jsonl));
    assert_eq!(
        lines,
        "{\"node\":1,\"state\":\"ready\"}\n{\"node\":12,\"state\":\"gone\"}\n"
    );
}

#[test]
fn columns_are_selected_by_name_and_unknown_ones_rejected() {
    let chosen = Printer {
        columns: vec!["STATE".to_owned()],
        headers: false,
        ..printer(Format::Table)
    };
    assert_eq!(text(&chosen), "ready\ngone\n");

    let unknown = Printer {
        columns: vec!["colour".to_owned()],
        ..printer(Format::Tsv)
    };
    let failure = unknown.render(&report()).unwrap_err();
    assert_eq!(
        (failure.code(), failure.error.hint.as_str()),
        (2, "--columns node,state,note")
    );
}

#[test]
fn yaml_represents_the_same_tree_as_json() {
    let value =
        json!({"kind": "X", "v": 1, "list": [{"a": "true"}, []], "text": "a: b", "none": null});
    let expected =
        "kind: X\nlist:\n  -\n    a: \"true\"\n  - []\nnone: null\ntext: \"a: b\"\nv: 1\n";
    assert_eq!(yaml::document(&value), expected);
}

#[test]
fn sizes_and_durations_are_compact() {
    assert_eq!(bytes(7), "7 B");
    assert_eq!(bytes(1536), "1.5 KiB");
    assert_eq!(bytes(200 << 20), "200 MiB");
    let spans: Vec<String> = [12, 3_400, 310_000, 7_380_000, 349_200_000]
        .map(duration_ms)
        .to_vec();
    assert_eq!(spans, ["12ms", "3.4s", "5m10s", "2h03m", "4d01h"]);
}

#[test]
fn a_name_cannot_forge_a_line() {
    let name = "billing\nchronik_check_status 0";
    let mut forged = report();
    forged.headlines[0].1 = name.to_owned();
    forged.tables[0].row(vec![2.into(), name.into(), Cell::none()]);

    let text = printer(Format::Table).render(&forged).unwrap();
    assert_eq!(text.matches(r"billing\nchronik").count(), 2, "{text}");
}
