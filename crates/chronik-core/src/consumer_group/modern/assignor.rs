//! The assignors: from subscriptions and the previous targets to new targets.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::Catalog;
use crate::consumer_group::message::Partitions;
use crate::consumer_group::work::{self, Work};
use crate::ids::TopicId;

/// Bounds the search for a better balance, in lookups of a class's least loaded member. A group whose members subscribe
/// alike needs a few per partition. Only one with very many overlapping subscriptions gets here, and is then left with
/// an assignment that is complete but less even.
const BALANCING_LOOKUPS_MAX: usize = 5_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Assignor {
    /// Balances the number of partitions, and moves few.
    Uniform,
    /// Divides each topic into ranges, so that equal partition numbers of equal topics go to one member.
    Range,
}

/// The topics that exist among those that a member subscribes to, with their partition counts.
type Subscription = BTreeMap<TopicId, i32>;

/// The members that name the same topics, or that have the same pattern. A member can be in one class of each kind.
pub(super) struct Class {
    topics: Subscription,
    /// The numbers of the members, in ascending order.
    members: Vec<usize>,
}

impl Class {
    pub(super) fn new(names: &BTreeSet<String>, members: Vec<usize>, catalog: &Catalog) -> Class {
        let topics = names
            .iter()
            .filter_map(|name| catalog.topic(name))
            .map(|topic| (topic.id, topic.partitions.len() as i32))
            .collect();
        Class { topics, members }
    }
}

impl Assignor {
    pub(super) fn from_name(name: &str) -> Option<Assignor> {
        let mut all = [Assignor::Uniform, Assignor::Range].into_iter();
        all.find(|assignor| assignor.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
        }
    }

    /// `before` and the result have one element per member.
    pub(super) fn assign(self, classes: &[Class], before: &[Partitions]) -> Vec<Partitions> {
        match self {
            Assignor::Uniform => assign_uniformly(classes, before),
            Assignor::Range => assign_ranges(classes, before.len()),
        }
    }
}

/// A topic's partition count, and the numbers of the classes that subscribe to it.
#[derive(Default)]
struct Subscribed {
    partitions: i32,
    classes: Vec<usize>,
}

fn index_by_topic(classes: &[Class]) -> BTreeMap<TopicId, Subscribed> {
    let mut topics: BTreeMap<TopicId, Subscribed> = BTreeMap::new();
    for (number, class) in classes.iter().enumerate() {
        for (topic, partitions) in &class.topics {
            let subscribed = topics.entry(*topic).or_default();
            subscribed.partitions = *partitions;
            subscribed.classes.push(number);
        }
    }
    topics
}

fn assign_ranges(classes: &[Class], member_count: usize) -> Vec<Partitions> {
    let mut targets = vec![Partitions::new(); member_count];
    for (topic, subscribed) in index_by_topic(classes) {
        let count = subscribed.partitions;
        let mut subscribers: Vec<usize> = Vec::new();
        for class in subscribed.classes {
            // Further members would get nothing.
            subscribers.extend(classes[class].members.iter().take(count as usize));
        }
        subscribers.sort_unstable();
        subscribers.dedup();

        let mut left = 0..count;
        for (position, member) in subscribers.iter().enumerate() {
            let share = left.len().div_ceil(subscribers.len() - position);
            targets[*member].extend(left.by_ref().take(share).map(|index| (topic, index)));
        }
    }

    targets
}

/// Members keep what they had, the rest goes to the least loaded subscribers, and then single partitions move until no
/// move improves the balance.
fn assign_uniformly(classes: &[Class], before: &[Partitions]) -> Vec<Partitions> {
    let topics = index_by_topic(classes);
    let mut loads = Loads::new(classes, before.len());

    let mut taken = Partitions::new();
    for (member, before) in before.iter().enumerate() {
        for (topic, index) in before.iter().copied() {
            let count = loads.classes_of[member]
                .iter()
                .find_map(|class| classes[*class].topics.get(&topic));
            let exists = count.is_some_and(|count| (0..*count).contains(&index));
            if exists && taken.insert((topic, index)) {
                loads.give(member, topic, index);
            }
        }
    }

    for (topic, subscribed) in &topics {
        let free = (0..subscribed.partitions).filter(|index| !taken.contains(&(*topic, *index)));
        loads.distribute(*topic, &subscribed.classes, free);
    }

    // Each move lowers the sum of the squared loads, so this ends.
    while loads.move_from_most_loaded(&topics) {}
    let flatten = |held: BTreeMap<TopicId, Vec<i32>>| {
        held.into_iter()
            .flat_map(|(topic, indexes)| indexes.into_iter().map(move |index| (topic, index)))
            .collect()
    };
    loads.held.into_iter().map(flatten).collect()
}

