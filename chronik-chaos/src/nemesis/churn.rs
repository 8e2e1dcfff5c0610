//! Creates and deletes topics while other topics are being written to. With `delay`, each topic lives that long and
//! gets records, which its retention soon deletes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use super::filler::produce_record;
use super::{Active, FaultState, NemesisError, Proof, World};
use crate::kafka::{Endpoint, create_topic, delete_topic, error_code};
use crate::workload::spawn;

const PARTITIONS: i32 = 6;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(50);
const RECORD_BYTES: usize = 64 << 10;
/// The records of about two seconds.
const RETENTION_BYTES: u64 = 2 << 20;

/// The threads that create and delete topics.
#[derive(Debug)]
pub(super) struct Churn {
    should_stop: Arc<AtomicBool>,
    completed: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

pub(super) fn start(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut churn = Churn {
        should_stop: Arc::default(),
        completed: Arc::default(),
        threads: Vec::new(),
    };
    let replicas = i16::try_from(world.target.nodes.len().min(3)).expect("at most three");
    let lifetime = active.with.delay.unwrap_or_default().0;
    for number in &active.victims.nodes {
        let endpoint = world.target.node(*number).endpoint.clone();
        let number = *number;
        let should_stop = Arc::clone(&churn.should_stop);
        let completed = Arc::clone(&churn.completed);
        let work = move || {
            churn_topics(
                &endpoint,
                number,
                replicas,
                lifetime,
                &should_stop,
                &completed,
            )
        };
        let thread = spawn("churn", world.network.as_ref(), work);
        churn
            .threads
            .push(thread.map_err(Active::node_error("start the topic churn", number))?);
    }

    active.state = FaultState::Churn(churn);
    Ok(())
}

pub(super) fn end(active: Active) -> Result<Option<Proof>, NemesisError> {
    let FaultState::Churn(churn) = active.state else {
        return Ok(None);
    };

    churn.should_stop.store(true, Ordering::Relaxed);
    for thread in churn.threads {
        if let Err(panic) = thread.join() {
            std::panic::resume_unwind(panic);
        }
    }

    Ok(Some(match churn.completed.load(Ordering::Relaxed) {
        0 => Err("no topic was created and deleted".into()),
        completed => Ok(format!("{completed} topics created and deleted")),
    }))
}

fn churn_topics(
    endpoint: &Endpoint,
    node: u32,
    replicas: i16,
    lifetime: Duration,
    should_stop: &AtomicBool,
    completed: &AtomicU64,
) {
    for index in 0u64.. {
        if should_stop.load(Ordering::Relaxed) {
            return;
        }

        let name = format!("churn-{node}-{index}");
        let done = endpoint.connect(CALL_TIMEOUT).and_then(|mut connection| {
            let configs = &[("retention.bytes", RETENTION_BYTES.to_string())];
            create_topic(
                &mut connection,
                &name,
                PARTITIONS,
                replicas,
                configs,
                CALL_TIMEOUT,
            )?;

            let created = Instant::now();
            sleep(PAUSE);
            while created.elapsed() < lifetime && !should_stop.load(Ordering::Relaxed) {
                produce_record(std::slice::from_ref(endpoint), &name, RECORD_BYTES);
                sleep(PAUSE);
            }
            delete_topic(&mut connection, &name, CALL_TIMEOUT)
        });

        if matches!(done, Ok(error_code::NONE)) {
            completed.fetch_add(1, Ordering::Relaxed);
        }
        sleep(PAUSE);
    }
}
