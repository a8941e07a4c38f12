//! Parsing and formatting of byte sizes such as `64KiB`, `500M` and `1.5 GB`.

use std::fmt;
use std::str::FromStr;

use phalanx_base::Resources;

/// The binary units for display, smallest first.
const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];

/// The unit prefixes, smallest first.
const PREFIXES: [&str; 4] = ["k", "m", "g", "t"];

/// A number of bytes.
///
/// When parsed, `KiB`, `Ki` and `K` (and the larger units) are powers of 1,024, as in systemd, Docker, `du`
/// and `dd`. `KB` and the like are powers of 1,000. Case and spaces are ignored, except that a bit unit such
/// as `Mb` is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

/// The error for a text that is not a valid [`Size`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SizeError {
    /// The unit denotes bits, such as `Mb`. Holds the number and the unit's prefix.
    #[error("the unit denotes bits, not bytes: write {0}B")]
    Bits(String),
    /// The number contains a comma.
    #[error("a comma is ambiguous: use a decimal point, such as 1.5GiB, and no thousands separator")]
    Comma,
    /// The number of bytes does not fit in 64 bits.
    #[error("the size is too large: write 16000000TiB at most")]
    TooLarge,
    /// The text is not a number with a known unit.
    #[error("invalid size: use bytes, or a number of KiB, MiB, GiB or TiB, such as 64KiB")]
    Invalid,
}

impl FromStr for Size {
    type Err = SizeError;
    fn from_str(text: &str) -> Result<Self, SizeError> {
        let text = text.trim();
        let is_number = |letter: char| letter.is_ascii_digit() || letter == '.';
        let end = text.find(|letter| !is_number(letter)).unwrap_or(text.len());
        let (number, unit) = (&text[..end], text[end..].trim_start());
        if unit.starts_with(',') && !number.is_empty() {
            return Err(SizeError::Comma);
        }
        let multiplier = unit_bytes(unit).ok_or_else(|| match unit.strip_suffix('b') {
            Some(prefix) if unit_bytes(prefix).is_some() => SizeError::Bits(format!("{number}{prefix}")),
            _ => SizeError::Invalid,
        })?;
        multiply(number, multiplier).map(Self)
    }
}

/// Less memory than this runs no program. Such a number is meant as MiB, as in Nomad and Slurm.
const MEMORY_BYTES_MIN: u64 = 1 << 20;

/// A [`Size`] that is large enough to be a task's memory limit.
#[derive(Debug, Clone, Copy)]
pub struct MemoryLimit(pub u64);

impl FromStr for MemoryLimit {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let Size(bytes) = text.parse().map_err(|error: SizeError| error.to_string())?;
        // Docker takes 0 for no limit.
        if bytes > 0 { check_memory(bytes) } else { Ok(()) }.map(|()| Self(bytes))
    }
}

fn check_memory(bytes: u64) -> Result<(), String> {
    match bytes {
        MEMORY_BYTES_MIN.. => Ok(()),
        _ => {
            Err(format!("nothing can run in {bytes} bytes of memory: give at least 1MiB, such as \"512MiB\""))
        }
    }
}

/// Refuses a reservation of memory that is not 0, but too small for any program.
pub fn check_memory_need(needs: &Resources) -> Result<(), String> {
    let mut amounts = needs.iter().filter(|(name, bytes)| *name == "memory" && *bytes > 0.0);
    amounts.try_for_each(|(_, bytes)| check_memory(bytes as u64))
}

/// Returns the number of bytes in `unit`, or `None` if it is not a unit of bytes.
fn unit_bytes(unit: &str) -> Option<u64> {
    // Only a lowercase `b` after an uppercase prefix means bits.
    let is_bits = unit.ends_with('b') && unit.starts_with(|letter: char| letter.is_ascii_uppercase());
    let unit = unit.to_ascii_lowercase();
    if matches!(unit.as_str(), "" | "b" | "byte" | "bytes") {
        return Some(1);
    }
    let power = 1 + PREFIXES.iter().position(|letter| unit.starts_with(letter))?;
    match &unit[1..] {
        "" | "i" => Some(1 << (10 * power)),
        "ib" if !is_bits => Some(1 << (10 * power)),
        "b" if !is_bits => Some(1_000_u64.pow(u32::try_from(power).ok()?)),
        _ => None,
    }
}

