//! A directory of certificates: `NAME.pem` and `NAME.key` for each holder, `ca` for nodes and `client-ca` for clients.
//!
//! The file of a CA also lists its predecessors until they are dropped. The one that signs is the one whose key is beside it. No key is
//! ever destroyed: one that gets a successor is kept in `replaced/`.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use x509_parser::extensions::GeneralName;

use super::pem::{self, DAY};
use super::reload::File;
use super::{PROVIDER, Source, random_hex, save};
use crate::directory_sync::sync_directory;

/// The lifetime of a certificate. Browsers reject much longer ones.
pub(crate) const DAYS_DEFAULT: u64 = 365;
/// The lifetime of a CA.
const CA_DAYS: u64 = 3_650;
/// A certificate is valid from a little earlier, for machines whose clocks are behind.
const CLOCK_MARGIN: Duration = Duration::from_hours(1);
/// The CA of nodes, and that of clients.
const CAS: [&str; 2] = ["ca", "client-ca"];
/// The names under which every node is reached on its own machine.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// The last line of a certificate in PEM.
const PEM_END: &str = "-----END CERTIFICATE-----";

/// A node or a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    /// That of its files.
    pub name: String,
    /// The names and addresses of a node, sorted; none for a client.
    hosts: Vec<String>,
}

impl Holder {
    /// Takes `NAME`, or `NAME=HOST,HOST`. The name counts as a host too.
    pub(crate) fn node(text: &str) -> Result<Holder, String> {
        let (name, others) = text.split_once('=').unwrap_or((text, ""));
        let given =
            others.split(',').chain([name]).chain(LOOPBACK).map(str::trim).filter(|host| !host.is_empty());
        let host = |host: &str| match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) => Ok(address.to_string()),
            Err(_) if ServerName::try_from(host.trim_start_matches("*.")).is_ok() => {
                Ok(host.to_ascii_lowercase())
            }
            Err(_) => Err(format!("{host:?} is no host name or address: write it without scheme and port")),
        };
        let mut hosts = given.map(host).collect::<Result<Vec<_>, _>>()?;
        hosts.sort();
        hosts.dedup();
        Ok(Holder { hosts, ..Holder::client(name)? })
    }

    /// Takes a name.
    pub(crate) fn client(name: &str) -> Result<Holder, String> {
        let name = name.trim();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
        if !name.starts_with(|c: char| c.is_ascii_alphanumeric())
            || !name.chars().all(is_plain)
            || CAS.contains(&name)
        {
            return Err("a name is letters, digits and ._-@, and neither ca nor client-ca".into());
        }
        Ok(Holder { name: name.to_owned(), hosts: Vec::new() })
    }

    fn ca(&self) -> &'static str {
        CAS[usize::from(self.hosts.is_empty())]
    }
}

/// The directory, locked. All of its methods block.
pub(crate) struct CertificateDirectory {
    path: PathBuf,
    /// The certificates that were written, in order.
    pub written: Vec<PathBuf>,
    /// What has changed, and what to watch out for.
    pub notes: Vec<String>,
    _lock: fs::File,
}

impl CertificateDirectory {
    /// Creates it if it is missing.
    pub(crate) fn open(path: &Path) -> Result<CertificateDirectory, String> {
        fs::create_dir_all(path).map_err(|error| format!("cannot create {}: {error}", path.display()))?;
        let lock = save::lock_beside(&path.join("ca.pem"))?;
        Ok(CertificateDirectory {
            path: path.to_owned(),
            written: Vec::new(),
            notes: Vec::new(),
            _lock: lock,
        })
    }

    fn file(&self, name: &str, extension: &str) -> PathBuf {
        self.path.join(format!("{name}.{extension}"))
    }

    fn has(&self, name: &str) -> bool {
        self.file(name, "pem").exists()
    }

    fn read(&self, name: &str, extension: &str) -> Result<File, String> {
        File::read(&Source { name: "the file", path: self.file(name, extension) })
    }

    /// The certificate comes first: a CA's file lists its predecessor too, so either key fits it.
    fn write(&mut self, name: &str, certificates: &str, key: Option<&KeyPair>) -> Result<(), String> {
        if key.is_some() && self.file(name, "key").exists() {
            self.keep_key(name).map_err(|error| {
                format!("cannot keep a copy of {name}.key, so it was not replaced: {error}")
            })?;
        }
        save::replace(&self.file(name, "pem"), certificates, save::PUBLIC)?;
        self.written.push(self.file(name, "pem"));
        key.map_or(Ok(()), |key| save::replace(&self.file(name, "key"), &key.serialize_pem(), save::PRIVATE))
    }

