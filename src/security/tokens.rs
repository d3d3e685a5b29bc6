//! `AUTH_FILE`: a JSON object for each token, one to a line. Empty lines, and those that begin with `#`, are comments.
//!
//! ```text
//! {"format":1,"name":"app","role":"write","prefixes":["app/"],"sha256":"…"}
//! ```
//!
//! A token is 256 random bits, so a plain hash is as good as a slow one, and the time of a lookup by hash says nothing about a token.

use std::collections::HashMap;
use std::fmt;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use quorate_client::raw::{tokens_and_comments, trim_token};
use serde::{Deserialize, Deserializer, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::SetOnce;

use super::reload::File;
use super::{Source, digest, random_hex, save};

/// The format of a line.
const FORMAT: u32 = 1;
/// Characters of a name.
const NAME_CHARS_MAX: usize = 64;
const TOKEN_BYTES_MAX: usize = 1024;
/// The name of the holder of `CLUSTER_TOKEN`.
const CLUSTER_NAME: &str = "cluster";
/// The nodes' own records are below this, and repeat the keys and values of all clients.
const RESERVED: &str = "_quorate/";

/// What a token may do. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    /// Read and watch keys, and see the state of the cluster
    Read,
    /// Also change keys
    Write,
    /// Also take backups and change the cluster
    Admin,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Read => "read",
            Role::Write => "write",
            Role::Admin => "admin",
        })
    }
}

/// A line of the file. An unknown field may be a mistyped restriction, so it is an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Record {
    format: u32,
    /// Tokens share one only while it is rotated.
    pub name: String,
    /// What it may do.
    pub role: Role,
    /// The keys that it may use: all without a list, and none with an empty one.
    #[serde(default, deserialize_with = "given_list", skip_serializing_if = "Option::is_none")]
    pub prefixes: Option<Vec<String>>,
    sha256: String,
}

/// Rejects `null`, which a template gives for a missing list, and which would grant all keys.
fn given_list<'de, D: Deserializer<'de>>(list: D) -> Result<Option<Vec<String>>, D::Error> {
    Vec::deserialize(list).map(Some)
}

impl Record {
    /// `None` for a comment.
    fn parse(line: &str) -> Result<Option<Record>, String> {
        let mut record: Record = match line.trim() {
            "" => return Ok(None),
            line if line.starts_with('#') => return Ok(None),
            line if line.starts_with('{') => serde_json::from_str(line).map_err(|error| error.to_string())?,
            // Not quoted: it may be a token.
            _ => return Err("it is no JSON object: add tokens with `quorate token new`".into()),
        };
        // An admin has all keys in any case.
        record.prefixes.take_if(|prefixes| prefixes.is_empty() && record.role == Role::Admin);
        record.check().map(|()| Some(record))
    }

    fn check(&self) -> Result<(), String> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
        let is_reserved =
            |prefix: &&String| RESERVED.starts_with(prefix.as_str()) || prefix.starts_with(RESERVED);
        Err(match self.prefixes.iter().flatten().find(is_reserved) {
            _ if self.format != FORMAT => {
                format!("its format is {}, and this version reads {FORMAT}", self.format)
            }
            _ if !(1..=NAME_CHARS_MAX).contains(&self.name.len()) || !self.name.chars().all(is_plain) => {
                format!("a name is 1 to {NAME_CHARS_MAX} letters, digits and ._-@")
            }
            _ if self.name == CLUSTER_NAME => format!("the name {CLUSTER_NAME} stands for CLUSTER_TOKEN"),
            _ if self.digest().is_none() => "sha256 must be 64 hexadecimal digits".into(),
            _ if self.role == Role::Admin && self.prefixes.is_some() => {
                "an admin can take backups of all keys, so it has no prefixes".into()
            }
            Some(prefix) if prefix.is_empty() => "a prefix is empty: for all keys, give none".into(),
            Some(prefix) => {
                format!("the prefix {prefix:?} overlaps {RESERVED}, where the nodes keep their own records")
            }
            None => return Ok(()),
        })
    }

    fn digest(&self) -> Option<[u8; 32]> {
        HEXLOWER_PERMISSIVE.decode(self.sha256.as_bytes()).ok()?.try_into().ok()
    }
}

