//! The form of numbers in every kind of report. Pure.

/// Microseconds as milliseconds, to the microsecond.
pub(super) fn millis(us: Option<f64>) -> String {
    us.map_or("-".into(), |us| format!("{:.3}", us / 1e3))
}

/// A difference in milliseconds, with its sign.
pub(super) fn more_millis(us: Option<f64>) -> String {
    us.map_or("-".into(), |us| format!("{:+.3}", us / 1e3))
}

/// A measured number with three significant digits, but at most three decimals.
pub(super) fn significant(number: f64) -> String {
    let rounded: f64 = format!("{number:.2e}").parse().unwrap_or(number);
    match rounded.abs() {
        0.0 => "0".to_owned(),
        ..1.0 => format!("{number:.3}"),
        _ => figure(rounded),
    }
}

/// Microseconds as milliseconds, with three significant digits.
pub(super) fn short_millis(us: Option<f64>) -> String {
    us.map_or("-".into(), |us| significant(us / 1e3))
}

/// A difference in milliseconds, with its sign and three significant digits.
pub(super) fn short_difference(us: Option<f64>) -> String {
    let sign = if us.is_some_and(|us| us > 0.0) { "+" } else { "" };
    format!("{sign}{}", short_millis(us))
}

/// With that many decimals at most, and without zeros at the end that say nothing.
pub(super) fn round(number: f64, decimals: usize) -> String {
    let text = format!("{number:.decimals$}");
    match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text,
    }
}

/// A whole number with its thousands apart.
pub fn thousands(number: f64) -> String {
    grouped(&format!("{:.0}", number.max(0.0)))
}

/// Three digits, or all before the point, with the thousands apart.
pub fn figure(number: f64) -> String {
    let decimals = match number.abs() {
        ..10.0 => 2,
        ..100.0 => 1,
        _ => 0,
    };
    let text = format!("{number:.decimals$}");
    let (whole, fraction) = text.split_at(text.find('.').unwrap_or(text.len()));
    grouped(whole) + fraction
}

fn grouped(digits: &str) -> String {
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) && !text.ends_with('-') {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// The median of some values, the least and the most; `None` without any.
pub fn spread(values: impl Iterator<Item = f64>) -> Option<[f64; 3]> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let (least, most) = (*values.first()?, *values.last()?);
    let (low, high) = (values[(values.len() - 1) / 2], values[values.len() / 2]);
    Some([(low + high) / 2.0, least, most])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_readable() {
        let shown = [0.0, 999.0, 1000.0, 1_234_567.4].map(thousands);
        assert_eq!(shown, ["0", "999", "1,000", "1,234,567"]);
        assert_eq!([0.1, 1.0, 10.0, 0.0004].map(|number| round(number, 3)), ["0.1", "1", "10", "0"]);
        assert_eq!(round(1200.0, 0), "1200");
        let figures = [0.0, 1.234, 99.94, 100.4, 12_345.6, 1_234_567.0, -123.4].map(figure);
        assert_eq!(figures, ["0.00", "1.23", "99.9", "100", "12,346", "1,234,567", "-123"]);
        assert_eq!([millis(Some(1234.4)), more_millis(Some(1.0)), millis(None)], ["1.234", "+0.001", "-"]);
    }

    #[test]
    fn three_digits_are_significant_even_if_rounding_carries() {
        let shown = [0.0, 0.0894, 0.3944, 0.9996, 9.996, 16.94, 169.259, 999.6, 12_345.6].map(significant);
        assert_eq!(shown, ["0", "0.089", "0.394", "1.00", "10.0", "16.9", "169", "1,000", "12,300"]);
        assert_eq!([Some(2594.0), Some(-169_259.0), None].map(short_difference), ["+2.59", "-169", "-"]);
    }

    #[test]
    fn a_spread_is_the_median_between_the_least_and_the_most() {
        assert_eq!(spread([4.0, 1.0, 2.0, 3.0].into_iter()), Some([2.5, 1.0, 4.0]));
        assert_eq!((spread([7.0].into_iter()), spread([].into_iter())), (Some([7.0; 3]), None));
    }
}
