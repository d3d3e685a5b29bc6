//! The command line: which commands there are, and how each is run.
//!
//! `serve` runs a node from its environment, `cluster` a whole cluster of them on this machine, `bench` measures one; the rest talk to
//! nodes over HTTP as any client would. A command returns what went wrong as a [`CliError`]; `main` turns it into the
//! exit code.

mod bulk;
mod commands;
mod error;
mod formats;
mod logging;
mod mode;
mod output;
mod process;
mod target;
mod value;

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
    Serve(commands::serve::ServeArgs),
    /// Run a whole cluster on this machine, each node a process of its own
    Cluster(commands::cluster::ClusterArgs),
    #[cfg(feature = "bench")]
    /// Measure the latency of every quorum, on a cluster of its own or on a running one
    Bench(commands::bench::BenchArgs),
    /// Store a value
    #[command(after_help = EXIT_CODES_SHORT)]
    Put(commands::kv::PutArgs),
    /// Print the value of a key
    #[command(after_help = EXIT_CODES_SHORT)]
    Get(commands::kv::GetArgs),
    /// Delete a key, or all keys with a prefix atomically
    #[command(after_help = EXIT_CODES_SHORT)]
    Delete(commands::kv::DeleteArgs),
    /// Compare, change and read several keys in one step: all of it happens, or nothing
    #[command(after_help = EXIT_CODES_SHORT)]
    Txn(commands::txn::TxnArgs),
    /// Print keys with their versions and values, in the order of the keys
    #[command(after_help = EXIT_CODES_SHORT)]
    Data(commands::kv::DataArgs),
    /// Print keys as they are, one a line
    #[command(after_help = EXIT_CODES_SHORT)]
    Ls(commands::kv::ls::LsArgs),
    /// Print the keys and values of one moment, as JSON Lines for `import`
    #[command(after_help = EXIT_CODES_SHORT)]
    Export(commands::export::ExportArgs),
    /// Write the keys of an export, a backup, JSON, JSON Lines, a .env file, or a dump of Consul or etcd
    #[command(after_help = EXIT_CODES_SHORT)]
    Import(commands::import::ImportArgs),
    /// Print a table of all nodes: role, state, version, lag
    #[command(after_help = EXIT_CODES_SHORT)]
    Status(commands::status::StatusArgs),
    /// Watch a cluster in the terminal: its state, nodes and rates as they change
    #[command(after_help = EXIT_CODES_SHORT)]
    Top(commands::top::TopArgs),
    /// Check whether a node works, or with --ready whether it can do its job
    #[command(after_help = EXIT_CODES_SHORT)]
    Health(commands::status::HealthArgs),
    /// Check a cluster for what may stop it, lose its data or expose it, and print what to do
    #[command(after_help = commands::doctor::DOCTOR_EXIT_CODES)]
    Doctor(commands::doctor::DoctorArgs),
    /// Save one state of a cluster to a file, or check such a file
    #[command(after_help = EXIT_CODES_SHORT)]
    Backup(commands::backup::BackupArgs),
    /// Go on in spite of loss: without followers that a leader waits for, or with one member of a raft cluster
    #[command(after_help = EXIT_CODES_SHORT)]
    Recover(commands::recover::RecoverArgs),
    /// Quorum mode: run a replacement for a leader whose machine is gone, with the settings that a follower knows
    #[command(after_help = EXIT_CODES_SHORT)]
    Promote(commands::promote::PromoteArgs),
    /// Print the log: a line an operation, with index, term, version, state, operation, key and value
    #[command(after_help = EXIT_CODES_SHORT)]
    Log(commands::log::LogArgs),
    /// Print every change of some keys, as it becomes final: version, put or delete, key, value
    #[command(after_help = EXIT_CODES_SHORT)]
    Watch(commands::watch::WatchArgs),
    /// Grant, keep alive, revoke, show and list leases, whose keys are deleted together when they end
    #[command(after_help = format!("{EXIT_CODES_SHORT}. A lease that has ended is 3 too."))]
    Lease(commands::lease::LeaseArgs),
    /// Run a command while it holds a lock, so that one at a time runs, on whatever machine
    #[command(after_help = commands::lock::LOCK_EXIT_CODES)]
    Lock(commands::lock::LockArgs),
    /// Become the leader of several programs, on whatever machines, and remain leader until stopped
    #[command(after_help = EXIT_CODES_SHORT)]
    Elect(commands::elect::ElectArgs),
    /// Become another program that ends with the parent of this one
    #[command(hide = true)]
    Exec(process::child::ExecArgs),
    /// Run another program, and kill all of its processes when the parent of this one ends
    #[command(hide = true)]
    Guard(process::child::ExecArgs),
    /// Print what every quorum would cost and buy, as a running cluster shows it or from a file of rows
    #[command(after_help = EXIT_CODES_SHORT)]
    Predict(commands::predict::PredictArgs),
    /// Raft mode: list, add and remove members
    #[command(after_help = EXIT_CODES_SHORT)]
    Members(commands::members::MembersArgs),
    /// Raft mode: transfer leadership to a member
    #[command(after_help = EXIT_CODES_SHORT)]
    Transfer(commands::members::TransferArgs),
    /// Make a CA, and certificates for nodes and clients
    Certs(commands::certs::CertsArgs),
    /// Add, list and revoke the tokens in an AUTH_FILE
    Token(commands::token::TokenArgs),
    /// Print completions for a shell
    Completions(commands::generate::CompletionsArgs),
    /// Print a manual page, or write all of them into a folder
    Man(commands::generate::ManArgs),
}