/// The lines of a file, each with its record.
fn lines(file: &File) -> Result<Vec<(String, Option<Record>)>, String> {
    let line = |(number, text): (usize, &str)| {
        let record =
            Record::parse(text).map_err(|problem| file.wrong(format!("line {number}: {problem}")))?;
        Ok((text.to_owned(), record))
    };
    (1..).zip(file.text.lines()).map(line).collect()
}

/// What one token grants, for as long as the file says so.
#[derive(Debug)]
pub(crate) struct Grant {
    /// Its line.
    pub record: Record,
    revoked: SetOnce<()>,
}

impl Grant {
    /// One that no file lists.
    pub(crate) fn named(name: &str, role: Role, prefixes: &[&str]) -> Arc<Grant> {
        let prefixes = (!prefixes.is_empty()).then(|| prefixes.iter().map(ToString::to_string).collect());
        let record = Record { format: FORMAT, name: name.into(), role, prefixes, sha256: String::new() };
        Arc::new(Grant { record, revoked: SetOnce::new() })
    }

    /// Completes when its line is removed or changed.
    pub(crate) async fn revoked(&self) {
        self.revoked.wait().await;
    }

    /// A digest of `text` that differs for every name.
    pub(crate) fn digest(&self, text: &[u8]) -> String {
        HEXLOWER.encode(
            &Sha256::new_with_prefix(&self.record.name).chain_update([0]).chain_update(text).finalize(),
        )
    }
}

/// Revokes a grant when no list in force has it any more.
struct Listed(Arc<Grant>);

impl Drop for Listed {
    fn drop(&mut self) {
        // It is set only here.
        let _ = self.0.revoked.set(());
    }
}

/// The tokens that a node accepts, by their hashes.
#[derive(Default)]
pub(super) struct Tokens {
    listed: HashMap<[u8; 32], Arc<Listed>>,
    /// Equal on two nodes if they accept the same tokens with the same rights.
    pub digest: String,
    /// What may grant more than was meant.
    pub warnings: Vec<String>,
}

impl Tokens {
    pub(super) fn parse(files: &[File], old: Option<&Tokens>) -> Result<Tokens, String> {
        let (mut tokens, mut warnings) = (HashMap::new(), Vec::new());
        for file in files {
            for record in lines(file)?.into_iter().filter_map(|(_, record)| record) {
                let (digest, name) = (record.digest().unwrap_or_default(), record.name.clone());
                let before = old.and_then(|old| old.listed.get(&digest));
                if record.prefixes.is_none()
                    && before.is_some_and(|before| before.0.record.prefixes.is_some())
                {
                    warnings.push(file.wrong(format!(
                        "the last change has given the token of {name} all keys instead of its prefixes"
                    )));
                }

                let kept = before.filter(|kept| kept.0.record == record).cloned();
                let new = || Arc::new(Listed(Arc::new(Grant { record, revoked: SetOnce::new() })));
                if tokens.insert(digest, kept.unwrap_or_else(new)).is_some() {
                    return Err(file.wrong(format!("the token of {name} is listed twice")));
                }
            }
        }
        let digest =
            digest(tokens.values().map(|listed| serde_json::to_vec(&listed.0.record).unwrap_or_default()));
        Ok(Tokens { listed: tokens, digest, warnings })
    }

    /// The lines of the tokens. A name that is being rotated comes twice.
    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.listed.values().map(|listed| &listed.0.record)
    }

    pub(super) fn count(&self) -> usize {
        self.listed.len()
    }

    pub(super) fn find(&self, token: &[u8]) -> Option<Arc<Grant>> {
        self.listed.get(Sha256::digest(token).as_slice()).map(|listed| listed.0.clone())
    }
}

/// `CLUSTER_TOKEN`, or the lines of `CLUSTER_TOKEN_FILE`: several while it is rotated.
pub(super) struct ClusterTokens {
    /// The first one, which this node shows to others.
    pub own: String,
    pub accepted: Tokens,
    pub comments: Vec<String>,
}

impl ClusterTokens {
    pub(super) fn parse(files: &[File], old: Option<&ClusterTokens>) -> Result<ClusterTokens, String> {
        let file = files.first().ok_or("no file")?;
        let mut tokens = ClusterTokens::new(&file.text, old).map_err(|problem| file.wrong(problem))?;
        let is_token = |comment: &String| tokens.accepted.find(comment.as_bytes()).is_some();
        let warning = if tokens.comments.iter().any(is_token) {
            Some(
                "a line that begins with # stays a token until a restart, because it was the only line: delete it",
            )
        } else {
            let warning =
                "its only line begins with #, and is the token: if that is a comment, replace it by a secret";
            tokens.own.starts_with('#').then_some(warning)
        };
        tokens.accepted.warnings.extend(warning.map(|warning| file.wrong(warning)));
        Ok(tokens)
    }