    fn keep_key(&mut self, name: &str) -> std::io::Result<()> {
        let directory = self.path.join("replaced");
        fs::create_dir_all(&directory)?;
        let mut copies = (1..u32::MAX).map(|number| directory.join(format!("{name}-{number}.key")));
        let copy = copies.find(|copy| !copy.exists()).unwrap_or_default();
        fs::copy(self.file(name, "key"), &copy)?;
        self.notes.push(format!("{name}: its old key is kept as {}", copy.display()));
        fs::File::open(&copy)?.sync_all()?;
        sync_directory(&fs::File::open(directory)?)
    }

    /// The CA that signs, with its certificate in PEM.
    fn signer(&self, ca: &str) -> Result<(Issuer<'static, KeyPair>, String), String> {
        let (listed, key_file) = (self.read(ca, "pem")?, self.read(ca, "key")?);
        let key = KeyPair::from_pem(&pem::sections(&key_file))
            .map_err(|_| key_file.wrong("it has no unencrypted key in PEM"))?;
        let has_key = |text: &&str| {
            CertificateDer::from_pem_slice(text.as_bytes()).is_ok_and(|der| {
                pem::fields(&der)
                    .is_ok_and(|fields| fields.public_key().subject_public_key.data == key.public_key_raw())
            })
        };
        let text = pem::sections(&listed);
        // A CA that was renewed with its key may be listed twice.
        let own = text.split_inclusive(PEM_END).filter(has_key).max_by_key(|text| expires_at(text));
        let own = own.ok_or_else(|| key_file.wrong(format!("it matches no certificate in {ca}.pem")))?.trim();
        Ok((Issuer::from_ca_cert_pem(own, key).map_err(|error| listed.wrong(error))?, format!("{own}\n")))
    }

    fn check_ca(&self, ca: &str) -> Result<(), String> {
        match !self.has(ca) && self.file(ca, "key").exists() {
            true => Err(format!(
                "{ca}.key is there, but not its certificate: put {ca}.pem back, or move the key away for a new CA"
            )),
            false => Ok(()),
        }
    }

