//! `quorate watch`: every change of some keys, a line each. Resumes by itself when its node is lost, silent or cut off.

use clap::Args;
use quorate_client::Cause;
use quorate_client::raw::{Change, Changes, Start};

use crate::cli::CliError;
use crate::cli::output::{emit, remark, shown_json, shown_key};
use crate::cli::remote::Target;

#[derive(Args)]
// Here `--key` is a key of the store.
#[command(mut_arg("tls_key", |arg| arg.long("tls-key").alias(None)))]
pub(crate) struct WatchArgs {
    /// Only changes of this key
    #[arg(long, value_name = "KEY", allow_hyphen_values = true, conflicts_with = "prefix")]
    key: Option<String>,
    /// Only changes of keys with this prefix
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Resume after version V, if those changes are still retained [default: from now on]
    #[arg(long, value_name = "V")]
    from: Option<u64>,
    /// Begin with a put for each existing key, in key order, and a line `synced` with the version that they show
    ///
    /// Such a watch never ends: if no node has the changes since its last line, it prints the differences, and `synced` again.
    #[arg(long, conflicts_with = "from")]
    initial: bool,
    #[command(flatten)]
    target: Target,
}

fn line(change: &Change) -> String {
    let key = change.key.as_deref().map_or_else(|| "-".into(), shown_key);
    let value = change.value.as_ref().map_or_else(|| "-".into(), |value| shown_json(value.as_json()));
    format!("{}\t{}\t{key}\t{value}\n", change.version, shown_key(&change.event))
}

pub(crate) async fn watch(args: WatchArgs) -> Result<(), CliError> {
    let WatchArgs { key, prefix, from, initial, target } = args;
    if let Some(key) = &key
        && key.ends_with('/')
    {
        remark(&format!("watching only the key {key:?}: for the keys below it, use --prefix"));
    }

    let start = if initial { Start::Listing(0) } else { from.map_or(Start::Now, Start::After) };
    let mut changes = Changes::new(&target.nodes()?, key.as_deref(), prefix.as_deref(), start);
    let show = |change: &Change| if target.json { shown_json(&change.json) + "\n" } else { line(change) };
    loop {
        let text: String = match changes.next().await {
            Ok(changes) => changes.iter().map(show).collect(),
            Err(error) if error.is(Cause::HistoryGone) => {
                return Err(CliError::from(error).map(|message| {
                    format!(
                        "{message}\nThe changes after version {} cannot be delivered: `quorate data` prints what is there, and \
                         `quorate watch --initial` that and every later change. For earlier values, see `quorate history` and \
                         docs/undo.md",
                        changes.position().unwrap_or_default()
                    )
                }));
            }
            Err(error) => return Err(error.into()),
        };
        if emit(&text)?.is_break() {
            return Ok(());
        }
    }
}
