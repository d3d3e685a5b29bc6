//! `quorate certs` in a directory that is in use, and certificates with chosen dates for other tests.

use std::fs;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, GeneralSubtree, IsCa, Issuer, KeyPair, NameConstraints,
};

use crate::support::command::run;
use crate::support::files::Folder;

/// A certificate for these hosts, or a CA of this name, that ends in so many seconds.
pub(super) fn params(ca_name: Option<&str>, hosts: &[&str], seconds: i64) -> CertificateParams {
    let mut params = CertificateParams::new(Vec::from_iter(hosts.iter().map(ToString::to_string))).unwrap();
    let day_ago = SystemTime::now() - Duration::from_hours(24);
    params.not_after = (day_ago + Duration::from_secs((86_400 + seconds).try_into().unwrap())).into();
    if let Some(name) = ca_name {
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    params
}

fn certs(folder: &Folder, args: &[&str]) -> (i32, String, String) {
    run(&[&["certs", "--dir", folder.path().to_str().unwrap()], args].concat(), &[])
}

#[test]
fn a_node_keeps_its_hosts_and_no_key_is_destroyed() {
    let folder = Folder::new();
    let read = |name: &str| fs::read(folder.path().join(name)).unwrap();
    assert_eq!(certs(&folder, &["n0=10.0.0.1"]).0, 0);
    let (first, first_ca) = (read("n0.key"), read("ca.key"));
    let (_, written, said) = certs(&folder, &["n0", "n1"]);
    assert!(!written.contains("n0.pem") && said.contains("n1: issued for"), "{written}{said}");
    let said = certs(&folder, &["n0=db.example.org"]).2;
    assert!(said.contains("n0: adding db.example.org") && said.contains("issued for 10.0.0.1, "), "{said}");
    assert_eq!(certs(&folder, &["--new-ca"]).0, 0);
    assert_eq!((read("replaced/n0-1.key"), read("replaced/ca-1.key")), (first, first_ca));

    let key = read("ca.key");
    fs::remove_file(folder.path().join("ca.pem")).unwrap();
    let (code, _, said) = certs(&folder, &["n2"]);
    assert!(code == 1 && said.contains("put ca.pem back") && read("ca.key") == key, "{said}");
}

#[test]
fn nothing_is_issued_that_would_not_verify() {
    let mut restricted = params(Some("corp"), &[], 86_400);
    let permitted_subtrees = vec![GeneralSubtree::DnsName("example.org".into())];
    restricted.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    for (ca, expected) in
        [(params(Some("old"), &[], -60), "the CA has expired"), (restricted, "does not verify")]
    {
        let (folder, key) = (Folder::new(), KeyPair::generate().unwrap());
        fs::write(folder.path().join("ca.pem"), ca.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(folder.path().join("ca.key"), key.serialize_pem()).unwrap();
        let (code, _, said) = certs(&folder, &["n0"]);
        assert!(code == 1 && said.contains(expected) && !folder.path().join("n0.pem").exists(), "{said}");
    }
}

#[test]
#[ignore = "needs openssl: run scripts/test_full.sh"]
fn a_ca_whose_name_repeats_an_attribute_signs_nothing() {
    let folder = Folder::new();
    let make =
        "req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.pem -subj /DC=com/DC=example/CN=Corp";
    let made =
        std::process::Command::new("openssl").args(make.split(' ')).current_dir(folder.path()).output();
    assert!(made.unwrap().status.success());
    let (code, _, said) = certs(&folder, &["n0"]);
    assert!(code == 1 && said.contains("does not verify"), "{said}");
}

/// The CA that `quorate certs` has made in this directory.
pub(super) fn issuer(folder: &Folder) -> Issuer<'static, KeyPair> {
    let read = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
    Issuer::from_ca_cert_pem(&read("ca.pem"), KeyPair::from_pem(&read("ca.key")).unwrap()).unwrap()
}
