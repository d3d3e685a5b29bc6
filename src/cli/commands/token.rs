//! `quorate token`: edits an `AUTH_FILE`. It talks to no node; nodes notice the change by themselves.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::cli::output::{remark, shown_key, table};
use crate::cli::{CliError, print};
use crate::security::{Role, TokenFile};

#[derive(Args)]
pub(crate) struct TokenArgs {
    #[command(subcommand)]
    action: Action,
    /// The file of tokens
    #[arg(long, value_name = "FILE", env = "AUTH_FILE", global = true)]
    file: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Action {
    /// Add a token, and print it. The file keeps only its hash
    New {
        /// Its name in the audit log
        #[arg(long)]
        name: String,
        /// Its permissions
        #[arg(long, value_enum, ignore_case = true)]
        role: Role,
        /// Only keys with this prefix; may be repeated [default: all keys]
        #[arg(long = "prefix", value_name = "TEXT", allow_hyphen_values = true)]
        prefixes: Vec<String>,
    },
    /// Add a second token with the name and permissions of an existing one, and print it
    Rotate {
        /// The token's name
        #[arg(long)]
        name: String,
    },
    /// Print the name, role and prefixes of each token
    List,
    /// Remove the tokens of a name
    Revoke {
        /// The token's name
        #[arg(long)]
        name: String,
        /// Keep the newest one, which ends a rotation
        #[arg(long)]
        old: bool,
    },
    /// Create the file without tokens, unless it exists
    Init,
}

pub(crate) fn token(TokenArgs { action, file }: TokenArgs) -> Result<(), CliError> {
    let path = file.ok_or_else(|| CliError::Usage("name the file of tokens: --file, or AUTH_FILE".into()))?;
    let may_be_new = matches!(action, Action::New { .. } | Action::Init);
    let mut file = TokenFile::open(&path, may_be_new).map_err(CliError::Usage)?;
    let newest = |name: &str| {
        let found = file.records().rfind(|record| record.name == name).cloned();
        found.ok_or_else(|| {
            CliError::NoSuchKey(format!("{} has no token named {}", path.display(), shown_key(name)))
        })
    };
    let (name, role, prefixes) = match action {
        Action::New { name, .. } if newest(&name).is_ok() => {
            return Err(CliError::ConditionFailed(format!(
                "{name} has a token already: rotate or revoke that one"
            )));
        }
        Action::New { name, role, prefixes } => (name, role, (!prefixes.is_empty()).then_some(prefixes)),
        Action::Rotate { name } => newest(&name).map(|record| (record.name, record.role, record.prefixes))?,
        Action::List => return print(&list(&file)),
        Action::Init if path.exists() => return Ok(()),
        Action::Init => return file.save().map_err(CliError::Failed),
        Action::Revoke { name, old } => {
            newest(&name)?;
            let count = file.revoke(&name, old);
            file.save().map_err(CliError::Failed)?;
            remark(&format!("revoked tokens of {name}: {count}"));
            return Ok(());
        }
    };
    let token = file.add(&name, role, prefixes).map_err(CliError::Usage)?;
    file.save().map_err(CliError::Failed)?;
    remark(&format!(
        "added {name}; nodes that read {} accept it within a second. It is not shown again",
        path.display()
    ));
    print(&format!("{token}\n"))
}

fn list(file: &TokenFile) -> String {
    let mut rows = vec![["NAME", "ROLE", "PREFIXES"].map(String::from)];
    rows.extend(file.records().map(|record| {
        let prefixes = match record.prefixes.as_deref() {
            None => "(all keys)".into(),
            Some([]) => "(no keys)".into(),
            Some(prefixes) => Vec::from_iter(prefixes.iter().map(|prefix| shown_key(prefix))).join(" "),
        };
        [record.name.clone(), record.role.to_string(), prefixes]
    }));
    table(&rows)
}
