//! The command line: which commands there are, and how each is run.
//!
//! `serve` runs a node from its environment, `cluster` a whole cluster of them on this machine, `bench` measures one; the rest talk to
//! nodes over HTTP as any client would. A command returns what went wrong as a [`CliError`]; `main` turns it into the
//! exit code.

mod bulk;
mod commands;
mod difference;
mod error;
mod formats;
mod help;
mod key_history;
mod line_diff;
mod logging;
mod mode;
mod output;
mod process;
mod reconcile;
mod remote;
mod scratch;
mod source;
mod undo;
mod value;
mod versions;

use clap::{Parser, Subcommand};

use error::EXIT_CODES_SHORT;
pub use error::{CliError, EXIT_CODES};
use output::print;

/// A replicated key-value store that shows what each write quorum costs
#[derive(Parser)]
#[command(name = "quorate", version, max_term_width = 110, after_help = EXIT_CODES)]
#[command(help_template = help::template::<CliCommand>())]
pub struct Cli {
    #[command(subcommand)]
    command: CliCommand,
}

// Only the arguments of the command that runs are built. A doc comment on their struct would replace its text below.
#[derive(Subcommand)]
#[command(defer = true)]
enum CliCommand {
    /// Run a node, configured by environment variables
    Serve(commands::serve::ServeArgs),
    /// Run a local cluster, with a process for each node
    ///
    /// It prints a dashboard link that logs in. Type `kill NAME` to crash a node, and `start NAME` to start it again with its
    /// port and its data directory. Ctrl-C stops the cluster. If a node is not ready after 3 s, it prints the reason and the token,
    /// and keeps waiting.
    Cluster(commands::cluster::ClusterArgs),
    #[cfg(feature = "bench")]
    /// Measure the write latency of each quorum
    ///
    /// Without --leader, it starts a cluster on free ports and stops it at the end. With --leader, it writes keys under a random
    /// prefix below `_quorate/probe/`, which the key history leaves out, and deletes them after a successful run. Latency is
    /// measured at the client, from request to response. It exits with 1 if a follower differs from the leader afterwards.
    Bench(commands::bench::BenchArgs),
    /// Store a value
    #[command(after_help = EXIT_CODES_SHORT)]
    Put(commands::kv::PutArgs),
    /// Add to a counter, and print its new value
    #[command(after_help = EXIT_CODES_SHORT)]
    Increment(commands::kv::increment::IncrementArgs),
    /// Print the value of a key
    #[command(after_help = EXIT_CODES_SHORT)]
    Get(commands::kv::GetArgs),
    /// Delete a key, or all keys with a prefix atomically
    #[command(after_help = EXIT_CODES_SHORT)]
    Delete(commands::kv::DeleteArgs),
    /// Compare, write and read several keys atomically
    #[command(after_help = EXIT_CODES_SHORT)]
    Txn(commands::txn::TxnArgs),
    /// List keys with their versions and values
    #[command(after_help = EXIT_CODES_SHORT)]
    Data(commands::kv::DataArgs),
    /// List keys, one per line
    #[command(after_help = EXIT_CODES_SHORT)]
    Ls(commands::kv::ls::LsArgs),
    /// Print recent changes, with the values that they replaced
    ///
    /// The newest come first: new (+), changed (~) and deleted (-) keys. Long values are cut to the place where they begin to
    /// differ. Times beyond an hour are in this machine's time zone, or that of TZ. --json cuts nothing, and prints one line for
    /// each page of about 1 MiB.
    #[command(after_help = EXIT_CODES_SHORT)]
    History(commands::history::HistoryArgs),
    /// Undo changes from the key history, or restore keys from a backup
    #[command(long_about = include_str!("commands/revert/help.txt").trim_end())]
    #[command(after_help = EXIT_CODES_SHORT)]
    Revert(commands::revert::RevertArgs),
    /// Export a consistent snapshot of the keys as JSON Lines or a tree
    ///
    /// It has every write that was acknowledged before it, and in quorum mode may include unacknowledged ones. Locks, leased keys,
    /// reserved keys and keys outside the token's prefixes are left out, and standard error says so. The data waits in TMPDIR until
    /// it is complete, if that is writable.
    ///
    /// The first line has the `prefix`, and `partial` if the token sees only a part of it, so that `revert --backup` deletes no
    /// other keys. The next lines are in key order. `value` is verbatim, `value_base64` has bytes, `value_text` has JSON with line breaks as a string,
    /// and `ttl_ms` is the time that was left. The last line has the count, so after adding or removing lines, import the file with
    /// --format jsonl.
    #[command(after_help = EXIT_CODES_SHORT)]
    Export(commands::export::ExportArgs),
    /// Import keys from a configuration file, an export, Consul or etcd
    #[command(long_about = include_str!("commands/import/help.txt").trim_end())]
    #[command(after_help = EXIT_CODES_SHORT)]
    Import(commands::import::ImportArgs),
    /// Print the role, state, version and lag of each node
    #[command(after_help = EXIT_CODES_SHORT)]
    Status(commands::status::StatusArgs),
    /// Monitor a cluster's state, nodes and request rates
    #[command(after_help = EXIT_CODES_SHORT)]
    Top(commands::top::TopArgs),
    /// Check a node's liveness, or with --ready its readiness
    #[command(after_help = EXIT_CODES_SHORT)]
    Health(commands::health::HealthArgs),
    /// Check a cluster for risks, and print what to do
    #[command(long_about = include_str!("commands/doctor/help.txt").trim_end())]
    #[command(after_help = commands::doctor::DOCTOR_EXIT_CODES)]
    Doctor(commands::doctor::DoctorArgs),
    /// Save a consistent snapshot to a file, or verify one
    #[command(long_about = include_str!("commands/backup/help.txt").trim_end())]
    #[command(after_help = EXIT_CODES_SHORT)]
    Backup(commands::backup::BackupArgs),
    /// Force recovery after losing quorum
    ///
    /// In quorum mode, the leader starts without the followers that it waits for. In raft mode, one member becomes a new cluster.
    /// Acknowledged writes may be lost.
    #[command(after_help = EXIT_CODES_SHORT)]
    Recover(commands::recover::RecoverArgs),
    /// Replace a lost leader (quorum mode)
    ///
    /// --url names any follower. This process becomes `quorate serve`, and recovers the data from the followers. It takes the newest
    /// FOLLOWERS, WRITE_QUORUM, MAX_TAIL and DURABILITY that they know, unless the environment sets others. It does not start while
    /// the old leader responds, or a follower still hears from it.
    #[command(after_help = EXIT_CODES_SHORT)]
    Promote(commands::promote::PromoteArgs),
    /// Print the replication log
    ///
    /// Each line is an operation: index, term, version, state, operation, key and value.
    #[command(after_help = EXIT_CODES_SHORT)]
    Log(commands::log::LogArgs),
    /// Stream the committed changes of a key or a prefix
    ///
    /// Each line is a change: version, put or delete, key and value.
    #[command(after_help = EXIT_CODES_SHORT)]
    Watch(commands::watch::WatchArgs),
    /// Grant, renew, revoke and list leases
    ///
    /// When a lease ends, its keys are deleted atomically.
    #[command(after_help = format!("{EXIT_CODES_SHORT}. A lease that has ended is 3 too."))]
    Lease(commands::lease::LeaseArgs),
    /// Run a command while holding a distributed lock
    ///
    /// Waiters get the lock in the order in which they came. If the command ends by itself, the lock is released, and its
    /// daemons stay. If the lock is lost, all processes of the command, whatever their group, session or user, get SIGTERM,
    /// and SIGKILL before another holder can start. Those that cannot be killed are listed on stderr, so put `sudo` before
    /// `quorate lock`. A key that is no lock is left alone, with exit code 2.
    ///
    /// SIGTERM, SIGINT and SIGQUIT are forwarded to all processes of the command, and SIGHUP, SIGUSR1, SIGUSR2 and SIGALRM
    /// to the command alone. If the command ends after a signal, what it leaves behind gets SIGTERM, and the lock is held
    /// until that has ended.
    ///
    /// If `quorate lock` gets SIGKILL, its helper `lock-guard` kills all processes of the command. If both get SIGKILL at
    /// once, only the command itself dies, and only if it has not changed its user. A cgroup, such as that of a systemd
    /// unit, covers this case.
    #[command(after_help = commands::lock::LOCK_EXIT_CODES)]
    Lock(commands::lock::LockArgs),
    /// Campaign in a leader election, and lead until stopped
    #[command(after_help = EXIT_CODES_SHORT)]
    Elect(commands::elect::ElectArgs),
    /// Become another program that ends with the parent of this one
    #[command(hide = true)]
    Exec(process::child::ExecArgs),
    /// Run another program, and kill all of its processes when the parent of this one ends
    #[command(hide = true)]
    Guard(process::child::ExecArgs),
    /// Predict the latency and staleness of each quorum
    #[command(after_help = EXIT_CODES_SHORT)]
    Predict(commands::predict::PredictArgs),
    /// List, add and remove members (raft mode)
    #[command(after_help = EXIT_CODES_SHORT)]
    Members(commands::members::MembersArgs),
    /// Transfer leadership to a member (raft mode)
    #[command(after_help = EXIT_CODES_SHORT)]
    Transfer(commands::members::TransferArgs),
    /// Create a CA, and certificates for nodes and clients
    Certs(commands::certs::CertsArgs),
    /// Add, list and revoke the tokens in an AUTH_FILE
    Token(commands::token::TokenArgs),
    /// Print completions for a shell
    Completions(commands::generate::CompletionsArgs),
    /// Print a manual page, or write all of them to a directory
    Man(commands::generate::ManArgs),
}