/// Members by load. The usual group has one class, and so one queue.
struct Loads {
    held: Vec<BTreeMap<TopicId, Vec<i32>>>,
    load: Vec<usize>,
    classes_of: Vec<Vec<usize>>,
    /// For each class, its members as (load, member).
    queues: Vec<BTreeSet<(usize, usize)>>,
    lookups_left: usize,
}

impl Loads {
    fn new(classes: &[Class], member_count: usize) -> Loads {
        let mut loads = Loads {
            held: vec![BTreeMap::new(); member_count],
            load: vec![0; member_count],
            classes_of: vec![Vec::new(); member_count],
            queues: vec![BTreeSet::new(); classes.len()],
            lookups_left: BALANCING_LOOKUPS_MAX,
        };

        for (number, class) in classes.iter().enumerate() {
            for member in &class.members {
                loads.classes_of[*member].push(number);
                loads.queues[number].insert((0, *member));
            }
        }
        loads
    }

    /// Returns the load and the number of a class's least loaded member.
    fn least_loaded(&self, class: usize) -> (usize, usize) {
        work::count(Work::LoadLookup);
        *self.queues[class].first().expect("a class has a member")
    }

    /// Gives each of a topic's free partitions to the subscriber that has the least load at that point.
    fn distribute(&mut self, topic: TopicId, classes: &[usize], free: impl Iterator<Item = i32>) {
        let mut candidates: BTreeSet<_> = classes
            .iter()
            .map(|class| (self.least_loaded(*class), *class))
            .collect();

        let mut free = free.peekable();
        while let Some(&index) = free.peek() {
            let ((load, member), class) =
                candidates.pop_first().expect("the topic has a subscriber");

            // The entry is outdated if the member has got a partition through its other class.
            if load == self.load[member] {
                self.give(member, topic, index);
                free.next();
            }
            candidates.insert((self.least_loaded(class), class));
        }
    }

    fn give(&mut self, member: usize, topic: TopicId, index: i32) {
        self.held[member].entry(topic).or_default().push(index);
        self.set_load(member, self.load[member] + 1);
    }

    fn set_load(&mut self, member: usize, load: usize) {
        let old_load = std::mem::replace(&mut self.load[member], load);
        for class in &self.classes_of[member] {
            self.queues[*class].remove(&(old_load, member));
            self.queues[*class].insert((load, member));
        }
    }

    /// Moves partitions until each member has found none of its topics worth giving away; returns whether one moved.
    fn move_from_most_loaded(&mut self, topics: &BTreeMap<TopicId, Subscribed>) -> bool {
        let mut donors: BTreeSet<(usize, usize)> = self.queues.iter().flatten().copied().collect();
        // A donor continues with the topic of its last move, and leaves the earlier ones to the next pass.
        let mut cursors = vec![TopicId::ZERO; self.load.len()];
        let mut has_moved = false;

        while let Some((load, donor)) = donors.pop_last() {
            let Some((topic, receiver)) = self.find_move(donor, cursors[donor], topics) else {
                continue;
            };
            cursors[donor] = topic;
            donors.remove(&(self.load[receiver], receiver));

            let indexes = self.held[donor].entry(topic).or_default();
            let index = indexes.pop().expect("the donor has one");
            if indexes.is_empty() {
                self.held[donor].remove(&topic);
            }
            self.set_load(donor, load - 1);
            self.give(receiver, topic, index);

            donors.insert((self.load[donor], donor));
            donors.insert((self.load[receiver], receiver));
            has_moved = true;
        }

        has_moved
    }

