//! The shortest use of the checker: a record that was refused is read nevertheless.

use chronik_check::{Checker, Contract, history::Reader};

#[test]
fn a_history_is_fed_to_the_checker_line_by_line() {
    let history = br#"{"time_ns":1,"proc":1,"action":{"send_invoke":{"op":1,"partition":"t/0","value":[1,0,0],"count":1,"acks":-1}}}
{"time_ns":2,"proc":1,"action":{"send_end":{"op":1,"outcome":"fail","attempts":[{"result":"MESSAGE_TOO_LARGE"}]}}}
{"time_ns":3,"proc":2,"action":{"poll":{"op":2,"mode":"assign","records":[["t/0",[{"offset":0,"content":{"value":[1,0,0]},"leader_epoch":1,"count":1}]]]}}}"#;
    let mut checker = Checker::offline(Contract::Chronik);
    for event in Reader::new(&history[..]) {
        let (line, event) = event.unwrap();
        checker.feed(line, &event).unwrap();
    }
    let report = checker.finish();
    assert_eq!(report.findings[0].anomaly.name(), "aborted-read");
    assert_eq!(report.findings[0].lines, [1, 2, 3]);
}