/// Runs the command.
pub fn run(cli: Cli) -> Result<(), CliError> {
    process::random::seed();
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
    if !matches!(command, CliCommand::Serve(_)) {
        logging::print_migrations();
    }

    match command {
        CliCommand::Serve(args) => commands::serve::run(args),
        CliCommand::Cluster(args) => block_on(commands::cluster::run(args)),
        #[cfg(feature = "bench")]
        CliCommand::Bench(args) => block_on(commands::bench::run(args)),
        CliCommand::Put(args) => block_on(commands::kv::put(args)),
        CliCommand::Increment(args) => block_on(commands::kv::increment::increment(args)),
        CliCommand::Get(args) => block_on(commands::kv::get(args)),
        CliCommand::Delete(args) => block_on(commands::kv::delete(args)),
        CliCommand::Txn(args) => block_on(commands::txn::txn(args)),
        CliCommand::Data(args) => block_on(commands::kv::data(args)),
        CliCommand::Ls(args) => block_on(commands::kv::ls::ls(args)),
        CliCommand::History(args) => block_on(commands::history::history(args)),
        CliCommand::Revert(args) => block_on(commands::revert::revert(args)),
        CliCommand::Export(args) => block_on(commands::export::export(args)),
        CliCommand::Import(args) => block_on(commands::import::import(args)),
        CliCommand::Status(args) => block_on(commands::status::status(args)),
        CliCommand::Top(args) => block_on(commands::top::top(args)),
        CliCommand::Health(args) => block_on(commands::health::health(args)),
        CliCommand::Doctor(args) => block_on(commands::doctor::doctor(args)),
        CliCommand::Backup(args) => block_on(commands::backup::backup(args)),
        CliCommand::Recover(args) => block_on(commands::recover::recover(args)),
        CliCommand::Promote(args) => block_on(commands::promote::promote(args)),
        CliCommand::Log(args) => block_on(output::while_read(commands::log::log(args))),
        CliCommand::Watch(args) => block_on(output::while_read(commands::watch::watch(args))),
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
    // In a box, so that tokio's scheduler is not compiled again for each command.
    runtime.block_on(futures::FutureExt::boxed_local(command))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        super::Cli::command().debug_assert();
    }
}
