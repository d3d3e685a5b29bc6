//! Durations and sizes as people write them: `0.1ms`, `1h30m`, `64MiB`, `1.5Gi`. Pure text to number and back.
//!
//! A duration needs a unit, because `MIN_DELAY=5` could be five seconds or five milliseconds. Zero needs none.
//! Fractions are exact decimals (`0.1ms` is 100,000 ns, not a float near it).
//!
//! `humantime` does not fit: it reads the typing errors `5M` as five months and `1 2s` as twelve seconds, and
//! the stored sessions of Consul's API need Go's durations.

use std::time::Duration;

const TOO_LARGE: &str = "it is too large";

const NANOS: [(&str, u64); 10] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),  // the micro sign
    ("\u{3bc}s", 1_000), // the Greek letter that looks like it
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("min", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 86_400_000_000_000),
];

/// Reads a duration: a decimal number and one of `ns`, `us`, `ms`, `s`, `m`, `h`, `d`, or several such parts with ever smaller units. The
/// error says what is wrong.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let (mut rest, mut total, mut last_unit) = (text.trim(), 0_u64, u64::MAX);
    if !rest.is_empty() && rest.bytes().all(|byte| byte == b'0') {
        return Ok(Duration::ZERO);
    }
    loop {
        let (number, after) = split_unit(rest);
        let (unit, next) = after.split_at(after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len()));
        let unit = unit.trim_end();
        if number.is_empty() {
            return Err("it is not a duration: write a number and a unit (ns, us, ms, s, m, h, d)".into());
        }
        if unit.is_empty() {
            return Err(format!("the number has no unit: write {number}ms or {number}s"));
        }
        // `M` may mean months.
        let Some((_, nanos)) = NANOS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit) && unit != "M")
        else {
            return Err(format!("the unit {unit:?} is not known: write ns, us, ms, s, m, h or d"));
        };
        if *nanos >= std::mem::replace(&mut last_unit, *nanos) {
            return Err("its larger units must come first, as in 1h30m".into());
        }
        let (part, is_exact) = multiply(number, *nanos)?;
        if !is_exact {
            return Err("it is finer than a nanosecond".into());
        }
        total = total.checked_add(part).ok_or(TOO_LARGE)?;
        if next.is_empty() {
            return Ok(Duration::from_nanos(total));
        }
        rest = next;
    }
}

/// Reads a duration as Go does, for Consul's clients: they send fractions finer than a nanosecond, and must be able to read what they get back.
pub(crate) fn parse_go_duration(text: &str) -> Result<Duration, String> {
    let mut rest = if text == "0" { "0s" } else { text.trim_prefix('+') };
    let mut total = 0.0;
    let is_of_number = |c: char| c.is_ascii_digit() || c == '.';
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_of_number(c)).unwrap_or(rest.len()));
        let (unit, next) = after.split_at(after.find(is_of_number).unwrap_or(after.len()));
        let nanos = NANOS.iter().find(|(name, _)| *name == unit && !matches!(unit, "min" | "d"));
        let Some((number, (_, nanos))) = number.parse::<f64>().ok().zip(nanos) else {
            return Err(format!(
                "{text:?} is not a duration: write numbers with units (ns, us, ms, s, m, h), as in 1h30m"
            ));
        };
        total += number * *nanos as f64;
        if total >= i64::MAX as f64 {
            return Err(TOO_LARGE.into());
        }
        if next.is_empty() {
            return Ok(Duration::from_nanos(total.round() as u64));
        }
        rest = next;
    }
}

/// A decimal number of units, rounded down, and whether nothing was rounded.
fn multiply(number: &str, unit: u64) -> Result<(u64, bool), String> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() || fraction.contains('.') || number.ends_with('.') {
        return Err(format!("{number:?} is not a decimal number"));
    }
    let fraction = fraction.trim_end_matches('0');
    if fraction.len() > 13 {
        return Err("it has too many decimal places".into());
    }
    let scale = 10_u128.pow(fraction.len() as u32);
    let digits: u128 = format!("{whole}{fraction}").parse().map_err(|_| TOO_LARGE)?;
    let scaled = digits.checked_mul(unit.into()).ok_or(TOO_LARGE)?;
    Ok((u64::try_from(scaled / scale).map_err(|_| TOO_LARGE)?, scaled % scale == 0))
}

/// Writes a duration so that [`parse_duration`] gives back exactly the same one.
pub fn format_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let (unit, size) = [("s", 1_000_000_000), ("ms", 1_000_000), ("us", 1_000), ("ns", 1)]
        .into_iter()
        .find(|(_, size)| nanos >= *size)
        .unwrap_or(("ms", 1_000_000));
    let places = (size as f64).log10() as usize;
    let fraction = format!("{:0places$}", nanos % size);
    match fraction.trim_end_matches('0') {
        "" => format!("{}{unit}", nanos / size),
        fraction => format!("{}.{fraction}{unit}", nanos / size),
    }
}

