//! Settings in the environment of `cluster` and `bench`, whose nodes get none of them. They may be meant for
//! another program, or for a `quorate serve` in the same shell.

use crate::cli::output::remark;
use crate::config::{SETTINGS, env_value};

/// Clients read these too, so a shell often has them.
const OF_CLIENTS: [&str; 2] = ["CLUSTER_TOKEN", "CLUSTER_TOKEN_FILE"];

/// Settings, and the options that both commands have for them.
const SHARED_OPTIONS: [(&str, &str); 6] = [
    ("MODE", "--mode"),
    ("DURABILITY", "--durability"),
    ("MIN_DELAY", "--min-delay"),
    ("MAX_DELAY", "--max-delay"),
    ("EXPECT_NODES", "--nodes"),
    ("TLS_CERT", "--tls"),
];

/// Remarks on each setting that is not `exempt`. `options` are those of one command. No value is shown.
pub(crate) fn remark_ignored_settings(options: &[(&str, &str)], exempt: &[&str]) {
    for name in SETTINGS.iter().map(|setting| setting.name) {
        if env_value(name).is_none() || OF_CLIENTS.contains(&name) || exempt.contains(&name) {
            continue;
        }

        remark(&match options.iter().chain(&SHARED_OPTIONS).find(|(setting, _)| *setting == name) {
            Some((_, option)) => format!("the variable {name} is ignored: use {option}"),
            None => format!("the variable {name} is ignored: it is for `quorate serve`"),
        });
    }
}
