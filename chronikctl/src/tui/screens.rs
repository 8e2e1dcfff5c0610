//! The kinds of pages, and the tabs that they belong to.

use crate::cluster::Part;

/// One kind of page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Screen {
    Overview,
    Topics,
    Groups,
    Clients,
    Nodes,
    Partitions,
    Events,
    Access,
    Metrics,
    Raft,
    Reassign,
    Transactions,
    /// One node with its busiest partitions.
    #[value(skip)]
    Node,
    /// One node's static properties.
    #[value(skip)]
    Properties,
    /// One partition, or the metadata log, with its replicas.
    #[value(skip)]
    Partition,
    /// One consumer group with its committed offsets.
    #[value(skip)]
    ConsumerGroup,
    /// One topic with its partitions.
    #[value(skip)]
    Topic,
    /// One topic's settings.
    #[value(skip)]
    Config,
    /// The message browser.
    #[value(skip)]
    Messages,
}

impl Screen {
    /// The tabs, which are bound to the number keys.
    pub(crate) const NUMBERED: [Screen; 9] = [
        Screen::Overview,
        Screen::Topics,
        Screen::Groups,
        Screen::Clients,
        Screen::Nodes,
        Screen::Partitions,
        Screen::Events,
        Screen::Access,
        Screen::Metrics,
    ];

    /// The lists that have no tab of their own.
    pub(crate) const UNNUMBERED: [Screen; 3] =
        [Screen::Raft, Screen::Reassign, Screen::Transactions];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Screen::Overview => "Overview",
            Screen::Topics => "Topics",
            Screen::Groups => "Groups",
            Screen::Clients => "Clients",
            Screen::Nodes => "Nodes",
            Screen::Partitions => "Partitions",
            Screen::Events => "Events",
            Screen::Access => "Access",
            Screen::Metrics => "Metrics",
            Screen::Raft => "Raft",
            Screen::Reassign => "Reassignments",
            Screen::Transactions => "Transactions",
            Screen::Node => "Node",
            Screen::Properties => "Properties",
            Screen::Partition => "Partition",
            Screen::ConsumerGroup => "Group",
            Screen::Topic => "Topic",
            Screen::Config => "Settings",
            Screen::Messages => "Messages",
        }
    }

    /// The title on a screen that is too narrow for all tabs.
    pub(crate) fn short_title(self) -> &'static str {
        match self {
            Screen::Overview => "Home",
            Screen::Partitions => "Parts",
            _ => self.title(),
        }
    }

    /// The tab that is highlighted for this screen.
    pub(crate) fn tab(self) -> Screen {
        match self {
            Screen::Raft => Screen::Partitions,
            Screen::Reassign => Screen::Events,
            _ => self,
        }
    }

    /// The other list of the same tab, to which `v` switches.
    pub(crate) fn other_view(self) -> Option<Screen> {
        match self {
            Screen::Partitions => Some(Screen::Raft),
            Screen::Events => Some(Screen::Reassign),
            Screen::Raft | Screen::Reassign => Some(self.tab()),
            _ => None,
        }
    }

    /// The parts of the cluster model that the screen shows. Its rows come from the first.
    pub(crate) fn parts(self) -> &'static [Part] {
        match self {
            Screen::Overview => &[
                Part::Nodes,
                Part::Groups,
                Part::Rates,
                Part::Sizes,
                Part::Configs,
                Part::Quorum,
            ],
            Screen::Topics | Screen::Partitions => &[Part::Topics, Part::Rates, Part::Sizes],
            Screen::Topic => &[
                Part::Topics,
                Part::Offsets,
                Part::Sizes,
                Part::Configs,
                Part::Groups,
            ],
            Screen::Partition => &[Part::Topics],
            Screen::Groups | Screen::ConsumerGroup | Screen::Clients => &[Part::Groups],
            Screen::Nodes | Screen::Node | Screen::Metrics => &[Part::Nodes, Part::Sizes],
            Screen::Properties => &[Part::Nodes, Part::NodeConfigs],
            Screen::Raft => &[Part::Raft],
            Screen::Reassign => &[Part::Reassignments],
            Screen::Transactions => &[Part::Transactions],
            Screen::Events | Screen::Access | Screen::Config | Screen::Messages => &[],
        }
    }
}
