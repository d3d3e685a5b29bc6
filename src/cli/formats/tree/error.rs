//! Why a file is no tree, or some keys make none. No message shows a value, which may be a secret.

use super::{TOML_BYTES_MAX, TREE_BYTES_MAX, TREE_DEPTH_MAX};

#[derive(Debug, thiserror::Error)]
pub(in crate::cli) enum TreeError {
    #[error("line {0}: {1}")]
    AtLine(usize, Box<TreeError>),
    #[error("key {0:?}: {1}")]
    AtKey(String, Box<TreeError>),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("it is empty")]
    Empty,
    #[error("it is {0}: unpack it first")]
    Packed(&'static str),
    #[error("it is not text in UTF-8, or in UTF-16 with a byte order mark")]
    NotText,
    #[error("--tree takes only --format json, yaml or toml")]
    FlatFormat,
    #[error(
        "it is not one document of strict JSON, without comments or NaN: {0}. For YAML, add --format yaml"
    )]
    Json(#[from] serde_json::Error),
    #[error(
        "strict JSON allows no trailing comma before a closing bracket: remove the comma. For YAML, add --format yaml"
    )]
    TrailingComma,
    #[error("a name begins with the space U+{:04X}: indent with ordinary spaces, or put the name in quotes", u32::from(*.0))]
    OddSpace(char),
    #[error("it has more than {} KiB, the limit for TOML: convert it to JSON or YAML", TOML_BYTES_MAX >> 10)]
    TomlTooLarge,
    #[error("it is not valid YAML: {0}")]
    Yaml(String),
    #[error("it is not valid TOML: {0}")]
    Toml(String),
    #[error("its top level is not a map of names and values")]
    NoMap,
    #[error(
        "a second document begins: pick one with `yq 'select(document_index == 0)' FILE`, \
         or with Debian's yq, `yq -s '.[0]' FILE`"
    )]
    SeveralDocuments,
    #[error("{0:?} is defined twice")]
    Duplicate(String),
    #[error("a tag is not supported: remove it, or put the value that begins with ! in quotes")]
    Tag,
    #[error("JSON cannot hold this number: put it in quotes")]
    Number,
    #[error("a map or a list cannot be a name: put it in quotes")]
    Name,
    #[error("<< takes a map, or a list of maps")]
    Merge,
    #[error("an alias is inside its own anchor")]
    Cycle,
    #[error("it has or expands to more than {} MiB, the limit of --tree", TREE_BYTES_MAX >> 20)]
    TooLarge,
    #[error("it nests deeper than {TREE_DEPTH_MAX} levels, the limit of --tree")]
    TooDeep,
    #[error("a tree cannot hold bytes that are not UTF-8")]
    Bytes,
    #[error("a tree cannot hold it next to {0:?}")]
    NextTo(String),
}

impl TreeError {
    pub(super) fn at_line(self, line: usize) -> TreeError {
        TreeError::AtLine(line, Box::new(self))
    }

    pub(super) fn at_offset(self, text: &[u8], offset: usize) -> TreeError {
        self.at_line(1 + text.iter().take(offset).filter(|byte| **byte == b'\n').count())
    }

    pub(super) fn at_key(self, key: &str) -> TreeError {
        TreeError::AtKey(key.to_owned(), Box::new(self))
    }
}
