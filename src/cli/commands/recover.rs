//! `quorate recover`: go on in spite of loss. Of a quorum cluster, by asking its leader (see [`kv::recover`]); of a raft
//! cluster without a majority, by making a cluster of one out of the folder of a member that is not running.

use std::path::{Path, PathBuf};

use clap::Args;

use super::kv;
use crate::cli::CliError;
use crate::cli::output::print;
use crate::cli::process::owner;
use crate::cli::remote::Target;
use crate::replication::raft::{self, RecoverError, RecoveryOutcome, Survivor};
use crate::wire::Epoch;

#[derive(Args)]
pub(crate) struct RecoverArgs {
    /// Raft mode: the data directory of a stopped member; without --accept-loss it is only inspected. Root acts as the owner of its database
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The id of the cluster to abandon (raft mode), or the epoch that the leader's /health names (quorum mode)
    #[arg(long, value_name = "CLUSTER_ID|EPOCH", required_unless_present = "data_dir")]
    accept_loss: Option<String>,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn recover(args: RecoverArgs) -> Result<(), CliError> {
    if let Some(folder) = &args.data_dir {
        return recover_folder(folder, args.accept_loss.as_deref(), args.target.json).await;
    }
    let text = args.accept_loss.unwrap_or_default();
    let epoch: Epoch = text.parse().map_err(|error| {
        CliError::Usage(format!(
            "--accept-loss {text}: {error}; without --data-dir it names an epoch, as the leader's /health shows it. To \
             recover a member of a raft cluster, name its directory: --data-dir"
        ))
    })?;
    kv::recover(epoch, &args.target.of_operator()).await
}

async fn recover_folder(folder: &Path, accept_loss: Option<&str>, json: bool) -> Result<(), CliError> {
    owner::act_as_user_of(folder).map_err(|error| {
        CliError::Failed(format!(
            "cannot act as the owner of {}: {error}; nothing was changed",
            folder.display()
        ))
    })?;
    let recovery = raft::recover(folder, accept_loss).await.map_err(|error| match error {
        RecoverError::NoData(_) | RecoverError::Refused(_) => CliError::Usage(error.to_string()),
        RecoverError::Open(_) | RecoverError::Unreadable { .. } | RecoverError::Failed { .. } => {
            CliError::Failed(error.to_string())
        }
    })?;
    print(&match json {
        true => format!("{}\n", as_json(&recovery)),
        false => describe(folder, &recovery),
    })
}

fn describe(folder: &Path, recovery: &RecoveryOutcome) -> String {
    let folder = folder.display();
    match recovery {
        RecoveryOutcome::Examined(survivor) => {
            let warning = match survivor.was_member {
                true if survivor.member.replica => {
                    "This member is a read replica: no write has waited for it. Recovered, it becomes a voter.\n"
                }
                true => "",
                false => {
                    "This member has never voted: it may have been joining, and lack much of the data. Prefer another.\n"
                }
            };
            format!(
                "{}{warning}\
                 Nothing was changed. Run the same on every other member that is left, and compare \"last entry\": take the\n\
                 one with the highest term there, and of those the highest index. It has every acknowledged write that any of them has.\n\
                 If a majority can be started again, start it instead: nothing is lost then.\n\
                 Otherwise, on that one only:\n\
                 \n  quorate recover --data-dir {folder} --accept-loss {}\n",
                facts(survivor),
                survivor.member.cluster_id
            )
        }
        RecoveryOutcome::Recovered { survivor, cluster_id } => format!(
            "{}Recovered: {folder} is cluster {cluster_id} now, with {} as its only member, at version {}.\n\
             Start it as before{}. Every other member joins again with an empty directory; what is left of cluster {} is rejected.\n",
            facts(survivor),
            survivor.member.node_id,
            survivor.version,
            if survivor.member.replica { ", but without VOTER=0" } else { "" },
            survivor.member.cluster_id
        ),
        RecoveryOutcome::AlreadyRecovered { cluster_id } => {
            format!("{folder} was recovered before: it is cluster {cluster_id} now. Nothing was changed.\n")
        }
    }
}

fn facts(survivor: &Survivor) -> String {
    let others: Vec<String> =
        survivor.others.iter().map(|other| format!("{} at {}", other.node_id, other.url)).collect();
    let others = if others.is_empty() { "none".to_owned() } else { others.join(", ") };
    format!(
        "cluster     {}\n\
         member      {} (storage id {})\n\
         others      {others}\n\
         term        {}\n\
         last entry  term {}, index {}\n\
         commit      index {} at least: version {}\n\
         version     {} with the whole log, which is kept\n",
        survivor.member.cluster_id,
        survivor.member.node_id,
        survivor.storage_id,
        survivor.term,
        survivor.last.term,
        survivor.last.index,
        survivor.committed,
        survivor.version_committed,
        survivor.version
    )
}

fn as_json(recovery: &RecoveryOutcome) -> serde_json::Value {
    let survivor = |survivor: &Survivor| {
        let others = survivor.others.iter();
        let others = others.map(|other| serde_json::json!({"node_id": other.node_id, "url": other.url}));
        let others: Vec<serde_json::Value> = others.collect();
        serde_json::json!({
            "cluster_id": survivor.member.cluster_id,
            "node_id": survivor.member.node_id,
            "storage_id": survivor.storage_id,
            "others": others,
            "term": survivor.term,
            "last_term": survivor.last.term,
            "last_index": survivor.last.index,
            "commit_index": survivor.committed,
            "version": survivor.version,
            "version_committed": survivor.version_committed,
            "was_member": survivor.was_member,
            "replica": survivor.member.replica,
        })
    };
    match recovery {
        RecoveryOutcome::Examined(found) => {
            serde_json::json!({"recovered": false, "survivor": survivor(found)})
        }
        RecoveryOutcome::Recovered { survivor: found, cluster_id } => {
            serde_json::json!({"recovered": true, "cluster_id": cluster_id, "survivor": survivor(found)})
        }
        RecoveryOutcome::AlreadyRecovered { cluster_id } => {
            serde_json::json!({"recovered": true, "cluster_id": cluster_id})
        }
    }
}