    pub(super) fn new(text: &str, old: Option<&ClusterTokens>) -> Result<ClusterTokens, String> {
        let (fresh, comments) = tokens_and_comments(text);
        // A line stays what it was when the lines around it change: a token during its rotation, or a comment.
        let is_token = |line: &&str| match old {
            Some(old) if old.accepted.find(line.as_bytes()).is_some() => true,
            Some(old) if old.comments.iter().any(|comment| comment == line) => false,
            _ => fresh.contains(line),
        };
        let tokens = Vec::from_iter(text.lines().map(trim_token).filter(is_token));
        let own = tokens.first().ok_or("it holds no token")?.to_string();
        let mut accepted = Tokens::default();
        for token in tokens {
            check_token(token)?;
            let digest: [u8; 32] = Sha256::digest(token).into();
            let kept = old.and_then(|old| old.accepted.listed.get(&digest)).cloned();
            let new = || Arc::new(Listed(Grant::named(CLUSTER_NAME, Role::Admin, &[])));
            accepted.listed.insert(digest, kept.unwrap_or_else(new));
        }
        Ok(ClusterTokens { own, accepted, comments: comments.into_iter().map(String::from).collect() })
    }
}

/// Fails for a cluster token that cannot travel in the header of every message. The error does not quote it.
pub(crate) fn check_token(token: &str) -> Result<(), String> {
    match token.bytes().all(|byte| byte.is_ascii_graphic()) && token.len() <= TOKEN_BYTES_MAX {
        true => Ok(()),
        false => Err(format!(
            "it does not fit into an HTTP header: at most {TOKEN_BYTES_MAX} visible ASCII characters, no spaces, no line break"
        )),
    }
}

/// A file that a command changes. Its comments are kept, and other commands wait meanwhile.
pub(crate) struct TokenFile {
    source: Source,
    lines: Vec<(String, Option<Record>)>,
    _lock: fs::File,
}

impl TokenFile {
    /// A missing file is an empty one if it `may_be_new`. Blocks.
    pub(crate) fn open(path: &Path, may_be_new: bool) -> Result<TokenFile, String> {
        let (source, lock) =
            (Source { name: "the token file", path: path.to_owned() }, save::lock_beside(path)?);
        let lines = if may_be_new && !path.exists() { Vec::new() } else { lines(&File::read(&source)?)? };
        Ok(TokenFile { source, lines, _lock: lock })
    }

    /// Oldest first.
    pub(crate) fn records(&self) -> impl DoubleEndedIterator<Item = &Record> {
        self.lines.iter().filter_map(|(_, record)| record.as_ref())
    }

    /// Adds a new token, and returns it.
    pub(crate) fn add(
        &mut self,
        name: &str,
        role: Role,
        prefixes: Option<Vec<String>>,
    ) -> Result<String, String> {
        let token = format!("qt_{}", random_hex(32)?);
        let record = Record {
            format: FORMAT,
            name: name.into(),
            role,
            prefixes,
            sha256: HEXLOWER.encode(&Sha256::digest(&token)),
        };
        record.check()?;
        self.lines.push((serde_json::to_string(&record).map_err(|error| error.to_string())?, Some(record)));
        Ok(token)
    }

    /// Removes the tokens of a name, perhaps except the newest. Returns how many.
    pub(crate) fn revoke(&mut self, name: &str, keeps_newest: bool) -> usize {
        let kept = self.records().rfind(|record| keeps_newest && record.name == name).cloned();
        let before = self.lines.len();
        self.lines.retain(|(_, record)| {
            *record == kept || record.as_ref().is_none_or(|record| record.name != name)
        });
        before - self.lines.len()
    }

