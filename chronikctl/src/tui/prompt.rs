//! The command palette: finds any page or action by part of its name.

use super::action::{self, Choice};
use super::keys::KeyCommand;
use super::screens::Screen;
use super::state::{Scope, State};

/// One line of the palette.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Entry {
    pub(crate) title: String,
    pub(super) target: Target,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Target {
    Open(Screen, Option<Scope>),
    KeyCommand(KeyCommand),
    Choose(Choice),
    /// Jumps to a problem by its index.
    Visit(usize),
}

/// Maximum number of entries; beyond that, users type another letter rather than scroll.
const MAX_ENTRIES: usize = 200;

const COMMANDS: [(&str, KeyCommand); 10] = [
    ("filter rows", KeyCommand::Filter),
    ("sort by the next column", KeyCommand::Sort),
    ("only problems", KeyCommand::OnlyProblems),
    ("freeze or unfreeze", KeyCommand::Freeze),
    ("explain what is red", KeyCommand::Explain),
    ("json of the row", KeyCommand::Json),
    ("poll more often", KeyCommand::Faster),
    ("poll less often", KeyCommand::Slower),
    ("help", KeyCommand::Help),
    ("quit", KeyCommand::Quit),
];

/// Returns the entries that contain every typed word: first those that begin with the text, then screens.
pub(crate) fn entries(state: &State, typed: &str) -> Vec<Entry> {
    let typed = typed.to_lowercase();
    let words: Vec<&str> = typed.split_whitespace().collect();
    let is_wanted = |entry: &Entry| {
        let title = entry.title.to_lowercase();
        words.iter().all(|word| title.contains(word))
    };
    let mut entries: Vec<Entry> = all_entries(state)
        .filter(is_wanted)
        .take(MAX_ENTRIES)
        .collect();
    entries.sort_by_key(|entry| !entry.title.starts_with(&typed));
    entries
}

fn all_entries(state: &State) -> impl Iterator<Item = Entry> {
    let entry = |title: String, target: Target| Entry { title, target };
    let open = move |title: String, screen, scope| entry(title, Target::Open(screen, scope));
    let screens = Screen::NUMBERED.iter().chain(&Screen::UNNUMBERED);
    let screens = screens.map(move |screen| {
        let title = format!("screen {}", screen.title());
        open(title, *screen, None)
    });
    let problems = state.observed().list_problems().into_iter().enumerate();
    let problems = problems.map(move |(place, problem)| {
        entry(format!("problem {}", problem.title), Target::Visit(place))
    });
    let actions = action::all_actions(state)
        .into_iter()
        .chain(action::other_contexts(state));
    let actions = actions.map(move |choice| entry(choice.title(), Target::Choose(choice)));
    let commands = COMMANDS.iter();
    let commands = commands
        .map(move |(title, command)| entry((*title).to_owned(), Target::KeyCommand(*command)));
    let cluster = state.cluster();
    let nodes = cluster.nodes.iter().map(move |node| {
        let scope = Scope::Node(node.id);
        open(format!("node {}", node.id), Screen::Node, Some(scope))
    });
    let topics = cluster.topics.iter().map(move |topic| {
        let scope = Scope::Topic(topic.name.clone());
        open(format!("topic {}", topic.name), Screen::Topic, Some(scope))
    });
    let messages = cluster.topics.iter().map(move |topic| {
        let scope = Scope::records(&topic.name, None, None);
        open(
            format!("messages of {}", topic.name),
            Screen::Messages,
            Some(scope),
        )
    });

    let consumers = cluster.groups.rows.iter().map(move |group| {
        let scope = Scope::ConsumerGroup(group.group.clone());
        open(
            format!("group {}", group.group),
            Screen::ConsumerGroup,
            Some(scope),
        )
    });

    let partitions = cluster.partitions().map(move |(topic, partition)| {
        let name = format!("{}/{}", topic.name, partition.index);
        open(
            format!("partition {name}"),
            Screen::Partition,
            Some(Scope::Partition(name)),
        )
    });

    let places = nodes
        .chain(topics)
        .chain(messages)
        .chain(consumers)
        .chain(partitions);

    screens
        .chain(problems)
        .chain(actions)
        .chain(commands)
        .chain(places)
}
