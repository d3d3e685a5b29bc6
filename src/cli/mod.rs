//! The command line: which commands there are, and how each is run.
//!
//! `serve` runs a node from its environment, `cluster` a whole cluster of them on this machine, `bench` measures one; the rest talk to
//! nodes over HTTP as any client would. A command returns what went wrong as a [`CliError`]; `main` turns it into the
//! exit code.

mod backup;
#[cfg(feature = "bench")]
mod bench;
mod child;
mod client;
pub(crate) mod cluster;
mod descriptors;
mod elect;
mod error;
mod generate;
mod lock;
mod log;
mod logging;
mod members;
mod mode;
mod output;
mod predict;
mod recover;
mod serve;
mod signals;
mod status;
mod target;
mod top;
mod txn;
mod value;
mod watch;

use clap::{Parser, Subcommand};

use error::EXIT_CODES_SHORT;
pub use error::{CliError, EXIT_CODES};
use output::print;

/// A replicated key-value store over HTTP and JSON that shows what every write quorum costs and buys.
#[derive(Parser)]
#[command(name = "quorate", version, max_term_width = 110, after_help = EXIT_CODES)]
pub struct Cli {
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Subcommand)]
enum CliCommand {
    /// Run a node, with its settings from environment variables
    Serve(serve::ServeArgs),
    /// Run a whole cluster on this machine, each node a process of its own
    Cluster(cluster::ClusterArgs),
    #[cfg(feature = "bench")]
    /// Measure the latency of every quorum, on a cluster of its own or on a running one
    Bench(bench::BenchArgs),
    /// Store a value
    #[command(after_help = EXIT_CODES_SHORT)]
    Put(client::PutArgs),
    /// Print the value of a key
    #[command(after_help = EXIT_CODES_SHORT)]
    Get(client::GetArgs),
    /// Delete a key
    #[command(after_help = EXIT_CODES_SHORT)]
    Delete(client::DeleteArgs),
    /// Compare, change and read several keys in one step: all of it happens, or nothing
    #[command(after_help = EXIT_CODES_SHORT)]
    Txn(txn::TxnArgs),
    /// Print keys with their versions and values, in the order of the keys
    #[command(after_help = EXIT_CODES_SHORT)]
    Data(client::DataArgs),
    /// Print a table of all nodes: role, state, version, lag
    #[command(after_help = EXIT_CODES_SHORT)]
    Status(status::StatusArgs),
    /// Watch a cluster in the terminal: its state, nodes and rates as they change
    #[command(after_help = EXIT_CODES_SHORT)]
    Top(top::TopArgs),
    /// Check whether a node works, or with --ready whether it can do its job
    #[command(after_help = EXIT_CODES_SHORT)]
    Health(status::HealthArgs),
    /// Save one state of a cluster to a file, or check such a file
    #[command(after_help = EXIT_CODES_SHORT)]
    Backup(backup::BackupArgs),
    /// Go on in spite of loss: without followers that a leader waits for, or with one member of a raft cluster
    #[command(after_help = EXIT_CODES_SHORT)]
    Recover(recover::RecoverArgs),
    /// Print the log: a line an operation, with index, term, version, state, operation, key and value
    #[command(after_help = EXIT_CODES_SHORT)]
    Log(log::LogArgs),
    /// Print every change of some keys, as it becomes final: version, put or delete, key, value
    #[command(after_help = EXIT_CODES_SHORT)]
    Watch(watch::WatchArgs),
    /// Run a command while it holds a lock, so that one at a time runs, on whatever machine
    #[command(after_help = lock::LOCK_EXIT_CODES)]
    Lock(lock::LockArgs),
    /// Become the leader of several programs, on whatever machines, and remain leader until stopped
    #[command(after_help = EXIT_CODES_SHORT)]
    Elect(elect::ElectArgs),
    /// Become another program that ends with the parent of this one
    #[command(hide = true)]
    Exec(child::ExecArgs),
    /// Run another program, and kill all of its processes when the parent of this one ends
    #[command(hide = true)]
    Guard(child::ExecArgs),
    /// Print what every quorum would cost and buy, as a running cluster shows it or from a file of rows
    #[command(after_help = EXIT_CODES_SHORT)]
    Predict(predict::PredictArgs),
    /// Raft mode: list, add and remove members
    #[command(after_help = EXIT_CODES_SHORT)]
    Members(members::MembersArgs),
    /// Raft mode: transfer leadership to a member
    #[command(after_help = EXIT_CODES_SHORT)]
    Transfer(members::TransferArgs),
    /// Print completions for a shell
    Completions(generate::CompletionsArgs),
    /// Print a manual page, or write all of them into a folder
    Man(generate::ManArgs),
}

/// Runs the command.
pub fn run(cli: Cli) -> Result<(), CliError> {
    let outcome = signals::survive_full_files()
        .and_then(|()| signals::stay_stoppable_as_process_1())
        .and_then(|()| run_command(cli.command));
    // Another thread writes them.
    logging::flush_plain_lines();
    outcome
}

/// Prints why the command has failed. Does not wait for long if nobody reads it: a supervisor must learn that this process has ended.
pub fn print_error(message: &str) {
    logging::plain_line(&format!("quorate: {message}"));
    logging::flush_plain_lines();
}

fn run_command(command: CliCommand) -> Result<(), CliError> {
    match command {
        CliCommand::Serve(args) => serve::run(args),
        CliCommand::Cluster(args) => block_on(cluster::run(args)),
        #[cfg(feature = "bench")]
        CliCommand::Bench(args) => block_on(bench::run(args)),
        CliCommand::Put(args) => block_on(client::put(args)),
        CliCommand::Get(args) => block_on(client::get(args)),
        CliCommand::Delete(args) => block_on(client::delete(args)),
        CliCommand::Txn(args) => block_on(txn::txn(args)),
        CliCommand::Data(args) => block_on(client::data(args)),
        CliCommand::Status(args) => block_on(status::status(args)),
        CliCommand::Top(args) => block_on(top::top(args)),
        CliCommand::Health(args) => block_on(status::health(args)),
        CliCommand::Backup(args) => block_on(backup::backup(args)),
        CliCommand::Recover(args) => block_on(recover::recover(args)),
        CliCommand::Log(args) => block_on(log::log(args)),
        CliCommand::Watch(args) => block_on(watch::watch(args)),
        CliCommand::Lock(args) => block_on(lock::lock(args)),
        CliCommand::Elect(args) => block_on(elect::elect(args)),
        CliCommand::Exec(args) => child::exec(args),
        CliCommand::Guard(args) => block_on(lock::guard(args)),
        CliCommand::Predict(args) => block_on(predict::run(args)),
        CliCommand::Members(args) => block_on(members::members(args)),
        CliCommand::Transfer(args) => block_on(members::transfer(args)),
        CliCommand::Completions(args) => generate::completions(&args),
        CliCommand::Man(args) => generate::man(&args),
    }
}

/// One thread is enough for a command. It is also the thread that children of `cluster` are tied to.
fn block_on(command: impl Future<Output = Result<(), CliError>>) -> Result<(), CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliError::Failed(format!("cannot start the runtime: {error}")))?;
    runtime.block_on(command)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        super::Cli::command().debug_assert();
    }
}
