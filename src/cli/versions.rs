//! A set of versions, as `revert --change` takes it: `7,394-694`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// Its ranges ascend, and neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Versions(Vec<RangeInclusive<u64>>);

impl Versions {
    pub(super) fn add(&mut self, range: RangeInclusive<u64>) {
        let below = self.0.partition_point(|own| own.end().saturating_add(1) < *range.start());
        let above = self.0.partition_point(|own| *own.start() <= range.end().saturating_add(1));

        let joined = self
            .0
            .drain(below..above)
            .fold(range, |joined, own| *joined.start().min(own.start())..=*joined.end().max(own.end()));
        self.0.insert(below, joined);
    }

    pub(super) fn overlaps(&self, range: &RangeInclusive<u64>) -> bool {
        let below = self.0.partition_point(|own| own.end() < range.start());
        self.0.get(below).is_some_and(|own| own.start() <= range.end())
    }

    /// From the lowest version to the highest.
    pub(super) fn span(&self) -> Option<RangeInclusive<u64>> {
        Some(*self.0.first()?.start()..=*self.0.last()?.end())
    }
}

impl FromStr for Versions {
    type Err = String;

    fn from_str(text: &str) -> Result<Versions, String> {
        let mut versions = Versions::default();
        for part in text.trim().split([',', '\n']) {
            let (first, last) = part.split_once(['-', '–']).unwrap_or((part, part));
            let range = version(first)?..=version(last)?;
            if range.is_empty() {
                return Err(format!("the range {} must begin with its lower version", part.trim()));
            }
            versions.add(range);
        }
        Ok(versions)
    }
}

/// A leading zero is rejected, because 1,005 is rather one version than two.
fn version(text: &str) -> Result<u64, String> {
    let digits = text.trim();
    match digits.parse() {
        Ok(version) if !digits.starts_with(['0', '+']) => Ok(version),
        _ => Err(format!("{digits:?} is no version. Write a list such as 7,394-694")),
    }
}

/// A range as `--change` takes it.
pub(super) fn shown_range(range: &RangeInclusive<u64>) -> String {
    match range.clone().into_inner() {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&Vec::from_iter(self.0.iter().map(shown_range)).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_sorted_and_joined_but_keep_their_gaps() {
        for (typed, shown) in [
            ("7", "7"),
            (" 9, 3 – 5 ,7\r\n", "3-5,7,9"),
            ("9\n8\n", "8-9"),
            ("1-2,6-7,10,3-5", "1-7,10"),
            ("4,6,1-18446744073709551615", "1-18446744073709551615"),
        ] {
            assert_eq!(typed.parse::<Versions>().unwrap().to_string(), shown);
        }
        for wrong in ["", "0", "3,", "3-", "-3", "1200-5", "1,005", "3 5", "1-2-3", "x"] {
            assert!(wrong.parse::<Versions>().is_err(), "{wrong:?} was accepted");
        }

        let versions: Versions = "3-5,9".parse().unwrap();
        let overlaps = [1..=2, 2..=3, 4..=4, 6..=8, 6..=10, 10..=10].map(|range| versions.overlaps(&range));
        assert_eq!(overlaps, [false, true, true, false, true, false]);
    }
}
