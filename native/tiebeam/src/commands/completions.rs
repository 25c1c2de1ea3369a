//! `tiebeam completions`: prints a shell completion script.

use clap::CommandFactory;

use crate::arguments::{Arguments, CompletionsArguments};
use crate::client;
use crate::failure::Failure;

pub(crate) fn run(arguments: CompletionsArguments) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(
        arguments.shell,
        &mut Arguments::command(),
        "tiebeam",
        &mut script,
    );
    client::write(&script)
}
