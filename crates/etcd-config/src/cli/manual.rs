//! The subcommands that describe the program, from the definitions of its flags.

use clap::{Args, CommandFactory, Subcommand};
use clap_complete::Shell;

use super::{CHECK_CONFIG, Cli, ServeFlags, etcd_flags};

/// The subcommands that print a text about `oarlock`.
#[derive(Debug, Subcommand)]
pub enum ManualTool {
    /// List every flag of etcd 3.4 to 3.6, and what it does here.
    EtcdFlags {
        /// Print a table in Markdown.
        #[arg(long)]
        markdown: bool,
    },
    /// Print a script that completes flags and subcommands in a shell.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Print the man page, oarlock(1).
    Man,
}

impl ManualTool {
    /// What the subcommand prints.
    pub fn text(&self) -> String {
        let mut text = Vec::new();
        match self {
            Self::EtcdFlags { markdown: true } => return markdown(),
            Self::EtcdFlags { markdown: false } => return plain(),
            Self::Completions { shell } => {
                let mut command = Cli::command().mut_subcommand(CHECK_CONFIG, |check| {
                    let about = check.get_about().cloned().unwrap_or_default();
                    ServeFlags::augment_args(check).about(about)
                });
                clap_complete::generate(*shell, &mut command, "oarlock", &mut text);
            }
            Self::Man => drop(man(&mut text)), // writing to memory does not fail
        }
        String::from_utf8_lossy(&text).into_owned()
    }
}

/// One page, with a section for each subcommand: clap_mangen's own list refers to pages that are not installed.
fn man(page: &mut Vec<u8>) -> std::io::Result<()> {
    let mut command = Cli::command().disable_help_subcommand(true);
    command.build();

    let man = clap_mangen::Man::new(command.clone());
    man.render_title(page)?;
    man.render_name_section(page)?;
    page.extend(
        b".SH SYNOPSIS\n\\fBoarlock\\fR [\\fIOPTIONS\\fR]\n.br\n\\fBoarlock\\fR \\fICOMMAND\\fR\n",
    );
    man.render_description_section(page)?;
    man.render_options_section(page)?;

    page.extend(b".SH COMMANDS\n");
    let leaves = command.get_subcommands().flat_map(|tool| {
        if tool.has_subcommands() { tool.get_subcommands().collect() } else { vec![tool] }
    });
    for tool in leaves {
        let man = clap_mangen::Man::new(tool.clone());
        let mut sections = Vec::new();
        man.render_synopsis_section(&mut sections)?;
        man.render_description_section(&mut sections)?;
        man.render_options_section(&mut sections)?;

        page.extend(format!(".SS {}\n", tool.get_bin_name().unwrap_or_default()).bytes());
        for line in sections.split_inclusive(|byte| *byte == b'\n') {
            page.extend(if line.starts_with(b".SH") { b".PP\n" } else { line });
        }
    }
    Ok(())
}

fn markdown() -> String {
    let mut table = "| flags | here | unless | why |\n|---|---|---|---|\n".to_owned();
    for row in etcd_flags::rows(&Cli::command()) {
        let flags = code_spans(&row.flags);
        let unless = code_spans(&row.unless);
        table += &format!("| {flags} | {} | {unless} | {} |\n", row.treatment, row.reason);
    }
    table
}

fn code_spans(words: &[String]) -> String {
    words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ")
}

fn plain() -> String {
    let mut list = String::new();
    for row in etcd_flags::rows(&Cli::command()) {
        let unless = if row.unless.is_empty() {
            String::new()
        } else {
            format!(", unless {}", row.unless.join(" or "))
        };
        list += &wrapped(&format!("{}{unless}: {}", row.treatment, row.reason));
        list.extend(row.flags.iter().map(|flag| format!("  {flag}\n")));
    }
    list
}

/// Breaks a paragraph into lines that fit a terminal of 80 columns.
fn wrapped(paragraph: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in paragraph.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < 80 => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n") + "\n"
}