    /// Makes a CA that signs from now on. One that is there stays trusted.
    fn add_ca(&mut self, ca: &str) -> Result<(), String> {
        self.check_ca(ca)?;
        let older = if self.has(ca) { self.read(ca, "pem")?.text } else { String::new() };
        let mut params = params(&format!("quorate {ca} {}", random_hex(4)?), Vec::new(), CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().map_err(|error| error.to_string())?;
        let certificate = params.self_signed(&key).map_err(|error| error.to_string())?;
        self.notes.push(format!("{ca}: made a new CA"));
        self.write(ca, &(certificate.pem() + &older), Some(&key))
    }

    /// Gives each CA a successor.
    pub(crate) fn add_cas(&mut self) -> Result<(), String> {
        CAS.into_iter().try_for_each(|ca| if self.has(ca) { self.add_ca(ca) } else { Ok(()) })
    }

    /// Leaves only the CAs that sign. Fails while a certificate here is from another one.
    pub(crate) fn drop_old_cas(&mut self) -> Result<(), String> {
        for holder in self.holders()? {
            let own = pem::certificates(&self.read(&holder.name, "pem")?)?.remove(0);
            let ca = CertificateDer::from_pem_slice(self.signer(holder.ca())?.1.as_bytes());
            if pem::fields(&own)?.issuer() != pem::fields(&ca.map_err(|error| error.to_string())?)?.subject()
            {
                return Err(format!(
                    "{}.pem is from an old CA: nothing was dropped; run --renew first",
                    holder.name
                ));
            }
        }
        for ca in CAS {
            if self.has(ca) {
                self.write(ca, &self.signer(ca)?.1, None)?;
            }
        }
        Ok(())
    }

    /// Those who have a certificate and a key here.
    pub(crate) fn holders(&self) -> Result<Vec<Holder>, String> {
        let entries =
            fs::read_dir(&self.path).map_err(|error| format!("{}: {error}", self.path.display()))?;
        let mut names: Vec<String> = (entries.flatten())
            .filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".key")?.to_owned()))
            .filter(|name| !CAS.contains(&name.as_str()) && self.has(name))
            .collect();
        names.sort();
        names.iter().map(|name| self.holder(name)).collect()
    }

    fn holder(&self, name: &str) -> Result<Holder, String> {
        let own = pem::certificates(&self.read(name, "pem")?)?.remove(0);
        let fields = pem::fields(&own)?;
        let host = |name: &GeneralName<'_>| match *name {
            GeneralName::DNSName(host) => Some(host.to_owned()),
            GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
            GeneralName::IPAddress(bytes) => {
                Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string())
            }
            _ => None,
        };
        let names = fields.subject_alternative_name().ok().flatten();
        let mut hosts: Vec<String> =
            names.iter().flat_map(|names| &names.value.general_names).filter_map(host).collect();
        hosts.sort();
        Ok(Holder { name: name.to_owned(), hosts })
    }

    /// Issues a certificate, unless the holder has a sound one for these hosts. A node keeps the hosts that it has.
    pub(crate) fn provide(&mut self, holder: &Holder, days: u64) -> Result<(), String> {
        self.check_ca(holder.ca())?;
        if !self.has(&holder.name) {
            return self.issue(holder, days);
        }
        let (mut present, cert) = (self.holder(&holder.name)?, self.read(&holder.name, "pem")?);
        if present.ca() != holder.ca() {
            return Err(cert.wrong("a node and a client cannot share a name"));
        }
        let added = Vec::from_iter(holder.hosts.iter().filter(|host| !present.hosts.contains(host)).cloned());
        let identity = self.read(&holder.name, "key").and_then(|key| pem::Identity::parse(&cert, &key));
        let checked =
            identity.and_then(|identity| identity.check_time()).and_then(|()| self.check_issuer(holder));
        self.notes.push(match checked {
            Ok(()) if added.is_empty() => return Ok(()),
            Ok(()) => format!("{}: adding {}", holder.name, added.join(", ")),
            Err(problem) => problem,
        });
        present.hosts.extend(added);
        present.hosts.sort();
        self.issue(&present, days)
    }

    /// Fails if the CA here does not accept the holder's certificate.
    pub(crate) fn check_issuer(&self, holder: &Holder) -> Result<(), String> {
        if !self.has(holder.ca()) {
            return Ok(());
        }
        let (own, ca) = (self.read(&holder.name, "pem")?, self.read(holder.ca(), "pem")?);
        verify(&pem::certificates(&own)?, &ca)
            .map_err(|error| own.wrong(format!("{}.pem does not accept it ({error})", holder.ca())))
    }

    /// Issues a certificate with a new key, and its CA if there is none.
    pub(crate) fn issue(&mut self, holder: &Holder, days: u64) -> Result<(), String> {
        if !self.has(holder.ca()) {
            self.add_ca(holder.ca())?;
        }
        let mut params = params(&holder.name, holder.hosts.clone(), days)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params
            .extended_key_usages
            .extend((!holder.hosts.is_empty()).then_some(ExtendedKeyUsagePurpose::ServerAuth));
        let key = KeyPair::generate().map_err(|error| error.to_string())?;
        let ((issuer, signer), ca) = (self.signer(holder.ca())?, self.read(holder.ca(), "pem")?);
        let days_left = (expires_at(&signer) - pem::now()).div_euclid(DAY.cast_signed());
        if days_left < 0 {
            return Err(ca.wrong("the CA has expired, so nothing was issued: --new-ca makes its successor"));
        }
        let certificate = params.signed_by(&key, &issuer).map_err(|error| error.to_string())?;
        verify(&[certificate.der().clone()], &ca).map_err(|error| {
            ca.wrong(format!(
                "what this command signs with it does not verify ({error}), so nothing was issued. Its name may repeat an attribute, \
                 such as DC, or it may be restricted to other hosts: sign with openssl, or use a directory without it"
            ))
        })?;
        let hosts = if holder.hosts.is_empty() { "a client".into() } else { holder.hosts.join(", ") };
        self.notes.push(format!("{}: issued for {hosts}; valid for {days} days", holder.name));
        if days_left < days.cast_signed() - 1 {
            self.notes.push(ca.wrong(format!("the CA expires first, in {days_left} days")));
        }
        self.write(&holder.name, &certificate.pem(), Some(&key))
    }
}

/// The end of a certificate in PEM, in Unix time.
fn expires_at(text: &str) -> i64 {
    let end = |der| Some(pem::fields(&der).ok()?.validity().not_after.timestamp());
    CertificateDer::from_pem_slice(text.as_bytes()).ok().and_then(end).unwrap_or_default()
}

/// Checks a chain as a node would.
fn verify(chain: &[CertificateDer<'_>], ca: &File) -> Result<(), String> {
    let verifier =
        WebPkiClientVerifier::builder_with_provider(pem::Roots::parse(ca)?.store, Arc::clone(&PROVIDER))
            .build();
    let (own, rest) = chain.split_first().ok_or("no certificate")?;
    let verified =
        verifier.map_err(|error| error.to_string())?.verify_client_cert(own, rest, UnixTime::now());
    verified.map(drop).map_err(|error| error.to_string())
}

fn params(name: &str, hosts: Vec<String>, days: u64) -> Result<CertificateParams, String> {
    let (mut params, now) =
        (CertificateParams::new(hosts).map_err(|error| error.to_string())?, SystemTime::now());
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (now - CLOCK_MARGIN).into();
    params.not_after = (now + Duration::from_secs(days * DAY)).into();
    Ok(params)
}