/// Runs the command.
pub fn run(cli: Cli) -> Result<(), CliError> {
    let outcome = process::signals::survive_full_files()
        .and_then(|()| process::signals::stay_stoppable_as_process_1())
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
        CliCommand::Serve(args) => commands::serve::run(args),
        CliCommand::Cluster(args) => block_on(commands::cluster::run(args)),
        #[cfg(feature = "bench")]
        CliCommand::Bench(args) => block_on(commands::bench::run(args)),
        CliCommand::Put(args) => block_on(commands::kv::put(args)),
        CliCommand::Get(args) => block_on(commands::kv::get(args)),
        CliCommand::Delete(args) => block_on(commands::kv::delete(args)),
        CliCommand::Txn(args) => block_on(commands::txn::txn(args)),
        CliCommand::Data(args) => block_on(commands::kv::data(args)),
        CliCommand::Ls(args) => block_on(commands::kv::ls::ls(args)),
        CliCommand::Export(args) => block_on(commands::export::export(args)),
        CliCommand::Import(args) => block_on(commands::import::import(args)),
        CliCommand::Status(args) => block_on(commands::status::status(args)),
        CliCommand::Top(args) => block_on(commands::top::top(args)),
        CliCommand::Health(args) => block_on(commands::status::health(args)),
        CliCommand::Doctor(args) => block_on(commands::doctor::doctor(args)),
        CliCommand::Backup(args) => block_on(commands::backup::backup(args)),
        CliCommand::Recover(args) => block_on(commands::recover::recover(args)),
        CliCommand::Promote(args) => block_on(commands::promote::promote(args)),
        CliCommand::Log(args) => block_on(commands::log::log(args)),
        CliCommand::Watch(args) => block_on(commands::watch::watch(args)),
        CliCommand::Lease(args) => block_on(commands::lease::lease(args)),
        CliCommand::Lock(args) => block_on(commands::lock::lock(args)),
        CliCommand::Elect(args) => block_on(commands::elect::elect(args)),
        CliCommand::Exec(args) => process::child::exec(args),
        CliCommand::Guard(args) => block_on(commands::lock::guard(args)),
        CliCommand::Predict(args) => block_on(commands::predict::run(args)),
        CliCommand::Members(args) => block_on(commands::members::members(args)),
        CliCommand::Transfer(args) => block_on(commands::members::transfer(args)),
        CliCommand::Certs(args) => commands::certs::certs(&args),
        CliCommand::Token(args) => commands::token::token(args),
        CliCommand::Completions(args) => commands::generate::completions(&args),
        CliCommand::Man(args) => commands::generate::man(&args),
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
