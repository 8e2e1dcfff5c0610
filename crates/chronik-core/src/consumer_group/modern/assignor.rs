//! The assignors: from subscriptions and the previous targets to new targets.

use std::collections::{BTreeMap, BTreeSet};

use crate::consumer_group::message::Partitions;
use crate::ids::TopicId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Assignor {
    /// Balances the number of partitions, and moves few.
    Uniform,
    /// Divides each topic into ranges, so that equal partition numbers of equal topics go to one member.
    Range,
}

/// The topics that exist among those that a member subscribes to, with their partition counts.
pub(super) type Subscription = BTreeMap<TopicId, i32>;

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

    /// Members with equal subscriptions form a class. `class_of`, `before` and the result have one element per member.
    pub(super) fn assign(
        self,
        classes: &[Subscription],
        class_of: &[usize],
        before: &[Partitions],
    ) -> Vec<Partitions> {
        match self {
            Assignor::Uniform => assign_uniformly(classes, class_of, before),
            Assignor::Range => assign_ranges(classes, class_of),
        }
    }
}

fn assign_ranges(classes: &[Subscription], class_of: &[usize]) -> Vec<Partitions> {
    let mut members = vec![Vec::new(); classes.len()];
    for (member, class) in class_of.iter().enumerate() {
        members[*class].push(member);
    }

    let mut subscribers: BTreeMap<(TopicId, i32), Vec<usize>> = BTreeMap::new();
    for (members, subscription) in members.iter().zip(classes) {
        for (topic, count) in subscription {
            let of_topic = subscribers.entry((*topic, *count)).or_default();
            // Further members would get nothing.
            of_topic.extend(members.iter().take(*count as usize));
        }
    }

    let mut targets = vec![Partitions::new(); class_of.len()];
    for ((topic, count), mut subscribers) in subscribers {
        subscribers.sort_unstable();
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
fn assign_uniformly(
    classes: &[Subscription],
    class_of: &[usize],
    before: &[Partitions],
) -> Vec<Partitions> {
    let mut loads = Loads::new(classes, class_of);
    let mut taken = Partitions::new();
    for (member, (class, before)) in class_of.iter().zip(before).enumerate() {
        let subscription = &classes[*class];
        for (topic, index) in before.iter().copied() {
            let exists = (0..subscription.get(&topic).copied().unwrap_or(0)).contains(&index);
            if exists && taken.insert((topic, index)) {
                loads.give(member, topic, index);
            }
        }
    }

    let topics: BTreeMap<&TopicId, &i32> = classes.iter().flatten().collect();
    for (topic, count) in topics {
        for index in (0..*count).filter(|index| !taken.contains(&(*topic, *index))) {
            let (_, member) = loads.least_loaded(*topic);
            loads.give(member, *topic, index);
        }
    }

    // Each move lowers the sum of the squared loads, so this ends.
    while loads.move_from_most_loaded() {}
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
    class_of: Vec<usize>,
    /// For each class, its members as (load, member).
    queues: Vec<BTreeSet<(usize, usize)>>,
    classes_of_topic: BTreeMap<TopicId, Vec<usize>>,
}

impl Loads {
    fn new(classes: &[Subscription], class_of: &[usize]) -> Loads {
        let mut loads = Loads {
            held: vec![BTreeMap::new(); class_of.len()],
            load: vec![0; class_of.len()],
            class_of: class_of.to_vec(),
            queues: vec![BTreeSet::new(); classes.len()],
            classes_of_topic: BTreeMap::new(),
        };

        for (class, subscription) in classes.iter().enumerate() {
            for topic in subscription.keys() {
                let of_topic = loads.classes_of_topic.entry(*topic).or_default();
                of_topic.push(class);
            }
        }

        for (member, class) in class_of.iter().enumerate() {
            loads.queues[*class].insert((0, member));
        }
        loads
    }

    /// Returns the load and the number of a subscriber.
    fn least_loaded(&self, topic: TopicId) -> (usize, usize) {
        let classes = self.classes_of_topic[&topic].iter();
        let first = classes.filter_map(|class| self.queues[*class].first());
        *first.min().expect("the topic has a subscriber")
    }

    fn give(&mut self, member: usize, topic: TopicId, index: i32) {
        self.held[member].entry(topic).or_default().push(index);
        self.set_load(member, self.load[member] + 1);
    }

    fn set_load(&mut self, member: usize, load: usize) {
        let queue = &mut self.queues[self.class_of[member]];
        queue.remove(&(std::mem::replace(&mut self.load[member], load), member));
        queue.insert((load, member));
    }

    /// Moves partitions until each member was once unable to give any; returns whether one moved.
    fn move_from_most_loaded(&mut self) -> bool {
        let mut donors: BTreeSet<(usize, usize)> = self.queues.iter().flatten().copied().collect();
        let mut has_moved = false;
        while let Some((load, donor)) = donors.pop_last() {
            let held = self.held[donor].iter();
            let topics = held.filter(|(_, indexes)| !indexes.is_empty());
            let mut moves = topics.map(|(topic, _)| (*topic, self.least_loaded(*topic)));
            let Some((topic, (least, receiver))) = moves.find(|(_, (least, _))| least + 1 < load)
            else {
                continue;
            };
            let index = self.held[donor].get_mut(&topic).and_then(Vec::pop);
            self.give(receiver, topic, index.expect("the donor has one"));
            self.set_load(donor, load - 1);
            donors.remove(&(least, receiver));
            donors.extend([(load - 1, donor), (least + 1, receiver)]);
            has_moved = true;
        }

        has_moved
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
        let classes = Vec::from_iter(BTreeSet::from_iter(members.iter().cloned()));
        let class_of = Vec::from_iter(
            members
                .iter()
                .map(|member| classes.binary_search(member).unwrap()),
        );
        let targets = assignor.assign(&classes, &class_of, before);
        let each_its_own = Vec::from_iter(0..members.len());
        assert_eq!(targets, assignor.assign(members, &each_its_own, before));
        targets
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
