//! An observer beside three voters: it follows the log, and never commits or campaigns on its own.

use chronik_fault::Fault;

use crate::mutants::Mutant;
use crate::nemesis::Plan;
use crate::run::catch_panic;
use crate::script::run_command;
use crate::trace::Trace;
use crate::world::World;

/// Node 4 observes. The leader reaches only the observer for a while; later the observer reaches no node.
const SCRIPT: &str = "run 14; join 4; change 1 learner 4; run 20; produce 1 0; run 5; \
    cut 1-2; cut 1-3; produce 1 1; run 2; produce 1 2; run 4; run 60; heal; run 60; \
    cut 4; run 100; heal; run 60";

fn run(mutant: Option<Mutant>) -> Result<(), String> {
    catch_panic(|| {
        let mut world = World::new(Plan::quiet(4, 3), Trace::default(), mutant);
        for command in SCRIPT.split(';') {
            let words = Vec::from_iter(command.split_whitespace());
            run_command(&mut world, words[0], &words[1..]);
        }
        let committed = |node: usize| world.nodes[node].hosted[&0].replica.group().committed();
        assert_eq!(committed(3), committed(1), "the observer catches up");
    })
}

#[test]
fn the_planted_observer_faults_are_detected() {
    assert_eq!(run(None), Ok(()));
    for (fault, symptom) in [
        (
            Fault::ObserverCountsForQuorum,
            "not on the disks of a majority",
        ),
        (
            Fault::ObserverServesUncommitted,
            "not on the disks of a majority",
        ),
        (Fault::ObserverCampaigns, "an observer never campaigns"),
    ] {
        let reason = run(Some(Mutant::Core(fault))).expect_err(fault.name());
        assert!(reason.contains(symptom), "{fault:?}: {reason}");
    }
}