/// Multiplies a decimal number by the size of its unit, rounding down to whole bytes.
fn multiply(number: &str, multiplier: u64) -> Result<u64, SizeError> {
    let (integer, fraction) = number.split_once('.').unwrap_or((number, "0"));
    // Accept at most eighteen decimal places. Thirteen already give a size in TiB to the byte.
    let is_fraction =
        (1..=18).contains(&fraction.len()) && fraction.bytes().all(|digit| digit.is_ascii_digit());
    if !is_fraction || integer.is_empty() || (multiplier == 1 && number.contains('.')) {
        return Err(SizeError::Invalid);
    }
    let integer: u64 = integer.parse().map_err(|_| SizeError::TooLarge)?;
    let denominator = 10_u128.pow(u32::try_from(fraction.len()).unwrap_or_default());
    let fraction =
        fraction.parse::<u128>().map_err(|_| SizeError::Invalid)? * u128::from(multiplier) / denominator;
    let bytes = u128::from(integer) * u128::from(multiplier) + fraction;
    u64::try_from(bytes).map_err(|_| SizeError::TooLarge)
}

impl fmt::Display for Size {
    /// Formats the size in a binary unit, with one decimal place.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut step = 0;
        while step + 1 < UNITS.len() && self.0 >> (10 * (step + 1)) > 0 {
            step += 1;
        }
        match step {
            0 => write!(f, "{} B", self.0),
            _ => write!(f, "{:.1} {}", self.0 as f64 / (1_u64 << (10 * step)) as f64, UNITS[step]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_and_formatted() {
        let read = |text: &str| text.parse::<Size>().map(|size| size.0);
        for (bytes, texts) in [
            (0, &["0", "0B"][..]),
            (512, &["512", " 512 ", "512B", "512 bytes", "0.5KiB"]),
            (65_536, &["64KiB", "64K", "64k", "64 kib", "64Ki", "65536"]),
            (64_000, &["64KB", "64kB", "64 kb"]),
            (500 << 20, &["500M", "500m", "500MiB"]),
            (1_000_000_000, &["1GB", "1gb", "1 GB", "1.0GB"]),
            (3 << 29, &["1.5GiB", "1.5G"]),
            (2 << 40, &["2TiB", "2T"]),
        ] {
            for text in texts {
                assert_eq!(read(text), Ok(bytes), "{text}");
            }
        }
        let shown = |bytes| Size(bytes).to_string();
        assert_eq!((shown(1_023).as_str(), shown(1_536).as_str()), ("1023 B", "1.5 KiB"));
        assert_eq!((shown(64 << 20).as_str(), shown(u64::MAX).as_str()), ("64.0 MiB", "16777216.0 TiB"));
    }

    #[test]
    fn invalid_size_is_rejected_with_the_correct_spelling() {
        for (text, expected) in [
            ("8Mb", "write 8MB"),
            ("8Kib", "write 8KiB"),
            ("1,5GiB", "such as 1.5GiB"),
            ("1,024", "no thousands separator"),
            ("1.5", "such as 64KiB"),
            ("10 000", "such as 64KiB"),
            ("99999999999TiB", "too large"),
            ("18446744073709551616", "too large"),
            ("", "such as 64KiB"),
            ("KiB", "such as 64KiB"),
            ("-1", "such as 64KiB"),
            ("5x", "such as 64KiB"),
            ("1.2.3K", "such as 64KiB"),
        ] {
            let refused = text.parse::<Size>().unwrap_err().to_string();
            assert!(refused.contains(expected), "{text}: {refused}");
        }
    }
}