/// Reads a number of bytes, plain or with a unit as Kubernetes, Docker and Redis spell it. All units are powers of 1024, but for a capital
/// letter alone, which is a power of 1000 as in Kubernetes. The error says what is wrong.
pub fn parse_size(text: &str) -> Result<usize, String> {
    let (number, unit) = split_unit(text.trim());
    let lower = unit.to_ascii_lowercase();
    let with_prefix = (1..).zip(['k', 'm', 'g', 't', 'p']).find_map(|(power, prefix)| {
        let base: u64 = match lower.strip_prefix(prefix)? {
            "" if unit != lower => 1000,
            "" | "b" | "i" | "ib" => 1024,
            _ => return None,
        };
        Some(base.pow(power))
    });
    let factor = (matches!(&*lower, "" | "b").then_some(1))
        .or(with_prefix)
        .or_else(|| 10_u64.checked_pow(lower.strip_prefix('e')?.parse().ok()?))
        .ok_or_else(|| format!("the unit {unit:?} is not known: write bytes, or KiB, MiB, GiB or TiB"))?;
    match multiply(number, factor)? {
        (_, false) if factor == 1 => Err("it is not a whole number of bytes".into()),
        (bytes, _) => usize::try_from(bytes).map_err(|_| TOO_LARGE.into()),
    }
}

/// Writes a number of bytes so that [`parse_size`] gives back exactly the same one.
pub fn format_size(bytes: usize) -> String {
    match bytes {
        0 => "0".into(),
        _ if bytes.is_multiple_of(1 << 30) => format!("{}GiB", bytes >> 30),
        _ if bytes.is_multiple_of(1 << 20) => format!("{}MiB", bytes >> 20),
        _ if bytes.is_multiple_of(1 << 10) => format!("{}KiB", bytes >> 10),
        _ => bytes.to_string(),
    }
}

fn split_unit(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    (number, unit.trim_start())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_of_go_are_read() {
        let micros = |text| parse_go_duration(text).map(|duration| duration.as_micros()).ok();
        let valid = ["0", "10.0s", "+.5ms", "30s1m", "9.987654321098765s"].map(micros);
        assert_eq!(valid, [0, 10_000_000, 500, 90_000_000, 9_987_654].map(Some));
        assert_eq!(["", "10", "1d", "1 s", "1S", "-5s", "1e3s", "1..s", "9999999h"].map(micros), [None; 9]);
    }

    #[test]
    fn durations_are_read_exactly() {
        for (text, nanos) in [
            ("0.1ms", 100_000),
            ("100us", 100_000),
            ("100\u{b5}s", 100_000),
            ("0ms", 0),
            ("0", 0),
            (" 00 ", 0),
            ("0.10000000ms", 100_000),
            ("2s", 2_000_000_000),
            (" 1.5 s ", 1_500_000_000),
            ("1m", 60_000_000_000),
            ("1h", 3_600_000_000_000),
            ("7d", 604_800_000_000_000),
            ("7ns", 7),
            ("1.0ns", 1),
            ("100\u{3bc}s", 100_000),
            ("0.5000000000min", 30_000_000_000),
            ("0.0001h", 360_000_000),
            ("1h30m", 5_400_000_000_000),
            ("1h0m0.5s", 3_600_500_000_000),
            ("1m 30S", 90_000_000_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_nanos(nanos)), "{text}");
        }
    }

    #[test]
    fn what_is_no_duration_is_refused() {
        for text in [
            "",
            "ms",
            "5",
            "0.1",
            "-1ms",
            "1,5ms",
            ".5ms",
            "5.ms",
            "1.2.3s",
            "1ms 2s",
            "1day",
            "1h30",
            "1m1min",
            "5M",
            "0.1ns",
            "1e3ms",
            "99999999999h",
            "+1s",
            "1 2s",
            "999999999999999999999999999999999999999999s",
        ] {
            assert!(parse_duration(text).is_err(), "{text:?} was accepted");
        }
        assert!(parse_duration("5").unwrap_err().contains("5ms"), "a bare number is answered with the unit");
    }

    #[test]
    fn sizes_are_read_in_bytes() {
        let own =
            [("0", 0), ("1024", 1024), ("1KiB", 1024), ("64 MiB", 64 << 20), ("1gib", 1 << 30), ("12B", 12)];
        let kubernetes =
            [("512Mi", 512 << 20), ("1.5Gi", 3 << 29), ("129M", 129_000_000), ("129e6", 129_000_000)];
        let docker_and_redis =
            [("512m", 512 << 20), ("0.3g", 322_122_547), ("100mb", 100 << 20), ("2GB", 2 << 30)];
        for (text, bytes) in [&own[..], &kubernetes, &docker_and_redis].concat() {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "MiB", "1Mbit", "1.5", "1e", "-1", "1 2", "99999999999999999GiB"] {
            assert!(parse_size(text).is_err(), "{text:?} was accepted");
        }
    }

    proptest! {
        #[test]
        fn durations_survive_writing(nanos: u64) {
            let duration = Duration::from_nanos(nanos);
            prop_assert_eq!(parse_duration(&format_duration(duration)), Ok(duration));
        }

        #[test]
        fn sizes_survive_writing(bytes: usize) {
            prop_assert_eq!(parse_size(&format_size(bytes)), Ok(bytes));
        }

        #[test]
        fn no_text_makes_it_panic(text in "\\PC*", number in "[0-9.]{0,40}", unit in "[a-zµ]{0,3}") {
            let _ = (parse_duration(&text), parse_size(&text));
            let mixed = format!("{number}{unit}");
            let _ = (parse_duration(&mixed), parse_size(&mixed));
        }
    }
}