    /// Writes the changes. Blocks.
    pub(crate) fn save(self) -> Result<(), String> {
        let text: String = self.lines.iter().flat_map(|(line, _)| [line, "\n"]).collect();
        save::replace(&self.source.path, &text, save::PRIVATE)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const FIXTURE: &str = include_str!("../../tests/fixtures/formats/tokens-1");

    fn parse(text: &str, old: Option<&Tokens>) -> Result<Tokens, String> {
        Tokens::parse(
            &[File { source: Source { name: "F", path: "f".into() }, text: text.into(), is_unlinked: false }],
            old,
        )
    }

    #[test]
    fn format_1_opens_and_only_changed_lines_are_revoked() {
        let first = parse(&FIXTURE.replace('\n', "\r\n"), None).unwrap();
        let (app, root) = (first.find(b"app-token").unwrap(), first.find(b"root-token").unwrap());
        assert_eq!((app.record.role, &app.record.prefixes), (Role::Write, &Some(vec!["app/".to_owned()])));
        assert!(first.find(app.record.sha256.as_bytes()).is_none(), "a hash is no token");
        let _second = parse(&FIXTURE.replace("app/", "app/1/"), Some(&first)).unwrap();
        drop(first);
        assert_eq!([&app, &root].map(|grant| grant.revoked().now_or_never().is_some()), [true, false]);
    }

    /// Keeps out a token that got all keys in silence.
    #[test]
    fn an_empty_list_grants_no_key_and_a_deleted_one_is_reported() {
        let emptied = FIXTURE.replace("\"app/\"", "");
        let first = parse(FIXTURE, None).unwrap();
        for old in [None, Some(&first)] {
            let app = parse(&emptied, old).unwrap().find(b"app-token").unwrap();
            assert_eq!(app.record.prefixes, Some(Vec::new()));
        }
        let admin = parse(&emptied.replace("write", "admin"), None).unwrap().find(b"app-token").unwrap();
        assert_eq!(admin.record.prefixes, None);

        let without = FIXTURE.replace("\"prefixes\":[\"app/\"],", "");
        assert!(parse(&without, Some(&first)).unwrap().warnings[0].contains("app all keys"));
        assert!(first.warnings.is_empty() && parse(&without, None).unwrap().warnings.is_empty());
    }

    /// Keeps out a comment that was an admin's token.
    #[test]
    fn a_comment_is_no_cluster_token() {
        let first = ClusterTokens::new("#production\n # since May\nsecret\n#old\nnext", None).unwrap();
        assert_eq!((&*first.own, first.accepted.count()), ("secret", 2));
        assert!(first.accepted.find(b"#production").is_none());
        assert!(ClusterTokens::new("#production\n", Some(&first)).is_err(), "its token was deleted");
        let only = ClusterTokens::new("\n#secret\n", None).unwrap();
        assert!(only.own == "#secret" && only.accepted.find(b"#secret").is_some());
        assert_eq!(ClusterTokens::new("#next", Some(&only)).unwrap().own, "#next");
        let mut rotated = only;
        for (text, own, count) in
            [("#secret\nnew", "#secret", 2), ("new\n#secret", "new", 2), ("new", "new", 1)]
        {
            rotated = ClusterTokens::new(text, Some(&rotated)).unwrap();
            assert_eq!((&*rotated.own, rotated.accepted.count()), (own, count), "{text:?}");
        }
        for text in ["", "#one\n#two", "# a comment"] {
            assert!(ClusterTokens::new(text, None).is_err(), "{text:?}");
        }
    }

    #[test]
    fn what_could_grant_more_than_was_meant_is_an_error() {
        for (right, wrong, expected) in [
            ("prefixes", "prefix", "line 2: unknown field"),
            ("app/", "", "is empty"),
            ("[\"app/\"]", "null", "invalid type: null"),
            ("app/", "_", "overlaps"),
            ("app/", "_quorate/retry/", "overlaps"),
            ("write", "admin", "no prefixes"),
            ("write", "owner", "unknown variant"),
            ("\"app\"", "\"cluster\"", "CLUSTER_TOKEN"),
            ("\"format\":1", "\"format\":2", "its format is 2"),
            ("\"sha256\":\"", "\"sha256\":\"0", "64 hexadecimal"),
            ("#", "qt_secret", "line 1: it is no JSON object"),
        ] {
            let error = parse(&FIXTURE.replace(right, wrong), None).err().unwrap();
            assert!(error.contains(expected) && !error.contains("secret"), "{wrong}: {error}");
        }
        assert!(parse(&FIXTURE.repeat(2), None).err().unwrap().contains("twice"));
    }
}