    /// Returns a topic of the donor, and a subscriber of it that has at least two partitions less.
    fn find_move(
        &mut self,
        donor: usize,
        from: TopicId,
        topics: &BTreeMap<TopicId, Subscribed>,
    ) -> Option<(TopicId, usize)> {
        for (topic, _) in self.held[donor].range(from..) {
            let classes = &topics[topic].classes;
            self.lookups_left = self.lookups_left.checked_sub(classes.len())?;

            let (least, receiver) = classes
                .iter()
                .map(|class| self.least_loaded(*class))
                .min()?;
            if least + 1 < self.load[donor] {
                return Some((*topic, receiver));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn subscription(mask: u8, counts: &[i32]) -> Subscription {
        let topics = (0..).zip(counts).filter(|(bit, _)| mask >> bit & 1 == 1);
        let topics = topics.map(|(bit, count)| (TopicId([bit; 16]), *count));
        topics.collect()
    }

    /// Also checks that classes do not change the result.
    fn assign(
        assignor: Assignor,
        members: &[Subscription],
        before: &[Partitions],
    ) -> Vec<Partitions> {
        let mut before = before.to_vec();
        before.resize(members.len(), Partitions::new());

        let mut classes = Vec::new();
        for topics in BTreeSet::from_iter(members.iter().cloned()) {
            let members =
                Vec::from_iter((0..members.len()).filter(|member| members[*member] == topics));
            classes.push(Class { topics, members });
        }
        let targets = assignor.assign(&classes, &before);

        let singles = class_for_each(members);
        assert_eq!(targets, assignor.assign(&singles, &before));
        classes.extend(singles);
        assert_eq!(targets, assignor.assign(&classes, &before));
        targets
    }

    fn class_for_each(members: &[Subscription]) -> Vec<Class> {
        members
            .iter()
            .enumerate()
            .map(|(member, topics)| Class {
                topics: topics.clone(),
                members: vec![member],
            })
            .collect()
    }

    #[test]
    fn many_different_subscriptions_cost_bounded_work() {
        const MEMBERS: usize = 1_000;
        const PARTITIONS: usize = 20_000;
        let classes = class_for_each(&vec![subscription(1, &[PARTITIONS as i32]); MEMBERS]);

        let mut before = vec![Partitions::new(); MEMBERS];
        let fresh = Assignor::Uniform.assign(&classes, &before);
        assert!(
            fresh
                .iter()
                .all(|target| target.len() == PARTITIONS / MEMBERS)
        );
        assert!(work::take(Work::LoadLookup) < BALANCING_LOOKUPS_MAX);

        before[0] = fresh.into_iter().flatten().collect();
        let moved = Assignor::Uniform.assign(&classes, &before);
        assert_eq!(moved.iter().map(Partitions::len).sum::<usize>(), PARTITIONS);
        assert!(work::take(Work::LoadLookup) <= BALANCING_LOOKUPS_MAX + MEMBERS);
    }

    proptest! {
        #[test]
        fn each_partition_goes_to_one_subscriber(
            counts in prop::collection::vec(1..12, 4),
            masks in prop::collection::vec((0..16_u8, 0..16_u8), 1..7),
        ) {
            let (old, members): (Vec<_>, Vec<_>) =
                masks.iter().map(|(old, new)| (subscription(*old, &[9; 4]), subscription(*new, &counts))).unzip();
            let before = assign(Assignor::Range, &old, &[]);
            let all: Partitions = members.iter().flatten().flat_map(|(topic, count)| (0..*count).map(|index| (*topic, index))).collect();
            for assignor in [Assignor::Uniform, Assignor::Range] {
                let targets = assign(assignor, &members, &before);
                prop_assert_eq!(targets.iter().map(Partitions::len).sum::<usize>(), all.len());
                prop_assert_eq!(&targets.iter().flatten().copied().collect::<Partitions>(), &all);
                prop_assert_eq!(&assign(assignor, &members, &targets), &targets);
                for (member, target) in members.iter().zip(&targets) {
                    for (topic, _) in target {
                        prop_assert!(member.contains_key(topic));
                        let mut others = members.iter().zip(&targets).filter(|(other, _)| other.contains_key(topic));
                        prop_assert!(assignor == Assignor::Range || others.all(|(_, other)| other.len() + 1 >= target.len()));
                    }
                }
            }
        }

        #[test]
        fn a_join_moves_partitions_only_to_the_new_member(counts in prop::collection::vec(1..30, 3), size in 1..8_usize) {
            let members = vec![subscription(7, &counts); size + 1];
            let mut before = assign(Assignor::Uniform, &members[1..], &vec![Partitions::new(); size]);
            before.push(Partitions::new());
            let after = assign(Assignor::Uniform, &members, &before);
            prop_assert!((0..size).all(|member| after[member].is_subset(&before[member])));
        }
    }

    #[test]
    fn ranges_keep_equal_partition_numbers_together() {
        let targets = assign(Assignor::Range, &vec![subscription(3, &[3, 3]); 2], &[]);
        let indexes =
            |member: usize| Vec::from_iter(targets[member].iter().map(|partition| partition.1));
        assert_eq!((indexes(0), indexes(1)), (vec![0, 1, 0, 1], vec![2, 2]));
    }
}
