//! Offsets across the deletion and re-creation of their topic, whichever of the two a coordinator has seen.

use std::collections::VecDeque;

use super::transactions::{commit_request, end, enlistment, fetch_request};
use crate::catalog::{Catalog, Command, NewTopic};
use crate::consumer_group::coordinator::{Action, Event};
use crate::consumer_group::message::Stability;
use crate::consumer_group::{Config, Coordinator, GroupError, Image, Reply, Request};
use crate::coordinator::{StateMachine, Ticket};
use crate::ids::{NodeId, TopicId};
use crate::transaction::Outcome;

#[test]
fn a_successor_deletes_the_offsets_of_a_topic_that_was_created_again() {
    let mut first = load(&Image::default(), 1);
    serve(
        &mut first,
        Request::CommitOffsets(commit_request("g", 0, 50)),
    );
    commit_in_transaction(&mut first);

    let mut second = load(first.image(), 2);
    assert_eq!(
        fetch(&mut second),
        Err(GroupError::CoordinatorLoadInProgress)
    );
    step(&mut second, Event::CatalogConfirmed);
    end_transaction(&mut second);
    assert_eq!(fetch(&mut second), Ok(vec![-1, -1]));
    assert!(second.image().group("g").is_none());
}

#[test]
fn a_successor_with_an_older_catalog_keeps_the_offsets_of_a_topic_that_it_does_not_know() {
    let mut first = load(&Image::default(), 3);
    serve(
        &mut first,
        Request::CommitOffsets(commit_request("g", 0, 50)),
    );

    let mut second = load(first.image(), 1);
    second.observe_catalog(&catalog(2));
    report_deletion(&mut second);
    assert_eq!(
        fetch(&mut second),
        Err(GroupError::CoordinatorLoadInProgress)
    );

    second.observe_catalog(&catalog(3));
    step(&mut second, Event::CatalogConfirmed);
    assert_eq!(fetch(&mut second), Ok(vec![50, -1]));
}

#[test]
fn a_late_report_of_a_deletion_spares_the_offsets_of_the_new_topic() {
    let mut coordinator = load(&Image::default(), 1);
    serve(
        &mut coordinator,
        Request::CommitOffsets(commit_request("g", 0, 50)),
    );
    coordinator.observe_catalog(&catalog(2));
    assert_eq!(fetch(&mut coordinator), Ok(vec![-1, -1]));

    serve(
        &mut coordinator,
        Request::CommitOffsets(commit_request("g", 0, 3)),
    );
    commit_in_transaction(&mut coordinator);
    report_deletion(&mut coordinator);
    end_transaction(&mut coordinator);
    assert_eq!(fetch(&mut coordinator), Ok(vec![3, 7]));
}

/// Returns the catalog after the topic was created this many times.
fn catalog(creations: u8) -> Catalog {
    let topic = NewTopic {
        name: "t".to_owned(),
        id: TopicId([creations; 16]),
        internal: false,
        partitions: vec![vec![NodeId(1)]; 2],
        configs: Vec::new(),
    };

    let mut catalog = Catalog::default();
    catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![topic],
        max_partitions: 9,
    });
    catalog.version = creations.into();
    catalog
}

fn load(image: &Image, creations: u8) -> Coordinator {
    let image = Image::restore(&image.snapshot()).unwrap();
    let mut coordinator = Coordinator::load(Config::default(), image, 0);
    coordinator.observe_catalog(&catalog(creations));
    coordinator
}

fn commit_in_transaction(coordinator: &mut Coordinator) {
    let request = Request::CommitTransactionalOffsets(commit_request("g", 1, 7), enlistment(1, 1));
    serve(coordinator, request);
}

fn end_transaction(coordinator: &mut Coordinator) {
    serve(
        coordinator,
        Request::EndTransaction(end(1, 1, Outcome::Commit)),
    );
}

fn report_deletion(coordinator: &mut Coordinator) {
    let topics = ["t".to_owned()].into();
    step(coordinator, Event::TopicsDeleted { topics });
}

fn fetch(coordinator: &mut Coordinator) -> Result<Vec<i64>, GroupError> {
    let Reply::FetchOffsets(topics) = serve(coordinator, fetch_request("g", Stability::Any)) else {
        panic!("a fetch gets its own kind of reply");
    };
    let partitions = topics?.remove(0).partitions;
    Ok(partitions.iter().map(|fetched| fetched.offset).collect())
}

fn serve(coordinator: &mut Coordinator, request: Request) -> Reply {
    let ticket = Ticket(0);
    step(coordinator, Event::Request { ticket, request }).unwrap()
}

/// Completes every append that the event leads to, and returns the reply if there is one.
fn step(coordinator: &mut Coordinator, event: Event) -> Option<Reply> {
    let mut events = VecDeque::from([event]);
    let mut last_reply = None;
    while let Some(event) = events.pop_front() {
        let mut actions = Vec::new();
        coordinator.step(0, event, &mut actions);
        for action in actions {
            match action {
                Action::Reply { reply, .. } => last_reply = Some(reply),
                Action::Append { token, .. }
                | Action::AppendTransactional { token, .. }
                | Action::AppendMarker { token, .. } => events.push_back(Event::Appended {
                    token,
                    result: Ok(()),
                }),
            }
        }
    }
    last_reply
}
