//! The values of `--mode` and `--durability`.

use clap::ValueEnum;
use clap::builder::PossibleValue;

use crate::mode::{Durability, Mode};

impl ValueEnum for Mode {
    fn value_variants<'a>() -> &'a [Mode] {
        &[Mode::Quorum, Mode::Raft]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let help = match self {
            Mode::Quorum => "A fixed leader, a write quorum, injected delays",
            Mode::Raft => "An elected leader, log and votes on disk",
        };
        Some(PossibleValue::new(self.as_str()).help(help))
    }
}

impl ValueEnum for Durability {
    fn value_variants<'a>() -> &'a [Durability] {
        &[Durability::Memory, Durability::Disk]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.as_str()))
    }
}
