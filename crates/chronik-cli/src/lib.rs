//! What the command lines of all programs share: version, shell completions, manual pages and the Markdown reference.

mod markdown;

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::{Command, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;

pub use markdown::render_reference;

/// The commit that this program was built from, or `unknown`.
pub const COMMIT: &str = env!("BUILD_COMMIT");
/// What `--version` prints after the program's name.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

// The subcommands with which a program describes itself. A doc comment here would replace the program's own help.
#[derive(Clone, Debug, Subcommand)]
pub enum HelpCommand {
    /// Print a shell completion script
    Completions {
        /// The shell
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Write the man pages
    Man {
        /// Output directory; created if missing
        directory: PathBuf,
    },
    /// Print the reference of this command line as Markdown
    #[command(hide = true)]
    Reference,
}

impl HelpCommand {
    /// Runs the command for the program `root`. Returns the text to print, without a final newline, or the error.
    pub fn run(&self, root: Command) -> Result<String, String> {
        match self {
            Self::Completions { shell } => Ok(render_completions(*shell, root)),
            Self::Man { directory } => write_man_pages(root, directory),
            Self::Reference => Ok(render_reference(root)),
        }
    }
}

/// Writes a page for the program and for each of its subcommands. Returns what was done, or the error.
pub fn write_man_pages(mut root: Command, directory: &Path) -> Result<String, String> {
    // This propagates global flags to subcommands.
    root.build();
    let pages = fs::create_dir_all(directory)
        .and_then(|()| write_pages(&root, root.get_name(), directory))
        .map_err(|error| format!("cannot write to {}: {error}", directory.display()))?;
    Ok(format!("wrote {pages} pages to {}", directory.display()))
}

fn write_pages(command: &Command, name: &str, directory: &Path) -> io::Result<usize> {
    let mut page = Vec::new();
    Man::new(command.clone()).render(&mut page)?;
    fs::write(directory.join(format!("{name}.1")), page)?;
    let mut pages = 1;
    for sub in documented_subcommands(command) {
        pages += write_pages(sub, &format!("{name}-{}", sub.get_name()), directory)?;
    }
    Ok(pages)
}

fn documented_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    let all = command.get_subcommands();
    all.filter(|sub| sub.get_name() != "help" && !sub.is_hide_set())
}

fn render_completions(shell: Shell, mut root: Command) -> String {
    let name = root.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, &name, &mut script);
    let script = String::from_utf8_lossy(&script);
    // For bash, clap_complete spells a program name with a hyphen in two ways, and then completes no subcommand's flags.
    let wrong = name.replace('-', "__subcmd__");
    let right = name.replace('-', "__");
    script.trim_end().replace(&wrong, &right)
}
