//! `quorate certs`: makes a CA, and certificates for nodes and clients.

use std::path::PathBuf;

use clap::{ArgGroup, Args};

use crate::cli::output::remark;
use crate::cli::{CliError, print};
use crate::security::{CertificateDirectory, DAYS_DEFAULT, Holder};

/// The end of `certs --help`.
const NOTES: &str = "\
    A node uses NAME.pem and NAME.key as TLS_CERT and TLS_KEY, and as PEER_TLS_CERT and PEER_TLS_KEY. ca.pem \
    is its PEER_TLS_CA and the --ca of clients, and client-ca.pem its TLS_CLIENT_CA. No node needs the keys \
    of the CAs.\n\n\
    Run the command again to add a node or a host. A name keeps its hosts until you remove its .pem, and \
    replaced keys are kept in the subdirectory replaced. It also signs with your own ca.pem and ca.key, \
    unless that CA's name repeats an attribute, such as DC.\n\n\
    Files from another issuer must be PEM: a certificate followed by its chain, and an unencrypted RSA, \
    ECDSA or Ed25519 key in PKCS#1, PKCS#8 or SEC1. One file may hold both, and extra certificates in a \
    chain may have expired. A wrong file stops a node's start. An expired certificate, or a PEER_TLS_CERT \
    without the host of ADVERTISE, only makes the node degraded. Browsers need a client certificate \
    converted to PKCS#12.\n\n\
    PEER_TLS_CERT must come from PEER_TLS_CA, be valid for ADVERTISE and the host at which other nodes call \
    it, and allow both serverAuth and clientAuth. A certificate that is only for clients, or that \
    TLS_CLIENT_CA accepts, never counts as a node's.\n\n\
    A node serves TLS 1.2 and 1.3 on its one port. Other nodes ask for its peer certificate by ALPN \
    (quorate-peer), so a proxy between them must pass TCP through.";

#[derive(Args)]
#[command(group(ArgGroup::new("work").required(true).multiple(true).args(["nodes", "clients", "renew", "new_ca", "drop_old_ca"])))]
#[command(after_help = NOTES)]
pub(crate) struct CertsArgs {
    /// A node. Its certificate is valid for its name, these hosts and addresses, and loopback. A node that has one keeps its hosts
    #[arg(value_name = "NAME[=HOST,…]", value_parser = Holder::node)]
    nodes: Vec<Holder>,
    /// A client, whose certificate comes from a CA of its own; may be repeated
    #[arg(long = "client", value_name = "NAME", value_parser = Holder::client)]
    clients: Vec<Holder>,
    /// The directory of all files
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// The lifetime of new certificates
    #[arg(long, value_name = "N", default_value_t = DAYS_DEFAULT, value_parser = clap::value_parser!(u64).range(1..=3_650))]
    days: u64,
    /// Issue all certificates of nodes and clients in the directory again, with new keys
    #[arg(long)]
    renew: bool,
    /// Create new CAs, which sign from now on; their files list the old ones too
    #[arg(long, conflicts_with_all = ["nodes", "clients", "renew", "drop_old_ca"])]
    new_ca: bool,
    /// Remove the old CAs from their files
    #[arg(long, conflicts_with_all = ["nodes", "clients", "renew"])]
    drop_old_ca: bool,
}

pub(crate) fn certs(args: &CertsArgs) -> Result<(), CliError> {
    if args.nodes.is_empty() && args.clients.is_empty() && !args.dir.is_dir() {
        return Err(CliError::Usage(format!(
            "there is no directory {}: --dir names another",
            args.dir.display()
        )));
    }
    let mut directory = CertificateDirectory::open(&args.dir).map_err(CliError::Failed)?;
    let done = change(args, &mut directory).map_err(CliError::Failed);
    directory.notes.iter().for_each(|note| remark(note));
    if done.is_ok() && directory.written.is_empty() {
        remark("nothing had to change");
    }
    done.and(print(&directory.written.iter().map(|path| format!("{}\n", path.display())).collect::<String>()))
}

fn change(args: &CertsArgs, directory: &mut CertificateDirectory) -> Result<(), String> {
    if args.new_ca {
        return directory.add_cas();
    }
    if args.drop_old_ca {
        return directory.drop_old_cas();
    }
    if args.renew {
        directory.holders()?.iter().try_for_each(|holder| directory.issue(holder, args.days))?;
    }
    args.nodes.iter().chain(&args.clients).try_for_each(|holder| directory.provide(holder, args.days))?;
    let others = directory.holders().unwrap_or_default();
    let unsound = Vec::from_iter(others.iter().filter_map(|holder| directory.check_issuer(holder).err()));
    directory.notes.extend(unsound.iter().map(|problem| format!("{problem}; --renew replaces it")));
    Ok(())
}
