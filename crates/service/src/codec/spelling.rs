//! Hashes the texts that spell one value in several ways: decimal numbers, and instants with an offset from UTC (V15).
//!
//! Popular types read `-0.00` and write `0.00`, or write an instant in the time zone of their machine. Members compare
//! these hashes across releases, so no other crate's parser decides which texts count.

use super::digest::{hash_of_characters, mix};

/// No instant is longer, so a long text is not searched.
const MAX_INSTANT_LEN: usize = 64;

/// A hash that is equal for all spellings of the number or instant in `text`. `None` for any other text.
pub(super) fn hash_of_value(text: &str) -> Option<u64> {
    hash_of_number(text).or_else(|| hash_of_instant(text))
}

/// Takes `-12.50`, `-12.5` and `-1.25E+1` for one value.
fn hash_of_number(text: &str) -> Option<u64> {
    if !text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E')) {
        return None;
    }
    let unsigned = text.trim_prefix('-'); // no decimal is written with a plus, but a telephone number is
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));

    let digits = [whole, fraction].concat();
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let significant = digits.trim_matches('0');
    if significant.is_empty() {
        return (whole.len() < 2).then_some(0); // zero has no sign and no exponent
    }

    let trailing_zeros = digits.len() - digits.trim_end_matches('0').len();
    let shift = trailing_zeros as i64 - fraction.len() as i64;
    let exponent = exponent.parse::<i64>().ok()?.checked_add(shift)?;
    let sign = u64::from(text.starts_with('-'));
    if exponent < 0 {
        let digits = significant.bytes().map(u64::from);
        return Some(digits.fold(mix(sign, exponent.cast_unsigned()), mix));
    }

    // Mere digits may also be a set of them, in any order. So those of an integer are summed up, with each zero.
    let leading_zeros =
        if digits == text { text.len() - significant.len() - trailing_zeros } else { 0 };
    let zeros =
        hash_of_characters("0").wrapping_mul(exponent.cast_unsigned() + leading_zeros as u64);
    Some(mix(sign, hash_of_characters(significant).wrapping_add(zeros)))
}

/// Takes `2027-01-08T00:30:05.5+01:00` and `2027-01-07T23:30:05.500Z` for one value (RFC 3339).
fn hash_of_instant(text: &str) -> Option<u64> {
    if text.len() > MAX_INSTANT_LEN {
        return None;
    }

    // A zone in brackets (RFC 9557) belongs to the value, unless it only repeats the offset.
    let (text, zone) = text.split_once('[').unwrap_or((text, "UTC]"));
    if zone != "UTC]" && !zone.starts_with(['+', '-']) {
        return None;
    }

    let (date, time) = text.split_once('T')?;
    let (time, offset) = time.split_at(time.find(['Z', '+', '-'])?);
    let (clock, seconds) = time.rsplit_once(':')?;

    let offset = match offset.split_at(1) {
        ("Z", "") => 0,
        ("+", east) => minutes_of(east)?,
        ("-", west) => -minutes_of(west)?,
        _ => return None,
    };
    let minutes = days_of(date)? * 24 * 60 + minutes_of(clock)? - offset;
    let seconds = if seconds.contains('.') {
        seconds.trim_end_matches('0').trim_suffix('.')
    } else {
        seconds
    };
    Some(seconds.bytes().map(u64::from).fold(minutes.cast_unsigned(), mix))
}

/// The minutes in `HH:MM`.
fn minutes_of(text: &str) -> Option<i64> {
    let (hours, minutes) = text.split_once(':')?;
    Some(i64::from(hours.parse::<u8>().ok()?) * 60 + i64::from(minutes.parse::<u8>().ok()?))
}

/// The number of the day `YYYY-MM-DD` in the Gregorian calendar, from an arbitrary origin. The year may have a sign.
fn days_of(date: &str) -> Option<i64> {
    let mut parts = date.rsplitn(3, '-');
    let mut next = || parts.next()?.parse::<i32>().ok().map(i64::from);
    let (day, month, year) = (next()?, next()?, next()?);

    // A year that begins in March has its leap day at the end, and 153 days in every five months.
    let (year, month) = if month < 3 { (year - 1, month + 9) } else { (year, month - 3) };
    let leap_days = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    Some(365 * year + leap_days + (153 * month + 2) / 5 + day)
}
