//! The spellings of booleans and quorums, and the quotes that files of variables leave around a value. Pure.

use std::fmt;
use std::str::FromStr;

/// Reads `true`, `1`, `yes` or `on`, or their opposites, in any case.
pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    let is_among = |words: [&str; 4]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
    match (is_among(["true", "1", "yes", "on"]), is_among(["false", "0", "no", "off"])) {
        (false, false) => Err("must be true or false (or 1 or 0, yes or no, on or off)".into()),
        (is_true, _) => Ok(is_true),
    }
}

/// A number of nodes, or `all`.
///
/// `all` is resolved only by the node that counts, when it counts, because the members of a raft cluster change. Until then it is the
/// largest number, which a release that does not know it rejects as too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QuorumSize(pub u64);

impl QuorumSize {
    /// Every node that counts.
    pub(crate) const ALL: QuorumSize = QuorumSize(u64::MAX);

    /// Reads `all`, in any case, or a number of at least `min`.
    pub(crate) fn parse(text: &str, min: u64) -> Result<QuorumSize, String> {
        match text.parse() {
            Ok(number) if (min..QuorumSize::ALL.0).contains(&number) => Ok(QuorumSize(number)),
            Ok(0) => Err(format!(
                "must be a whole number from {min}, or all (a write always waits for a follower, and a read \
                 for a node)"
            )),
            _ if text.eq_ignore_ascii_case("all") => Ok(QuorumSize::ALL),
            _ => Err(format!("must be a whole number from {min}, or all")),
        }
    }

    /// The number, where there are `count` nodes.
    pub(crate) fn of(self, count: usize) -> usize {
        if self == QuorumSize::ALL { count } else { usize::try_from(self.0).unwrap_or(usize::MAX) }
    }
}

impl FromStr for QuorumSize {
    type Err = String;

    fn from_str(text: &str) -> Result<QuorumSize, String> {
        QuorumSize::parse(text, 1)
    }
}

impl fmt::Display for QuorumSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == QuorumSize::ALL { f.write_str("all") } else { self.0.fmt(f) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn booleans_have_the_spellings_of_shells_python_and_yaml() {
        for (yes, no) in [("true", "false"), ("True", "FALSE"), ("1", "0"), ("yes", "No"), ("ON", "off")] {
            assert_eq!((parse_bool(yes), parse_bool(no)), (Ok(true), Ok(false)));
        }
        for wrong in ["", "2", "t", "truee", "null"] {
            assert!(parse_bool(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_quorum_is_a_number_or_all() {
        for (text, shown, of_five) in [("3", "3", 3), ("9", "9", 9), ("all", "all", 5), ("ALL", "all", 5)] {
            let quorum: QuorumSize = text.parse().unwrap();
            assert_eq!((quorum.to_string().as_str(), quorum.of(5)), (shown, of_five));
        }
        for wrong in ["", "0", "-1", "1.0", "most", "18446744073709551615"] {
            assert!(wrong.parse::<QuorumSize>().is_err(), "{wrong}");
        }
    }
}
